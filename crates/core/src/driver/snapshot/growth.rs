//! How much the log has to grow before the next snapshot.

/// Whether the log has grown enough, by `since` bytes after a snapshot of `last` bytes, to write a state of `state`
/// bytes; 0 if its size is not known. Up to `small` bytes, any growth is enough.
///
/// A state that only grows is always larger than what the log has grown by. So no more is asked for than the size of
/// the last snapshot, or half of the state: a restart then reads at most about half of such a state from the log.
pub(super) fn has_grown(state: u64, last: u64, since: u64, small: u64) -> bool {
    let state = if state == 0 { last } else { state.min(last.max(state / 2)) };
    state <= small || since >= state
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
            if step % 32 == 0 && has_grown(state(step), last, since, 64 * MIB) {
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
        assert!(lacks < 6_000 * MIB, "{} MiB to read again", lacks / MIB);
        assert!(written < 2 * 10_000 * MIB, "{} MiB in snapshots", written / MIB);
    }

    #[test]
    fn only_a_small_state_is_written_for_little_log() {
        assert!(has_grown(4 * MIB, 4 * MIB, 1, 4 * MIB));
        assert!(!has_grown(5 * MIB, 5 * MIB, 4 * MIB, 4 * MIB));
    }

    #[test]
    fn a_state_that_stays_is_written_once_for_as_much_log() {
        let (written, lacks) = run(10_000, |step| step.min(500) * MIB);
        assert!(lacks <= 600 * MIB, "{} MiB to read again", lacks / MIB);
        assert!(written <= 9_000 * MIB, "{} MiB in snapshots", written / MIB);
    }
}
