//! The recent peak of the state's size, to which history is expected to grow again after a compaction.

use std::sync::atomic::{AtomicU64, Ordering};

use oarlock_kv::Size;

/// The samples of one period: at one a second, twice the time between two compactions of Kubernetes.
const PERIOD: u32 = 600;

static PUBLISHED: AtomicU64 = AtomicU64::new(0);

/// The bytes that the state is expected to take before its next compaction. It is meant for the allocator of a process
/// with one member.
pub fn expected_state_bytes() -> u64 {
    PUBLISHED.load(Ordering::Relaxed)
}

/// The largest sizes in this period and in the previous one.
#[derive(Debug, Default)]
pub(super) struct Peak {
    live: [u64; 2],
    total: [u64; 2],
    samples: u32,
}

impl Peak {
    /// Takes a sample for [`expected_state_bytes`].
    pub(super) fn publish(&mut self, size: Size) {
        PUBLISHED.store(self.sample(size.live_bytes, size.history_bytes), Ordering::Relaxed);
    }

    fn sample(&mut self, live: u64, history: u64) -> u64 {
        self.samples = (self.samples + 1) % PERIOD;
        if self.samples == 0 {
            self.live = [0, self.live[0]];
            self.total = [0, self.total[0]];
        }

        // Unlike history, deleted keys are not expected to come back.
        let live_peak = raise(&mut self.live, live);
        if live < live_peak / 4 * 3 {
            self.total = [0; 2];
        }
        raise(&mut self.total, live + history)
    }
}

/// Raises the peak of this period to `size`, and returns the peak of both periods.
fn raise([current, previous]: &mut [u64; 2], size: u64) -> u64 {
    *current = size.max(*current);
    u64::max(*current, *previous)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compacted_history_is_expected_back_for_two_periods_at_most() {
        let mut peak = Peak::default();
        peak.sample(100, 200);
        assert!((0..PERIOD).all(|_| peak.sample(90, 0) == 300));
        assert!((0..PERIOD).any(|_| peak.sample(90, 0) == 90));
    }

    #[test]
    fn deleted_keys_are_not_expected_back() {
        let mut peak = Peak::default();
        peak.sample(100, 0);
        assert!((0..PERIOD).all(|_| peak.sample(50, 50) == 100), "they are history at first");
        assert_eq!(peak.sample(50, 0), 50);
    }
}
