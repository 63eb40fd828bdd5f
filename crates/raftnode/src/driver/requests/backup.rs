//! A backup of a running node, and the request for one.

use std::fmt;
use std::io::{self, Write};
use std::time::Instant;

use oarlock_core::{SnapshotView, WaitError};
use parking_lot::Mutex;

use crate::waiter::Resolver;

/// The whole state of a node's state machine after one entry, from [`NodeHandle::backup`](crate::NodeHandle::backup).
///
/// [`write_to`](SnapshotView::write_to) writes what [`StateMachine::restore`](crate::StateMachine::restore) reads, on
/// the calling thread and while the node goes on. It holds a view of the state, so drop it when it is written.
pub struct Backup {
    pub(crate) index: u64,
    pub(crate) machine_level: u32,
    pub(crate) view: Box<dyn SnapshotView>,
}

impl Backup {
    /// The last entry that the backup contains.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// The [machine level](crate::StateMachine::level_changed) of the content. Keep it with the backup: a cluster that
    /// begins with the backup has to be [founded at](crate::membership::Cluster::founded_at) this level.
    #[must_use]
    pub const fn machine_level(&self) -> u32 {
        self.machine_level
    }
}

impl SnapshotView for Backup {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        self.view.write_to(to)
    }

    fn fault(&self) -> Option<String> {
        self.view.fault()
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("index", &self.index)
            .field("machine_level", &self.machine_level)
            .finish_non_exhaustive()
    }
}

/// A caller that waits for a backup. The apply loop answers it. The node thread owns it, so that the deadline and the
/// end of the node resolve it also while that loop hangs (O29).
#[derive(Debug)]
pub(crate) struct BackupRequest {
    /// The index that the backup has to cover.
    pub(crate) index: u64,
    pub(crate) deadline: Instant,
    pub(crate) resolver: Mutex<Option<Resolver<Backup, WaitError>>>,
}

impl BackupRequest {
    /// Answers the caller, unless that was done before.
    pub(crate) fn resolve(&self, result: Result<Backup, WaitError>) {
        let resolver = self.resolver.lock().take();
        if let Some(resolver) = resolver {
            resolver.resolve(result);
        }
    }

    /// Ends the wait if its deadline has passed. Returns whether the caller still waits.
    pub(crate) fn waits_at(&self, now: Instant) -> bool {
        if now >= self.deadline {
            self.resolve(Err(WaitError::TimedOut));
        }
        self.resolver.lock().as_ref().is_some_and(Resolver::is_awaited)
    }
}
