//! A line every few seconds that says how many tests are done.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct Progress {
    total: usize,
    done: AtomicUsize,
    failed: AtomicUsize,
}

impl Progress {
    /// Prints the progress of `total` tests for as long as `work` runs.
    pub(super) fn show<R>(total: usize, work: impl FnOnce(&Self) -> R) -> R {
        let progress = &Self { total, done: AtomicUsize::new(0), failed: AtomicUsize::new(0) };
        let begin = Instant::now();
        thread::scope(|scope| {
            // Dropping the sender ends the printing thread, also if `work` panics.
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    println!("{:>6} s  {progress}", begin.elapsed().as_secs());
                }
            });
            work(progress)
        })
    }

    /// Counts a test that has ended.
    pub(super) fn count(&self, has_failed: bool) {
        self.done.fetch_add(1, Ordering::Relaxed);
        self.failed.fetch_add(usize::from(has_failed), Ordering::Relaxed);
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [done, failed] = [&self.done, &self.failed].map(|count| count.load(Ordering::Relaxed));
        write!(f, "{done} of {} tests done, {failed} failed", self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_test_is_also_done() {
        let line = Progress::show(3, |progress| {
            progress.count(false);
            progress.count(true);
            progress.to_string()
        });
        assert_eq!(line, "2 of 3 tests done, 1 failed");
    }
}
