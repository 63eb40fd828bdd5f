//! The command line of `oarlock snapshot`, with the flags of `etcdctl` and `etcdutl`.

use std::{fmt, path::PathBuf, time::Duration};

use clap::{ArgAction::Set, Args, Subcommand, ValueEnum, builder::NonEmptyStringValueParser};
use oarlock_membership::Levels;

use crate::levels::parse_max_levels;

use super::{DEFAULT_BUMP, TailChoice, UNSAFE, go};

/// Backups, in etcd's format: from an oarlock or an etcd, and for either.
#[derive(Debug, Subcommand)]
pub enum SnapshotTool {
    /// Save a backup of a running member to a file.
    ///
    /// The file appears under its name when it is complete and on the disk, and replaces one that is there.
    Save(SaveFlags),
    /// Save a backup of a stopped member to a file, from its data directory, which is not changed.
    ///
    /// The backup holds every write in this member's log, and needs no password. Another member may hold more: if there
    /// are several, use the one whose last entry has the highest term, and then the highest index.
    Export(ExportFlags),
    /// Check a backup, and print its hash, revision, number of keys, and size.
    Status(StatusFlags),
    /// Write the data directory of a new member that begins with a backup.
    ///
    /// Run this for each initial member of the new cluster, with the same backup, --initial-cluster and
    /// --initial-cluster-token. Then start each member with the same flags. The members of the cluster from which the
    /// backup was taken are not part of the new one.
    Restore(RestoreFlags),
}

/// The flags of `oarlock snapshot save`.
#[derive(Debug, Args)]
pub struct SaveFlags {
    /// The file for the backup.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The client URL of the member to save. Give only one, because a backup holds one member's state.
    #[arg(long, value_name = "URL", env = "ETCDCTL_ENDPOINTS", default_value = "127.0.0.1:2379")]
    pub endpoints: String,
    /// The CAs of the member's certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    pub cacert: Option<PathBuf>,
    /// A certificate to show to the member.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT")]
    pub cert: Option<PathBuf>,
    /// The key of --cert.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY")]
    pub key: Option<PathBuf>,
    /// Do not check the member's certificate. Anybody could send the backup then.
    #[arg(long, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY", num_args = 0..=1, require_equals = true)]
    #[arg(value_parser = go::boolean, action = Set, default_missing_value = "true", default_value = "false")]
    #[arg(value_name = "BOOL", help_heading = UNSAFE)]
    pub insecure_skip_tls_verify: bool,
    /// Save also from a member that knows no leader, as after the loss of the majority. The backup may then lack
    /// acknowledged writes.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub without_leader: bool,
    /// Give up after this time [default: never].
    #[arg(long, value_name = "TIME", value_parser = go::duration)]
    pub command_timeout: Option<Duration>,
    /// A user with the role root, if users are enabled.
    #[arg(long, value_name = "NAME[:PASSWORD]", env = "ETCDCTL_USER", hide_env_values = true)]
    #[arg(allow_hyphen_values = true)]
    user: Option<Hidden>,
    /// The password of --user, which is then only a name. Prefer the variable: other processes can read flags.
    #[arg(long, value_name = "PASSWORD", env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    #[arg(allow_hyphen_values = true)]
    password: Option<Hidden>,
}

impl SaveFlags {
    /// The name of the user if one is given, with the password if that is. As for `etcdctl`, an empty flag is none.
    pub fn credentials(&self) -> Option<(&str, Option<&str>)> {
        let user = self.user.as_ref().and_then(Hidden::non_empty)?;
        let password = self.password.as_ref().and_then(Hidden::non_empty);
        match user.split_once(':') {
            Some((name, rest)) if password.is_none() => Some((name, Some(rest))),
            _ => Some((user, password)),
        }
    }
}

/// The value of a flag that may hold a password. `Debug` does not show it.
#[derive(Clone)]
struct Hidden(String);

impl Hidden {
    fn non_empty(&self) -> Option<&str> {
        if self.0.is_empty() { None } else { Some(&self.0) }
    }
}

