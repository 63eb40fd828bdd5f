//! A bounded spin before going to sleep.

use std::time::{Duration, Instant};

/// Decides whether to spin before sleeping.
///
/// Putting a thread to sleep and waking it takes tens of microseconds, as long as a sync takes on a fast disk. The
/// threads of a lone member, which wait for no other disk or network, therefore look for work a little longer, provided
/// that the last two waits were short enough to make it worthwhile and that there was little to do: a busy node leaves
/// the processor to other threads, and does better with larger batches anyway. Each turn of the spin yields.
#[derive(Debug)]
pub(super) struct Spin {
    /// Short waits in a row. A single one predicts nothing: a short wait for apply and a long one for a client may take
    /// turns.
    short_waits: u8,
}

impl Spin {
    /// The longest spin.
    const LONGEST: Duration = Duration::from_micros(200);
    /// Pieces of work since the last wait that still count as little to do.
    const MAX_LIGHT_WORK: usize = 8;

    pub(super) const fn new() -> Self {
        Self { short_waits: 0 }
    }

    /// Waits for something, `done` pieces of work after the last wait: polls `poll`, and falls back to `sleep`.
    pub(super) fn wait<T>(
        &mut self,
        done: usize,
        mut poll: impl FnMut() -> Option<T>,
        sleep: impl FnOnce() -> T,
    ) -> T {
        let began = Instant::now();
        let mut found = poll();
        let may_spin = self.short_waits >= 2 && done <= Self::MAX_LIGHT_WORK;
        while found.is_none() && may_spin && began.elapsed() < Self::LONGEST {
            std::thread::yield_now();
            found = poll();
        }
        let found = found.unwrap_or_else(sleep);
        let was_short = began.elapsed() < Self::LONGEST;
        self.short_waits = if was_short { self.short_waits.saturating_add(1) } else { 0 };
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_after_two_short_waits_and_little_work_it_looks_twice() {
        let mut spin = Spin::new();
        let mut wait = |done: usize, sleeps: Duration| {
            let mut polls = 0;
            spin.wait(
                done,
                || {
                    polls += 1;
                    None
                },
                || std::thread::sleep(sleeps),
            );
            polls
        };
        // A busy machine can make any wait a long one, so the spin is looked for in many rounds.
        let has_spun = (0..1000).any(|_| {
            assert_eq!(wait(1, Duration::ZERO), 1, "no wait was short");
            assert_eq!(wait(1, Duration::ZERO), 1, "only one wait was short");
            assert_eq!(wait(100, Duration::ZERO), 1, "there is much to do");
            wait(1, 2 * Spin::LONGEST) > 1
        });
        assert!(has_spun, "the last waits were short");
        assert_eq!(wait(1, Duration::ZERO), 1, "the last wait was long");
    }

    #[test]
    fn what_is_there_is_taken_without_sleep() {
        let found = Spin::new().wait(0, || Some(7), || unreachable!("there is something"));
        assert_eq!(found, 7);
    }
}
