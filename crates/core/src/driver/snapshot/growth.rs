//! How much the log has to grow before the next snapshot.

use crate::Config;

/// For a state of up to this many times [`Config::snapshot_bytes`], the log may grow as large as the state. Such a log
/// takes less disk space than its prepared and spare segments.
const MEDIUM_STATE: u64 = 8;

/// The log size in bytes below which disk usage is negligible.
pub(super) fn short_log(settings: &Config) -> u64 {
    settings.snapshot_bytes.saturating_mul(MEDIUM_STATE)
}

/// The bytes of log to allow with a snapshot of `len` bytes: the snapshot's size, or half of it for a large snapshot.
/// While the next snapshot is written, the disk holds this log and two snapshots, which should stay within three times
/// the state.
pub(super) fn log_beside(len: u64, settings: &Config) -> u64 {
    len.min(short_log(settings).max(len / 2))
}

/// Whether the log has grown enough for the next snapshot. `since` is the growth, `last` the size of the last snapshot,
/// and `state` the size of the state, or 0 if that is unknown; all in bytes. For a state of up to
/// [`Config::small_state_bytes`], any growth is enough.
///
/// A state that only grows is always larger than the log's growth. So its size is capped at the last snapshot's size or
/// half its own, whichever is more. A restart then reads at most about half of such a state from the log.
pub(super) fn has_grown(state: u64, last: u64, since: u64, settings: &Config) -> bool {
    let state = if state == 0 { last } else { state.min(last.max(state / 2)) };
    state <= settings.small_state_bytes || since >= log_beside(state, settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Applies `steps` entries of 1 MiB to a state whose size is given for each step. Returns the bytes of all
    /// snapshots after the first 1,000 steps, and how much of the log the last one lacks.
    fn run(steps: u64, state: impl Fn(u64) -> u64) -> (u64, u64) {
        let (mut last, mut since, mut written) = (0, 0, 0);
        for step in 1..=steps {
            since += MIB;
            if step % 32 == 0 && has_grown(state(step), last, since, &Config::new()) {
                (last, since) = (state(step), 0);
                written += if step > 1000 { last } else { 0 };
            }
        }
        (written, since)
    }

    #[test]
    fn a_state_that_grows_is_written_before_its_log_is_longer_than_it() {
        // Each entry takes a little more in a snapshot than in the log.
        let (written, lacks) = run(10_000, |step| step * MIB * 21 / 20);
        assert!(lacks < 4_000 * MIB, "{} MiB to read again", lacks / MIB);
        assert!(written < 4 * 10_000 * MIB, "{} MiB in snapshots", written / MIB);
    }

    #[test]
    fn only_a_small_state_is_written_for_little_log() {
        let settings = Config::new().small_state_bytes(4 * MIB);
        assert!(has_grown(4 * MIB, 4 * MIB, 1, &settings));
        assert!(!has_grown(5 * MIB, 5 * MIB, 4 * MIB, &settings));
    }

    #[test]
    fn a_medium_state_that_stays_is_written_once_for_as_much_log() {
        let (written, lacks) = run(10_000, |step| step.min(200) * MIB);
        assert!(lacks <= 240 * MIB, "{} MiB to read again", lacks / MIB);
        assert!(written <= 9_000 * MIB, "{} MiB in snapshots", written / MIB);
    }

    #[test]
    fn a_large_state_is_written_once_for_half_as_much_log() {
        let has_grown = |since| has_grown(2048 * MIB, 2048 * MIB, since, &Config::new());
        assert!(!has_grown(1023 * MIB));
        assert!(has_grown(1024 * MIB));
    }
}
