//! Statistics of the log, and the observer of its operations.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What the log has done since it was opened, and its present size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Batches appended.
    pub appends: u64,
    /// Entries in those batches.
    pub entries: u64,
    /// Bytes written for those batches, headers and padding included.
    pub bytes: u64,
    /// Syncs that callers waited for; far fewer than appends means that group commit works.
    pub syncs: u64,
    /// Segments begun.
    pub rolls: u64,
    /// Rolls for which no prepared segment was ready, so that an append had to create one.
    pub foreground_rolls: u64,
    /// Segments made from released ones; only the head of such a file is written.
    pub recycled: u64,
    /// Mark slots written.
    pub marks: u64,
    /// Segments released.
    pub released: u64,
    /// Segments on disk, prepared ones included.
    pub segments: u64,
    /// Released segments kept to be recycled, not counted in `segments`: at most four of the full size.
    pub spares: u64,
    /// Bytes of heap that the index takes.
    pub index_bytes: u64,
}

/// Receives the durations of appends and syncs. The log calls it on the thread that does the work, so keep it short.
/// Every method defaults to doing nothing.
///
/// The log calls it after the work, and holds no lock then. So calls of several threads may overlap, a method may use
/// the log, and a panic only reaches the caller: the batch stays appended. A crate that is built on the log may hold a
/// lock of its own, so a method must not call that crate.
pub trait Observer: fmt::Debug + Send + Sync {
    /// A sync that a caller waited for has succeeded.
    fn fsync(&self, took: Duration) {
        let _ = took;
    }

    /// A batch was encoded and written, but not synced.
    fn append(&self, bytes: u64, took: Duration) {
        let _ = (bytes, took);
    }

    /// A segment was begun. If `prepared` is false, an append had to wait until it was created.
    ///
    /// If no [maintainer](crate::Options::maintainer) runs, wake your own thread that calls
    /// [`Wal::prepare`](crate::Wal::prepare): at full speed a segment lasts only tens of milliseconds.
    fn roll(&self, prepared: bool) {
        let _ = prepared;
    }
}

/// The events that an [`Observer`] gets once the log holds no lock (W18).
#[derive(Debug, Default)]
pub(crate) struct Unreported {
    /// How long each sync took.
    pub(crate) syncs: Vec<Duration>,
    /// Whether each new segment was prepared.
    pub(crate) rolls: Vec<bool>,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) appends: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) rolls: AtomicU64,
    pub(crate) foreground_rolls: AtomicU64,
    pub(crate) marks: AtomicU64,
    pub(crate) released: AtomicU64,
}

impl Counters {
    pub(crate) fn snapshot(&self) -> Stats {
        Stats {
            appends: self.appends.load(Ordering::Relaxed),
            entries: self.entries.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            syncs: self.syncs.load(Ordering::Relaxed),
            rolls: self.rolls.load(Ordering::Relaxed),
            foreground_rolls: self.foreground_rolls.load(Ordering::Relaxed),
            recycled: 0,
            marks: self.marks.load(Ordering::Relaxed),
            released: self.released.load(Ordering::Relaxed),
            segments: 0,
            spares: 0,
            index_bytes: 0,
        }
    }
}
