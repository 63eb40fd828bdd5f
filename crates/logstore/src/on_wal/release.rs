//! Releases a long log in slices, so that the wait of an append does not grow with the log.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use oarlock_wal::{Error, Wal};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::store::LOG_TARGET;

/// What the caller of a release frees itself. A [`Releaser`] frees the rest, a quarter of this in each step.
pub(super) const SLICE_BYTES: u64 = 256 << 20;

/// The pause before each step, in which appends do not wait for this thread.
const PAUSE: Duration = Duration::from_millis(100);

/// Frees about `bytes` of the segments before the entry `before`. Returns whether more may be left.
pub(super) fn release_slice(wal: &Wal, before: u64, bytes: u64) -> Result<bool, Error> {
    // Only a release of everything checks that a mark covers `before`, and that check must not be put off.
    let is_covered = wal.snapshot().is_some_and(|mark| before <= mark.index.saturating_add(1));
    let is_long = is_covered && wal.size() > bytes;
    let end = if is_long { wal.release_point(bytes).min(before) } else { before };
    let released = wal.release(end)?;
    if released.segments > 0 {
        let (segments, bytes) = (released.segments, released.bytes);
        log::info!(
            target: LOG_TARGET, before, segments, bytes;
            "freed {segments} segments of the log, {bytes} bytes: a snapshot covers the entries before {before}"
        );
    }
    Ok(end < before && released.bytes >= bytes)
}

/// A thread that finishes one release. Dropping this stops it, and leaves the rest to the next release.
#[derive(Debug)]
pub(super) struct Releaser {
    /// Whether to stop. The thread holds the lock during a step.
    stop: Arc<(Mutex<bool>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

impl Releaser {
    pub(super) fn spawn(wal: Wal, before: u64, step_bytes: u64) -> std::io::Result<Self> {
        let stop = Arc::<(Mutex<bool>, Condvar)>::default();
        let shared = Arc::clone(&stop);
        let thread = thread::Builder::new().name("oarlock-release".into()).spawn(move || {
            let (mut stops, changed) = (shared.0.lock(), &shared.1);
            // An error poisons the log, which the next append reports.
            while changed.wait_while_for(&mut stops, |stops| !*stops, PAUSE).timed_out()
                && release_slice(&wal, before, step_bytes).unwrap_or(false)
            {}
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }

    /// Holds the thread between two steps. A step syncs first, so it then acts only on durable records (O6).
    pub(super) fn hold(&self) -> MutexGuard<'_, bool> {
        self.stop.0.lock()
    }
}

impl Drop for Releaser {
    fn drop(&mut self) {
        *self.hold() = true;
        self.stop.1.notify_one();
        let _ = self.thread.take().map(JoinHandle::join); // it does not panic
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use raft::eraftpb::EntryType;

    use super::*;
    use crate::testing::{entry, mark};
    use crate::{LogBatch, LogError, LogStore, WalOptions, WalStore, convert};

    const SEGMENT: u64 = 64 << 10;

    /// A log of about 20 segments with 100 entries, of which a mark covers 90.
    fn long_log(dir: &std::path::Path) -> WalStore {
        let mut store = WalOptions::new(dir).segment_size(SEGMENT).create().expect("created");
        store.slice_bytes = 4 * SEGMENT;
        for index in 1..=100 {
            let entries = [convert::entry(index, 1, EntryType::EntryNormal, vec![7; 12_000])];
            store.append(&LogBatch { entries: &entries, ..LogBatch::default() }).expect("room");
        }
        let compact = Some(mark(90, 1));
        store.append(&LogBatch { compact, ..LogBatch::default() }).expect("it has the entry");
        store.sync().expect("synced");
        store
    }

    #[test]
    fn a_long_log_is_released_in_slices_and_no_further_than_asked() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = long_log(dir.path());
        assert!(release_slice(store.wal(), 61, 2 * SEGMENT).expect("covered"));
        assert!((2..=11).contains(&store.wal().first_index()));
        store.release(61).expect("covered");
        let deadline = Instant::now() + Duration::from_secs(60);
        let is_running = |store: &WalStore| {
            !store.releaser.as_ref().and_then(|it| it.thread.as_ref()).expect("one").is_finished()
        };
        while is_running(&store) {
            assert!(Instant::now() < deadline, "the release does not end");
            let entries = [entry(store.wal().last_index() + 1, 1)];
            store.append(&LogBatch { entries: &entries, ..LogBatch::default() }).expect("room");
            thread::sleep(PAUSE / 10);
        }
        assert!((57..=61).contains(&store.wal().first_index()));
    }

    #[test]
    fn a_release_beyond_the_mark_is_refused_and_one_that_runs_does_not_keep_the_log_open() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = long_log(dir.path());
        assert!(matches!(store.release(92), Err(LogError::NoMark { .. })));
        store.release(91).expect("covered");
        drop(store);
        let store = WalOptions::new(dir.path()).open().expect("it is closed");
        assert!(store.wal().first_index() <= 91 && store.wal().last_index() == 100);
    }
}
