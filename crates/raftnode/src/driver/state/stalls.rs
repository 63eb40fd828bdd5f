//! Detects threads that make no progress for longer than an election timeout.
//!
//! The node thread watches the writer thread and the apply loop. In a cluster of one, the node thread writes itself,
//! and another thread, `oarlock-watch`, watches that. It depends on no other thread, because a hanging disk may also
//! block the state machine. It sleeps while nothing is written, and otherwise wakes once in an election timeout. While
//! a node starts, another such thread watches the restore of its snapshot.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// A write in progress on the node thread.
#[derive(Debug, Default)]
pub(crate) struct InlineWrite {
    state: Mutex<Writing>,
    wake: Condvar,
    /// Changed only under the lock, but read without it by every caller.
    stalled: AtomicBool,
}

#[derive(Debug, Default)]
struct Writing {
    since: Option<Instant>,
    /// Whether the watching thread sleeps until something is written.
    asleep: bool,
    /// Whether the node thread will not write any more.
    over: bool,
}

impl InlineWrite {
    pub(crate) fn begins(&self) {
        let mut state = self.state.lock();
        state.since = Some(Instant::now());
        if state.asleep {
            state.asleep = false;
            self.wake.notify_one();
        }
    }

    pub(crate) fn ended(&self) {
        let mut state = self.state.lock();
        state.since = None;
        let was_stalled = self.stalled.swap(false, Ordering::Relaxed);
        if was_stalled {
            self.wake.notify_one();
        }
    }

    /// The node thread will not write any more.
    pub(crate) fn stop_watching(&self) {
        self.state.lock().over = true;
        self.wake.notify_one();
    }

    /// Whether the node thread has hung in a write for longer than an election timeout.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Waits until a write has taken longer than `timeout` and was not reported. Returns `false` when there will be no
    /// more writes.
    pub(crate) fn wait_for_stall(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        while !state.over {
            match state.since {
                Some(since) if self.is_stalled() || since.elapsed() > timeout => {
                    let was_reported = self.stalled.swap(true, Ordering::Relaxed);
                    if !was_reported {
                        return true;
                    }
                    self.wake.wait(&mut state); // until it ends
                }
                // Sleep until this write would count as stalled. Usually it ends earlier, and another one begins.
                Some(since) => {
                    self.wake.wait_until(&mut state, since + timeout);
                }
                None => {
                    state.asleep = true;
                    self.wake.wait(&mut state);
                }
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};
    use std::thread;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(100);

    #[test]
    fn a_write_on_the_node_thread_is_reported_once_and_forgotten_when_it_ends() {
        let write = InlineWrite::default();
        thread::scope(|scope| {
            let (told, stalls) = channel();
            scope.spawn(|| {
                let told = told; // gone when it ends
                while write.wait_for_stall(TIMEOUT) {
                    told.send(Instant::now()).expect("somebody listens");
                }
            });

            for _ in 0..2 {
                let began = Instant::now();
                write.begins();
                write.ended();
                // On a busy machine, even this write may stall.
                let has_stalled = began.elapsed() > TIMEOUT;
                let is_reported = stalls.recv_timeout(2 * TIMEOUT).is_ok();
                assert!(!is_reported || has_stalled, "nothing is written");

                let began = Instant::now();
                write.begins();
                let told = stalls.recv_timeout(100 * TIMEOUT).expect("it takes too long");
                let waited = told - began;
                assert!(waited > TIMEOUT, "reported after {waited:?}");
                assert!(write.is_stalled());
                assert!(stalls.recv_timeout(2 * TIMEOUT).is_err(), "this is known");

                write.ended();
                assert!(!write.is_stalled());
            }

            write.stop_watching();
            write.begins();
            assert_eq!(stalls.recv_timeout(100 * TIMEOUT), Err(RecvTimeoutError::Disconnected));
        });
    }
}
