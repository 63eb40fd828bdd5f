//! Names a snapshot that another program has renamed. A tool that only reads leaves it to the start to take it back
//! (W24).

use std::path::Path;

use oarlock_raftnode::bootstrap::BootError;
use oarlock_wal::{EntryId, snapshot};

use crate::exit::Failure;

/// What to tell the operator if the snapshot `needed` is intact in `snapshots`, but under another name.
pub(super) fn advice(snapshots: &Path, needed: EntryId) -> Option<String> {
    let store = snapshot::Options::new().read_only(true).open(snapshots).ok()?;
    let path = store.renamed(needed.index, needed.term).ok()??;
    Some(format!(
        "{} is intact, but a program such as `etcdctl backup` has renamed it: remove .broken from its name, as a \
         start with an intact log does by itself",
        path.display()
    ))
}

/// Replaces the help of `failure`, if its cause `error` is that a snapshot of the member in `member_dir` was renamed.
pub(super) fn explain(failure: Failure, error: &BootError, member_dir: &Path) -> Failure {
    let BootError::SnapshotMissing { needed } = error else { return failure };
    match advice(&member_dir.join("snap"), EntryId::new(needed.index, needed.term)) {
        Some(advice) => failure.help(advice),
        None => failure,
    }
}
