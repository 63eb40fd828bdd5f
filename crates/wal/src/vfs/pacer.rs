//! Sizes the pieces of background writes by the time that their syncs take.

use std::io;
use std::time::Duration;

/// How long the sync of a piece should take.
const TARGET: Duration = Duration::from_millis(4);

/// Below this size, a file takes longer to write, and the log gains nothing.
pub(crate) const MIN_PIECE: u64 = 256 << 10;
const MAX_PIECE: u64 = 4 << 20;

/// One in so many pieces has the smallest size, to measure what any sync costs.
const PROBE_EVERY: usize = 8;
/// How many probes are remembered. A file begins with as many, unless one of them is fast.
const PROBES: usize = 4;

/// Decides when to sync a large file that is written beside a log, whose own syncs wait for the piece in flight.
///
/// A piece is what the disk syncs in about 4 ms, between 256 KiB and 4 MiB. If even the smallest piece takes about that
/// long, because every sync is slow or the disk is busy, a piece may take twice as long as the smallest. Otherwise the
/// writer would spend its time waiting, and fall behind the log.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// use oarlock_wal::{RealVfs, Vfs, vfs::SyncPacer};
///
/// let (file, mut pacer) = (RealVfs.create_new(&dir.path().join("export"))?, SyncPacer::new());
/// for offset in (0..1 << 20).step_by(4096) {
///     file.write_all_at(&[7; 4096], offset)?;
///     pacer.wrote(4096, || file.timed_sync())?;
/// }
/// file.sync_all()?; // the last piece
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct SyncPacer {
    unsynced: u64,
    piece: u64,
    syncs: usize,
    /// The durations of the last probes. The shortest counts, since any of them may have met another file's sync.
    probes: [Duration; PROBES],
}

impl Default for SyncPacer {
    fn default() -> Self {
        Self::new()
    }
}

impl SyncPacer {
    /// Begins with the smallest piece.
    #[must_use]
    pub const fn new() -> Self {
        Self { unsynced: 0, piece: MIN_PIECE, syncs: 0, probes: [Duration::MAX; PROBES] }
    }

    /// Counts `bytes` as written. If they complete a piece, it calls `sync`, which returns how long it took.
    ///
    /// # Errors
    /// That of `sync`. Give the file up then, because a later sync may succeed without the failed bytes.
    pub fn wrote(
        &mut self,
        bytes: u64,
        sync: impl FnOnce() -> io::Result<Duration>,
    ) -> io::Result<()> {
        let is_unsure = self.syncs < PROBES && self.allowed() > TARGET;
        let is_probe = is_unsure || self.syncs.is_multiple_of(PROBE_EVERY);
        self.unsynced = self.unsynced.saturating_add(bytes);
        let due = if is_probe { MIN_PIECE } else { self.piece };
        if self.unsynced < due {
            return Ok(());
        }

        let took = sync()?;
        if is_probe {
            self.probes.rotate_right(1);
            self.probes[0] = took;
        }

        let synced = std::mem::take(&mut self.unsynced);
        let fitting = synced as f64 * self.allowed().div_duration_f64(took);
        // A probe is mostly fixed cost, so it does not show that the pieces are too large.
        let least = if is_probe { self.piece } else { MIN_PIECE };
        self.piece = (fitting as u64).clamp(least, MAX_PIECE);
        self.syncs = self.syncs.wrapping_add(1);
        Ok(())
    }

    /// How long the sync of a piece may take, judging by the last probes.
    fn allowed(&self) -> Duration {
        let shortest = self.probes.into_iter().fold(Duration::MAX, Duration::min);
        TARGET.max(shortest.saturating_mul(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The median piece in KiB, on a disk with this fixed cost of a sync and this throughput.
    fn usual_piece(pacer: &mut SyncPacer, fixed_micros: u64, mb_per_second: u64) -> u64 {
        let (mut pieces, mut unsynced) = (Vec::new(), 0);
        while pieces.len() < 200 {
            unsynced += 64 << 10;
            let sync = || {
                pieces.push(unsynced >> 10);
                Ok(Duration::from_micros(
                    fixed_micros + std::mem::take(&mut unsynced) / mb_per_second,
                ))
            };
            pacer.wrote(64 << 10, sync).expect("no fault");
        }
        pieces.sort_unstable();
        assert!(pieces[0] >= 256 && pieces[199] <= 4096, "{pieces:?}");
        pieces[100]
    }

    /// Large pieces would delay the probes of other files in turn.
    #[test]
    fn syncs_that_have_met_those_of_other_files_do_not_enlarge_the_pieces() {
        for delayed in [0..3, 8..25] {
            let (mut pacer, mut syncs, mut unsynced) = (SyncPacer::new(), 0, 0);
            while syncs < 64 {
                unsynced += 64 << 10;
                let sync = || {
                    assert!(unsynced < 1 << 20, "{unsynced} bytes in sync {syncs}");
                    let waited = if delayed.contains(&syncs) { 20_000 } else { 500 };
                    syncs += 1;
                    Ok(Duration::from_micros(waited + std::mem::take(&mut unsynced) / 125))
                };
                pacer.wrote(64 << 10, sync).expect("no fault");
            }
        }
    }

    /// One pacer meets all disks in turn, since a disk's speed changes with its load.
    #[test]
    fn pieces_follow_the_throughput_and_stay_large_if_every_sync_is_slow() {
        let mut pacer = SyncPacer::new();
        for (fixed_micros, mb_per_second, kib) in [
            (0, u64::MAX, 4096..=4096),
            (100, 2000, 4096..=4096),
            (100, 500, 1800..=2000),
            (500, 125, 448..=640),
            (20_000, 1000, 4096..=4096),
            (20_000, 125, 2000..=3100),
            (100, 20, 256..=576),
        ] {
            let piece = usual_piece(&mut pacer, fixed_micros, mb_per_second);
            assert!(
                kib.contains(&piece),
                "{piece} KiB at {fixed_micros} us and {mb_per_second} MB/s"
            );
        }
    }
}
