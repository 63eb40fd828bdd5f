//! A directory that has snapshots and no log. Its member has run, so it joins only under a newly added id (M15).

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Instant;

use oarlock_core::bootstrap::Boot;
use oarlock_core::driver::after;
use oarlock_core::driver::snapshot::open_snapshot;
use oarlock_logstore::{SnapshotFiles, SnapshotStore, WalOptions};

use super::files::{at, sync_name};
use super::join::DEFAULT_TIMEOUT;
use super::peers::RETRY_PAUSE;
use super::{Applicant, LOG_TARGET, SetupError};

/// Whether the member in `dir` has lost its log, and has kept snapshots.
#[must_use]
pub fn has_only_snapshots(dir: &Path) -> bool {
    let mut files = fs::read_dir(dir.join("snap")).into_iter().flatten().flatten();
    matches!(WalOptions::new(dir).exists(), Ok(false))
        && files.any(|file| file.path().extension().is_some_and(|it| it == "snap"))
}

/// Moves the snapshots in `dir` to a directory beside them, which nothing loads.
///
/// # Errors
/// The directory cannot be renamed.
pub fn set_snapshots_aside(dir: &Path) -> Result<(), SetupError> {
    let (snapshots, mut number) = (dir.join("snap"), 1_u64);
    let aside = loop {
        match dir.join(format!("snap.{number}.old")) {
            taken if taken.exists() => number += 1,
            free => break free,
        }
    };
    at(&snapshots, fs::rename(&snapshots, &aside).and_then(|()| sync_name(&aside)))?;
    log::warn!(
        target: LOG_TARGET,
        "the snapshots of an earlier member are not used, and were moved to {}: delete them if nobody needs them",
        aside.display()
    );
    Ok(())
}

impl Applicant<'_> {
    /// Sets the snapshots aside if the `members` expect a new member at this URL, and a leader confirms that it has
    /// never run. Returns whether the directory is now that of a joiner.
    ///
    /// # Errors
    /// The directory cannot be changed.
    pub fn drop_snapshots_for_join(&self, members: &[String]) -> Result<bool, SetupError> {
        let Ok(Boot::Join { id, cluster }) = self.join(members) else { return Ok(false) };
        let lists_id = || {
            let files = SnapshotFiles::open(self.dir.join("snap")).ok()?;
            let (head, _) = open_snapshot(&files, files.newest(&|_| true).ok()??).ok()?;
            head.cluster.member(id).map(drop)
        };
        let deadline = after(self.timeout.unwrap_or(DEFAULT_TIMEOUT).min(DEFAULT_TIMEOUT));
        let confirmed = loop {
            match self.confirm_unused(id, &cluster) {
                Err(_) if Instant::now() < deadline => thread::sleep(RETRY_PAUSE),
                confirmed => break confirmed,
            }
        };
        let is_new = matches!(confirmed, Ok(Some(_))) && lists_id().is_none();
        if is_new { set_snapshots_aside(&self.dir).map(|()| true) } else { Ok(false) }
    }
}
