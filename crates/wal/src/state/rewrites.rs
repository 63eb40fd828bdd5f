//! Remembers where entries were removed, so that a read in several steps notices when it would join two logs (W12).

use std::collections::VecDeque;

/// The overwrites, truncations and installed snapshots since the log was opened, numbered from 1.
#[derive(Debug, Default)]
pub(crate) struct Rewrites {
    /// `(number, first index removed)`, ascending in both. A rewrite hides the earlier ones that began behind it.
    lowest: VecDeque<(u64, u64)>,
}

impl Rewrites {
    /// The number of the newest rewrite.
    pub(crate) fn count(&self) -> u64 {
        self.lowest.back().map_or(0, |(number, _)| *number)
    }

    /// Records that the entries from `index` on were removed.
    pub(crate) fn note(&mut self, index: u64) {
        let number = self.count() + 1;
        self.lowest.truncate(self.lowest.partition_point(|(_, from)| *from < index));
        self.lowest.push_back((number, index));
    }

    /// Whether a rewrite after the first `count` removed an entry before `index`.
    pub(crate) fn reach_before(&self, index: u64, count: u64) -> bool {
        let since = self.lowest.partition_point(|(number, _)| *number <= count);
        self.lowest.get(since).is_some_and(|(_, from)| *from < index)
    }

    /// Frees memory, since no read continues before the entry `first`. The newest rewrite before it gives the same
    /// answers as the older ones.
    pub(crate) fn forget_before(&mut self, first: u64) {
        let before = self.lowest.partition_point(|(_, from)| *from < first);
        self.lowest.drain(..before.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_are_those_of_the_whole_history() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut rewrites, mut history, mut first) = (Rewrites::default(), Vec::new(), 0);
            for _ in 0..20 {
                history.push(first + rng.u64(..8));
                rewrites.note(history[history.len() - 1]);
                first += rng.u64(..3);
                rewrites.forget_before(first);
                assert_eq!(rewrites.count(), history.len() as u64);
                for (count, index) in (0..=history.len()).zip((first..first + 9).cycle()) {
                    let expected = history[count..].iter().any(|from| *from < index);
                    assert_eq!(rewrites.reach_before(index, count as u64), expected, "seed {seed}");
                }
            }
        }
    }
}