impl From<String> for Hidden {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// The flags of `oarlock snapshot export`.
#[derive(Debug, Args)]
pub struct ExportFlags {
    /// The file for the backup. One that exists is replaced when the backup is complete.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The data directory of the member, or a copy of it.
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// The directory of the log, if it was moved or copied since the member's last start.
    #[arg(long, value_name = "DIR", value_parser = go::path)]
    pub wal_dir: Option<PathBuf>,
    /// What to do with entries in the log that are not known to be committed.
    ///
    /// The commit index on disk may be outdated, so acknowledged writes can be among them, and so can writes that were
    /// never acknowledged.
    #[arg(long, value_enum, value_name = "ACTION", default_value = "keep")]
    pub uncommitted_tail: TailChoice,
}

/// The flags of `oarlock snapshot status`.
#[derive(Debug, Args)]
pub struct StatusFlags {
    /// The backup.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The output format.
    #[arg(
        long,
        short,
        value_enum,
        value_name = "FORMAT",
        env = "ETCDCTL_WRITE_OUT",
        default_value = "simple"
    )]
    pub write_out: Form,
}

/// See [`StatusFlags::write_out`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Form {
    /// The values, separated by commas.
    Simple,
    /// One JSON object.
    Json,
    /// A table.
    Table,
}

/// The flags of `oarlock snapshot restore`.
#[derive(Debug, Args)]
pub struct RestoreFlags {
    /// The backup.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The data directory to write; it must be empty or absent [default: <name>.oarlock].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// A dedicated directory for the write-ahead log.
    #[arg(long, value_name = "DIR", value_parser = go::path)]
    pub wal_dir: Option<PathBuf>,
    /// Human-readable name of this member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// The initial members: name=url,... [default: <name>=<initial-advertise-peer-urls>].
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,
    /// Part of the ids of cluster and members. Choose another one for each restore.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// URLs at which the other members reach this one.
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    // `etcdutl` refuses it, where the server skips it
    pub initial_advertise_peer_urls: String,
    /// The quota with which the member will be started. The restore warns if the state does not fit.
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true)]
    pub quota_backend_bytes: Option<i64>,
    /// Accept a file without a checksum: a database that was copied from the data directory of a stopped etcd.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub skip_hash_check: bool,
    /// Add this number to the backup's latest revision, and let all earlier ones count as compacted.
    ///
    /// Choose more revisions than were given out since the backup, also by an earlier restore of it. With 0, revisions
    /// are given out again: watches miss changes, and comparisons and fencing tokens can pass wrongly.
    #[arg(long, value_name = "N", value_parser = go::number::<u64>, default_value_t = DEFAULT_BUMP)]
    pub bump_revision: u64,
    /// As in etcdutl. It follows from --bump-revision, so you may leave it out.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true")]
    pub mark_compacted: Option<bool>,
    /// Leave out the backup's users and roles: the way back in after a lost root password. Everybody who reaches the
    /// new cluster can then read and write all keys, until users are enabled again.
    #[arg(long, num_args = 0..=1, require_equals = true, value_parser = go::boolean, action = Set)]
    #[arg(value_name = "BOOL", default_missing_value = "true", default_value = "false")]
    #[arg(help_heading = UNSAFE)]
    pub without_users: bool,
    /// The limit with which the member will be started. The restore is refused if the backup needs more: 7.3 with
    /// users or roles.
    #[arg(long, value_name = "LIBRARY.MACHINE", value_parser = parse_max_levels)]
    pub max_levels: Option<Levels>,
    /// Has no effect: the data is not mapped.
    #[arg(long, value_name = "BYTES", hide = true)]
    pub(crate) initial_memory_map_size: Option<String>,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Save {
        #[command(flatten)]
        flags: SaveFlags,
    }

    #[test]
    fn credentials_are_read_as_by_etcdctl_and_never_shown() {
        for (words, expected) in [
            (&["--user", "ann:se:cret"][..], Some(("ann", Some("se:cret")))),
            (&["--user", "ann:", "--password="], Some(("ann", Some("")))),
            (&["--user", "a:n", "--password", "-secret"], Some(("a:n", Some("-secret")))),
            (&["--user", "ann", "--password="], Some(("ann", None))),
            (&["--user=", "--password", "secret"], None),
        ] {
            let Save { flags } = Save::parse_from([&["save", "file"], words].concat());
            assert_eq!(flags.credentials(), expected);
            assert!(!format!("{flags:?}").contains("cret"), "{flags:?}");
        }
    }
}
