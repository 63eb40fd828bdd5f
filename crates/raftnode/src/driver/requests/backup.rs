//! A backup of a running node, the request for one, and the view of a stored one.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Instant;

use oarlock_core::driver::snapshot::ViewWriter;
use oarlock_core::{SnapshotView, WaitError};
use parking_lot::Mutex;

use crate::waiter::Resolver;

mod frame;
pub use frame::{BackupKind, SavedBackup};

#[cfg(feature = "wal")]
mod file;
#[cfg(feature = "wal")]
pub use file::place_outside;

/// The whole state of a node's state machine after one entry, from [`NodeHandle::backup`](crate::NodeHandle::backup).
///
/// [`write_to`](SnapshotView::write_to) writes what [`StateMachine::restore`](crate::StateMachine::restore) reads, on
/// the calling thread and while the node goes on. It holds a view of the state, so drop it when it is written.
///
/// The call fails if a write has failed, whatever the view returns. It also fails if the view writes nothing, although
/// it had bytes in an earlier call.
pub struct Backup {
    kind: BackupKind,
    index: u64,
    machine_level: u32,
    view: Box<dyn SnapshotView>,
    had_bytes: bool,
}

impl Backup {
    #[doc(hidden)]
    pub fn new(
        kind: BackupKind,
        index: u64,
        machine_level: u32,
        view: Box<dyn SnapshotView>,
    ) -> Self {
        Self { kind, index, machine_level, view, had_bytes: false }
    }

    /// The last entry that the backup contains.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// The [machine level](crate::StateMachine::level_changed) of the content. Keep it with the backup: a cluster that
    /// begins with the backup has to be [bootstrapped at](crate::membership::Cluster::bootstrapped_at) this level.
    #[must_use]
    pub const fn machine_level(&self) -> u32 {
        self.machine_level
    }

    fn write_framed(&mut self, to: &mut dyn Write) -> io::Result<()> {
        self.kind.write(self.machine_level, to, |to| self.write_content(to))
    }

    fn write_content(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let mut writer = ViewWriter::new(to);
        let written = writer.write_view(&mut *self.view);
        self.had_bytes |= writer.is_used();
        written?;

        if self.had_bytes && !writer.is_used() {
            return Err(io::Error::other(
                "the state machine's view was used up by an earlier call, and writes nothing: take another backup",
            ));
        }
        Ok(())
    }
}

impl SnapshotView for Backup {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        match self.kind {
            BackupKind::Node => self.write_content(to),
            BackupKind::Service => self.write_framed(to), // a service restores only whole files
        }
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

/// The view of a file that a [`Backup`] was written to. Each call of [`write_to`](SnapshotView::write_to) opens the
/// file anew, so it suits `NodeSetup::restore`, which makes several calls.
#[derive(Clone, Debug)]
pub struct BackupFile(PathBuf);

impl BackupFile {
    /// The view of the file at `path`, which is not opened yet.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }
}

impl SnapshotView for BackupFile {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let mut file = File::open(&self.0).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot open {}: {error}", self.0.display()))
        })?;
        io::copy(&mut file, to).map(drop)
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
