//! The command line of `oarlock wal`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};

use super::UNSAFE;

/// Tools for logs. They work while the member runs, except `repair --apply`, which is also the only one that writes.
#[derive(Debug, Subcommand)]
pub enum WalTool {
    /// Print the records of a member's log, one in each line, in the order in which they were written.
    ///
    /// Overwritten entries are included, and so are the records behind a damaged place. An unreadable record has a line
    /// of its own; `oarlock wal verify` tells whether it is damage or the result of a crash. The exit code is 0 in both
    /// cases.
    Dump(DumpFlags),
    /// Read and check every byte of a member's log, and of the snapshots beside it.
    ///
    /// Exit codes: 0 if everything is intact, even if a running member is writing at the end. 1 if a crash tore the end
    /// of the log, or another program renamed the snapshot; nothing acknowledged is lost, and the next start mends
    /// that. 65 if something is damaged or missing; the output names file and offset. Others as for the server.
    Verify(VerifyFlags),
    /// Show how a damaged log can be repaired, and repair it on request.
    ///
    /// Without --apply nothing is changed. With it, every file that will be touched is copied and synced first.
    ///
    /// A member that forgets what it has acknowledged can make its whole cluster lose committed writes. If the cluster
    /// has a majority without this member, do not repair it: remove it, move its directory aside, and add it again.
    ///
    /// Exit codes: 0 if there is nothing to repair, or the repair is done. 1 if a repair is possible, with or without
    /// loss, and was shown. 65 if no repair is possible, or --apply would lose more than --accept-loss allows. Others
    /// as for the server.
    Repair(RepairFlags),
}

/// The directory of a log: as an argument, as for `etcd-dump-logs`, or with the server's flag.
#[derive(Debug, Args)]
pub struct LogLocation {
    /// The member's data directory, or the directory of a log [default: default.oarlock].
    #[arg(value_name = "DIR", conflicts_with = "data_dir")]
    dir: Option<PathBuf>,
    /// The same as the argument DIR.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl LogLocation {
    /// The given directory, or the default.
    pub fn dir(&self) -> &Path {
        let given = self.dir.as_ref().or(self.data_dir.as_ref());
        given.map_or_else(|| Path::new("default.oarlock"), PathBuf::as_path)
    }
}

/// The flags of `oarlock wal dump`.
#[derive(Debug, Args)]
pub struct DumpFlags {
    /// The log.
    #[command(flatten)]
    pub location: LogLocation,
    /// First index to print. With a range, only entries are printed.
    #[arg(long, value_name = "INDEX", alias = "start-index")]
    pub from: Option<u64>,
    /// Last index to print.
    #[arg(long, value_name = "INDEX")]
    pub to: Option<u64>,
    /// How to print payloads. Hashes of passwords and tokens are left out, or replaced by `*`.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "describe")]
    pub payload: Payload,
    /// Print JSON, one object in each line. Positions are the same as in the text, with segment and offset in
    /// hexadecimal.
    #[arg(long)]
    pub json: bool,
    /// Keep printing new records until interrupted. Works beside a running member, also when it begins new segments,
    /// releases old ones, or restarts.
    #[arg(long, short)]
    pub follow: bool,
}

/// The flags of `oarlock wal verify`.
#[derive(Debug, Args)]
pub struct VerifyFlags {
    /// The log.
    #[command(flatten)]
    pub location: LogLocation,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

/// The flags of `oarlock wal repair`.
#[derive(Debug, Args)]
pub struct RepairFlags {
    /// The log.
    #[command(flatten)]
    pub location: LogLocation,
    /// Carry out the repair. The member must not be running.
    #[arg(long)]
    pub apply: bool,
    /// Allow losing entries that were committed, or may have been acknowledged.
    #[arg(long, requires = "apply")]
    #[arg(help_heading = UNSAFE)]
    pub accept_loss: bool,
    /// The directory for the copy [default: <log>.before-repair-<n>, beside the log].
    #[arg(long, value_name = "DIR", requires = "apply")]
    pub copy_to: Option<PathBuf>,
    /// Print the plan and the result as JSON, one object in each line.
    #[arg(long)]
    pub json: bool,
}

/// See [`DumpFlags::payload`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Payload {
    /// A description of the command without values; only the length, if the log is not a server's.
    Describe,
    /// As text, with unprintable characters escaped.
    Text,
    /// In hexadecimal.
    Hex,
    /// Only the length.
    Len,
}
