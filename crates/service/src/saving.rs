//! The backups and snapshots that a program asks a running member for.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use oarlock_raftnode::error::WaitError;
use oarlock_raftnode::service::place_outside;
use oarlock_raftnode::{Backup, SnapshotView};

use crate::view::{BACKUP_ACCEPTS_CHANGE, UNFAITHFUL_CLONE};
use crate::{Call, Error, Node, Service, backup};

/// The pauses before a snapshot that accepts a change is tried again. A failure may be that of a snapshot which had
/// begun before. On a full disk, each attempt of the log to make a segment also holds the last blocks for a moment.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(50), Duration::from_millis(200)];

impl<S: Service> Node<S> {
    /// Writes the state to a file, including every command that was answered before this call. The file is replaced as
    /// a whole, and synced. [`Setup::restore`](crate::Setup::restore) bootstraps a new cluster from it. A member whose
    /// state [differs](Error::Differs) saves that state.
    ///
    /// # Errors
    /// [`Error::Backup`], also if `path` lies in the member's directory, or a value would come back as another one.
    pub fn backup(&self, path: impl Into<PathBuf>) -> Call<()> {
        self.spawn_backup(path.into(), false)
    }

    /// As [`backup`](Self::backup), although a value of the state comes back from the file as another one.
    pub fn backup_accepting_change(&self, path: impl Into<PathBuf>) -> Call<()> {
        self.spawn_backup(path.into(), true)
    }

    /// Takes one snapshot, although a value of the state comes back from it as another one. The snapshot replaces the
    /// log, so this member has the other value after its next start. Use it if no command can replace the value, as on
    /// a disk that the log has filled.
    pub fn snapshot_accepting_change(&self) -> Call<()> {
        self.spawn(|node| {
            let deadline = node.deadline();
            let take = || {
                let left = deadline.saturating_duration_since(Instant::now());
                node.handle().snapshot_now(left).wait()
            };

            let accepting = &node.shared().clone_check.accepting_callers;
            accepting.fetch_add(1, SeqCst);
            let mut taken = take();
            for pause in RETRY_PAUSES {
                if taken != Err(WaitError::SnapshotFailed) {
                    break;
                }
                std::thread::sleep(pause);
                taken = take();
            }
            accepting.fetch_sub(1, SeqCst);
            taken.map(drop).map_err(|error| node.or_end(Error::Wait(error)))
        })
    }

    fn spawn_backup(&self, path: PathBuf, accepts_change: bool) -> Call<()> {
        let path = crate::setup::anchored(path);
        self.spawn(move |node| {
            BACKUP_ACCEPTS_CHANGE.set(Some(accepts_change));
            place_outside(&node.shared().dir, &path).map_err(backup::not_written(&path))?;
            let confirmed = node.handle().read_index_by(node.deadline()).wait();
            confirmed.map_err(|error| node.or_end(Error::Read(error)))?;

            let clone_check = &node.shared().clone_check;
            let may_be_of_clone = !clone_check.has_failed();
            let first = node.write_backup(&path);
            let may_be_discarded = may_be_of_clone && clone_check.has_failed();
            if first.is_ok() || !may_be_discarded {
                return first.map(drop);
            }

            // This attempt encodes the state itself (V4). If that has a fault, the clone was not to blame.
            if node.write_backup(&path)?.fault().is_none() {
                log::warn!("{UNFAITHFUL_CLONE}");
            }
            Ok(())
        })
    }

    fn write_backup(&self, path: &Path) -> Result<Backup, Error> {
        let view = self.handle().backup(self.timeout).wait();
        let mut view = view.map_err(|error| self.or_end(Error::Wait(error)))?;
        view.save(path).map_err(backup::not_written(path))?;
        Ok(view)
    }
}
