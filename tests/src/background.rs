//! A thread that repeats some work until it is dropped.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Dropping it waits for the end of the current round.
#[derive(Debug)]
pub(crate) struct Background {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    /// Calls `round` again and again, with `pause` before each call.
    pub(crate) fn repeat(pause: Duration, mut round: impl FnMut() + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                round();
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.stop.send(()); // an error means that the thread has panicked, which was printed
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
