//! The backup of a stopped member.

use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;

use oarlock_raftnode::bootstrap::{BootError, ReplayError, Replayed, replay};
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::membership::UncommittedTail;
use oarlock_raftnode::service::{BackupKind, place_outside};
use oarlock_raftnode::storage::{WalOptions, WalView};
use oarlock_raftnode::wal::{RealVfs, Vfs};
use oarlock_raftnode::{Backup, StateMachine};

use crate::{Error, Service, machine, migration};

/// What a [backup of a stopped member](crate::Setup::backup) contains, and what it may lack. `Display` explains both.
///
/// Of several members' backups, the one with the highest `last_term`, and then the highest `last_index`, is the newest.
/// That backup is sure to contain every acknowledged command only if those members form a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the report says what the backup may lack"]
pub struct BackupReport {
    /// The term of the last entry in the member's log.
    pub last_term: u64,
    /// The index of that entry. The backup contains all entries up to this index.
    pub last_index: u64,
    /// The indexes of the entries in the backup that are not known to be committed. Acknowledged commands may be among
    /// them, and so may commands whose outcome was unknown.
    pub unconfirmed: Range<u64>,
    /// The length of a torn write at the end of the log, in bytes. The backup leaves that write out, as a restart
    /// would.
    pub torn_bytes: u64,
    /// The URLs of the other members that this one knew. Each of them may have entries that the backup lacks.
    pub others: Vec<String>,
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last_term, last_index, unconfirmed, torn_bytes, others } = self;
        write!(f, "the backup has the log up to index {last_index} of term {last_term}")?;
        if !unconfirmed.is_empty() {
            let first = unconfirmed.start;
            write!(f, "; entries {first} to {last_index} are not known to be committed")?;
        }
        if *torn_bytes > 0 {
            write!(f, "; a torn write of {torn_bytes} bytes is left out, as at a start")?;
        }
        // Even a member that lists no other may be an old copy.
        f.write_str("; warning: another member, or a later copy of this one, may hold more")?;
        if !others.is_empty() {
            write!(f, " ({})", others.join(", "))?;
        }
        f.write_str(": restore the backup with the highest term, and then the highest index")
    }
}

/// Backs up the stopped member in `dir`, with its whole log (V7).
pub(crate) fn of_directory<S: Service>(dir: &Path, path: &Path) -> Result<BackupReport, Error> {
    let failed = not_written(path);
    check_stopped(dir).map_err(failed)?;
    let place = place_outside(dir, path).map_err(failed)?;

    let log = WalView::open(dir).map_err(|error| failed(unreadable(dir, &error)))?;
    let (machine, shared) = machine::new::<S>(&place);

    if S::VERSION > 0
        && let Ok(replayed) = migration::dry_run(&shared, &log, &*log.snapshots(), false)
    {
        let reached = replayed.cluster.levels().machine;
        shared.is_upgrade.store(reached < S::VERSION, Ordering::Relaxed);
        shared.version_at_start.store(reached, Ordering::Relaxed);
    }
    drop(shared);

    let replayed = replay(&log, &*log.snapshots(), machine, UncommittedTail::Keep);
    let Replayed { mut state, id, cluster, commit_index, last_index, last_term, .. } = replayed
        .map_err(|error| match error {
            ReplayError::Boot(BootError::NotInitialised) => failed(no_data(dir)),
            ReplayError::Apply(NodeError::Level { needed, .. }) if needed.machine > S::VERSION => {
                Error::TooOld { needed: needed.machine, own: S::VERSION }
            }
            ReplayError::Boot(error) => failed(unreadable(dir, &error)),
            ReplayError::Start(error) => failed(unreadable(dir, &error)),
            ReplayError::Apply(error) => failed(unreadable(dir, &error)),
            error => failed(unreadable(dir, &error)),
        })?;

    if !cluster.has_listed(id) {
        return Err(failed(no_data(dir))); // it was still joining
    }

    let torn_bytes = log.recovery().torn.as_ref().map_or(0, |torn| torn.bytes);
    let content = state.snapshot().map_err(|error| failed(io::Error::other(error)))?;
    drop((state, log));
    let mut backup =
        Backup::new(BackupKind::Service, last_index, cluster.levels().machine, content);
    backup.save(path).map_err(failed)?;

    let others = cluster.members().filter(|member| member.id != id);
    let others = others.flat_map(|member| member.peer_urls.clone()).collect();
    let unconfirmed = commit_index + 1..last_index + 1;
    Ok(BackupReport { last_term, last_index, unconfirmed, torn_bytes, others })
}

pub(crate) fn not_written(path: &Path) -> impl Fn(io::Error) -> Error + Copy {
    |source| Error::Backup { op: "write", path: path.to_owned(), source }
}

/// Fails unless `dir` holds the data of a member that does not run.
fn check_stopped(dir: &Path) -> io::Result<()> {
    if !WalOptions::new(dir).exists().map_err(|error| unreadable(dir, &error))? {
        return Err(no_data(dir));
    }
    // If the lock cannot be read, opening the log reports that.
    if RealVfs.is_locked(&dir.join("wal").join("LOCK")).unwrap_or(false) {
        let reason = "is that of a running member: stop it, or call `Node::backup`";
        return Err(refused(dir, ErrorKind::ResourceBusy, reason));
    }
    Ok(())
}

fn refused(dir: &Path, kind: ErrorKind, reason: &str) -> io::Error {
    io::Error::new(kind, format!("the directory {} {reason}", dir.display()))
}

/// The `Debug` of `error` is its message with its causes.
fn unreadable(dir: &Path, error: &dyn fmt::Debug) -> io::Error {
    let reason = format!("cannot be read: {error:?}; try another member's");
    refused(dir, ErrorKind::InvalidData, &reason)
}

fn no_data(dir: &Path) -> io::Error {
    refused(dir, ErrorKind::NotFound, "holds no data: try another member's")
}
