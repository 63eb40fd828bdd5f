//! Limits the number of connections, by the files that the process may open.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::LimitWarning;

static NO_SLOT: LimitWarning = LimitWarning::new();

/// Open files that are reserved for the log, snapshots and peers, as in etcd (`reservedInternalFDNum`). If the log
/// cannot open its next segment, the member ends.
const RESERVED_FILES: u64 = 150;

/// What a hard limit of "unlimited" stands for. macOS grants that, but enforces `kern.maxfilesperproc`, whose lowest
/// default is this `OPEN_MAX`. On Linux the hard limit is always a number.
const UNLIMITED_FILES: u64 = 10_240;

/// The limit of open files leaves none for clients.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this process may have {limit} files open, and needs more than {RESERVED_FILES}")]
pub struct TooFewFiles {
    limit: u64,
}

/// The limit of simultaneous client connections, over all addresses.
#[derive(Clone, Debug)]
pub struct ConnectionSlots(pub(super) Arc<Semaphore>);

impl ConnectionSlots {
    /// The limit of open files of this process, without the reserved ones. First raises the soft limit to the hard one,
    /// as Go's runtime does for etcd.
    ///
    /// # Errors
    /// The limit leaves no file for clients.
    pub fn of_this_process() -> Result<Self, TooFewFiles> {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let highest = highest_limit(current, maximum);
        let raised = Rlimit { current: Some(highest), maximum };
        let limit = match setrlimit(Resource::Nofile, raised) {
            Ok(()) => highest,
            Err(error) => {
                log::debug!(
                    target: "oarlock_server::clients",
                    "cannot raise the limit of open files from {current:?} to {highest}: {error}"
                );
                current.unwrap_or(highest)
            }
        };

        match limit.checked_sub(RESERVED_FILES) {
            Some(slots @ 1..) => Ok(Self::new(slots)),
            _ => Err(TooFewFiles { limit }),
        }
    }

    /// A limit of `slots` connections.
    pub fn new(slots: u64) -> Self {
        let slots = usize::try_from(slots).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self(Arc::new(Semaphore::new(slots)))
    }

    /// Removes slots, to use their files for another purpose: at most `wanted`, and at most a quarter of the free ones.
    /// Returns their number.
    pub fn set_aside(&self, wanted: usize) -> usize {
        self.0.forget_permits(wanted.min(self.0.available_permits() / 4))
    }

    /// Waits for a slot. `None` means a closed semaphore, which never happens.
    pub(super) async fn take(&self) -> Option<OwnedSemaphorePermit> {
        if self.0.available_permits() == 0 {
            NO_SLOT.log(
                "clients have all the connections that the limit of open files allows, and new ones wait: raise that \
                 limit",
            );
        }
        Arc::clone(&self.0).acquire_owned().await.ok()
    }
}

/// The most files that a process with these limits can open. `None` means unlimited.
fn highest_limit(soft: Option<u64>, hard: Option<u64>) -> u64 {
    // An operator who has chosen a higher soft limit knows that the system allows it.
    hard.unwrap_or_else(|| UNLIMITED_FILES.max(soft.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unlimited_number_of_files_still_leaves_some_for_the_log() {
        assert_eq!(highest_limit(Some(256), Some(4096)), 4096);
        assert_eq!(highest_limit(Some(256), None), UNLIMITED_FILES);
        assert_eq!(highest_limit(None, None), UNLIMITED_FILES);
        assert_eq!(highest_limit(Some(60_000), None), 60_000);
    }

    #[tokio::test]
    async fn a_wait_for_a_slot_is_logged_and_ends_with_another_connection() {
        let slots = ConnectionSlots::new(1);
        let (first, warnings) = (slots.take().await, NO_SLOT.count());
        let (second, ()) = tokio::join!(biased; slots.take(), async { drop(first) });
        assert!(second.is_some());
        assert!(NO_SLOT.count() > warnings, "still {warnings} warnings");
    }
}
