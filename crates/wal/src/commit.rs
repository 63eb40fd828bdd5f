//! Group commit: callers that wait together share one sync, and appends and reads continue meanwhile.
//!
//! This module knows positions and segments, but not the records in them.

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::error::copy_io_error;
use crate::format::Position;
use crate::segment::{DirLock, Segment};
use crate::stats::Counters;
use crate::{Error, Lsn};

mod sync_queue;
use sync_queue::{Role, SyncQueue, Waiter, Wake};

/// The result of an append: the position up to which the log must be durable for the batch to be durable. Give it to
/// [`Wal::wait`](crate::Wal::wait).
///
/// The tickets of a log are ordered like their batches. Waiting for a ticket also covers every earlier ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[must_use = "the batch is durable only once `Wal::wait` has returned for this ticket"]
pub struct Ticket {
    lsn: Lsn,
    opening: u64,
}

/// Numbers the logs that this process opens. Their ids would not do, because copies of a log have the same.
static OPENINGS: AtomicU64 = AtomicU64::new(0);

impl Ticket {
    /// The position right after the batch.
    #[must_use]
    pub const fn lsn(self) -> Lsn {
        self.lsn
    }
}

/// How far the log is written, and how far it is durable.
#[derive(Debug)]
pub(crate) struct Commit {
    progress: Mutex<Progress>,
    /// The end of the synced bytes, readable without the lock.
    durable: AtomicU64,
    /// The position that new frames name as durable. Without syncs, the position proven when the log was opened.
    mark: AtomicU64,
    /// The first failed write or sync.
    poisoned: OnceLock<Arc<Error>>,
    /// False with `unsafe_no_fsync`.
    sync: bool,
    /// Tells the tickets of this log from those of others.
    opening: u64,
}

#[derive(Debug)]
struct Progress {
    /// The end of the written bytes.
    written: Position,
    /// The end of the synced bytes.
    durable: Position,
    indexes: Indexes,
    /// Segments with bytes that were not synced, oldest first; the last one is being written to.
    dirty: Vec<Arc<Segment>>,
    /// The callers that wait for a sync.
    queue: SyncQueue,
}

/// How many entries of the log as it is now are on the way to the disk. Replaced entries do not count (W20).
#[derive(Debug)]
struct Indexes {
    /// The last entry that the next sync covers.
    written: u64,
    /// The last entry that the sync under way covers.
    syncing: u64,
    /// The last entry that is synced.
    durable: u64,
}

impl Commit {
    /// Begins with everything up to `end` written and, as far as this run can tell, durable.
    pub(crate) fn new(end: Position, mark: Lsn, sync: bool) -> Self {
        let queue = SyncQueue::new();
        let last = end.last.index;
        let indexes = Indexes { written: last, syncing: last, durable: last };
        let progress = Progress { written: end, durable: end, indexes, dirty: Vec::new(), queue };
        Self {
            progress: Mutex::new(progress),
            durable: AtomicU64::new(end.lsn.bits()),
            mark: AtomicU64::new(mark.bits()),
            poisoned: OnceLock::new(),
            sync,
            opening: OPENINGS.fetch_add(1, Ordering::Relaxed),
        }
    }

    pub(crate) fn ticket(&self, lsn: Lsn) -> Ticket {
        Ticket { lsn, opening: self.opening }
    }

    /// The position that must be durable for `ticket`. Another log's ticket may stand for any batch of this one (W1).
    pub(crate) fn target(&self, ticket: Ticket) -> Lsn {
        if ticket.opening == self.opening { ticket.lsn } else { self.written().lsn }
    }

    /// The position that is known to be durable, which each new frame records.
    pub(crate) fn mark(&self) -> Lsn {
        Lsn::from_bits(self.mark.load(Ordering::Acquire))
    }

    pub(crate) fn durable(&self) -> Position {
        self.progress.lock().durable
    }

    pub(crate) fn durable_index(&self) -> u64 {
        self.progress.lock().indexes.durable
    }

    pub(crate) fn written(&self) -> Position {
        self.progress.lock().written
    }

    /// Whether a sync runs, or a caller waits for one.
    pub(crate) fn is_busy(&self) -> bool {
        self.progress.lock().queue.is_busy()
    }

    /// Fails every later call (O13) with [`Error::Poisoned`], whose cause is the first failure. Returns the error for
    /// the caller that met this failure.
    pub(crate) fn poison(&self, error: Error) -> Error {
        let error = Arc::new(error);
        let first = self.poisoned.get_or_init(|| Arc::clone(&error));
        if Arc::ptr_eq(first, &error) {
            let cause = std::error::Error::source(&*error);
            let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            log::error!("the log refuses writes until it is opened again: {error}{cause}");
        }

        // Under the lock, so that no caller can have checked for poison without having joined the queue.
        let waiting = self.progress.lock().queue.fail();
        for waiter in waiting {
            waiter.wake(Wake::AskAgain);
        }

        match &*error {
            Error::Io { op, path, source } => {
                Error::Io { op, path: path.clone(), source: copy_io_error(source) }
            }
            Error::Displaced { path } => Error::Displaced { path: path.clone() },
            Error::Poisoned { cause } => Error::Poisoned { cause: Arc::clone(cause) },
            _ => Error::Poisoned { cause: error },
        }
    }

    /// Runs `change`, which calls the user's `Vfs`. A panic there leaves half a change, and poisons the log (W18).
    pub(crate) fn poison_on_panic<T>(&self, change: impl FnOnce() -> T) -> T {
        panic::catch_unwind(AssertUnwindSafe(change)).unwrap_or_else(|payload| {
            self.poison(Error::Panicked);
            panic::resume_unwind(payload)
        })
    }

    /// Fails if the log is poisoned.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.poisoned.get() {
            Some(cause) => Err(Error::Poisoned { cause: Arc::clone(cause) }),
            None => Ok(()),
        }
    }

    /// Announces a write that removes the entries after `kept`. It may reach the disk even before it returns, or fails.
    pub(crate) fn will_remove(&self, kept: u64) {
        // A sync that is already running must not count the removed entries either (W20).
        let Indexes { written, syncing, durable } = &mut self.progress.lock().indexes;
        for index in [written, syncing, durable] {
            *index = kept.min(*index);
        }
    }

    /// Records that everything up to `end`, which is in `segment`, has been written.
    pub(crate) fn wrote(&self, segment: &Arc<Segment>, end: Position) {
        let mut progress = self.progress.lock();
        progress.written = end;
        progress.indexes.written = end.last.index;
        if progress.dirty.last().is_none_or(|last| last.id != segment.id) {
            progress.dirty.push(segment.clone());
        }
    }

    /// Returns once everything up to `lsn` is durable: runs the sync, or waits for the caller that does. Returns
    /// how long each of its own syncs took.
    pub(crate) fn wait(
        &self,
        lsn: Lsn,
        lock: &DirLock,
        counters: &Counters,
    ) -> Result<Vec<Duration>, Error> {
        if self.durable.load(Ordering::Acquire) >= lsn.bits() {
            return Ok(Vec::new());
        }

        let mut progress = self.progress.lock();
        loop {
            if progress.durable.lsn >= lsn {
                return Ok(Vec::new());
            }
            self.check()?;

            let deadline = match progress.queue.role(Instant::now) {
                Role::Lead => return self.poison_on_panic(|| self.lead(progress, lock, counters)),
                Role::Follow => None,
                Role::Watch(until) => Some(until),
            };

            let waiter = Waiter::new(lsn);
            progress.queue.join(waiter.clone());
            drop(progress);
            if waiter.park(deadline) == Wake::Durable {
                return Ok(Vec::new());
            }

            progress = self.progress.lock();
            progress.queue.leave(&waiter);
        }
    }

    /// Syncs everything written so far, and wakes the callers that wait for any of it. The next sync covers what is
    /// appended meanwhile.
    fn lead(
        &self,
        mut progress: MutexGuard<'_, Progress>,
        lock: &DirLock,
        counters: &Counters,
    ) -> Result<Vec<Duration>, Error> {
        progress.queue.begin();
        let target = progress.written;
        progress.indexes.syncing = progress.indexes.written;
        let dirty = std::mem::take(&mut progress.dirty);
        drop(progress);

        let (took, synced) = self.sync_all(&dirty);
        let synced = synced.and_then(|()| match dirty.last() {
            Some(newest) => lock.check_after_sync(newest),
            None => Ok(()),
        });
        counters.syncs.fetch_add(took.len() as u64, Ordering::Relaxed);

        let mut progress = self.progress.lock();
        if let Err(error) = synced {
            drop(progress);
            return Err(self.poison(error));
        }

        progress.durable = target;
        progress.indexes.durable = progress.indexes.syncing;
        self.durable.store(target.lsn.bits(), Ordering::Release);
        if self.sync {
            self.mark.store(target.lsn.bits(), Ordering::Release);
        }
        let (covered, next) = progress.queue.end(target.lsn, took.iter().sum(), Instant::now());
        drop(progress);

        for waiter in covered {
            waiter.wake(Wake::Durable);
        }
        if let Some(waiter) = next {
            waiter.wake(Wake::AskAgain);
        }
        Ok(took)
    }

    /// Syncs the oldest segment first, so that the durable part is a prefix of the log. Returns how long each sync
    /// took.
    fn sync_all(&self, dirty: &[Arc<Segment>]) -> (Vec<Duration>, Result<(), Error>) {
        let mut took = Vec::new();
        for segment in dirty.iter().filter(|_| self.sync) {
            let begun = Instant::now();
            if let Err(error) = segment.sync() {
                return (took, Err(error));
            }
            took.push(begun.elapsed());
        }
        (took, Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::{Batch, Entry, Options};

    /// Holding the lock stops the append where it announces its bytes to the next sync.
    #[test]
    fn a_sync_covers_every_entry_that_its_caller_has_seen() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = Options::new().segment_size(64 << 10).create(dir.path(), b"").expect("created");
        thread::scope(|scope| {
            let _stopped = log.inner.commit.progress.lock();
            let append = scope.spawn(|| log.append(&Batch::of(&[Entry::new(1, 1, 0, "x")])));
            while let Some(state) = log.inner.state.try_read_for(Duration::from_millis(200)) {
                assert_eq!(
                    state.index.last(),
                    0,
                    "W1: a reader sees an entry that a sync would skip"
                );
                assert!(!append.is_finished());
            }
        });
        assert_eq!(log.last_index(), 1);
    }
}
