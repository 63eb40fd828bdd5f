//! The background thread that runs the sweeps.

use std::{
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use oarlock_logstore::log_scope::Scoped;
use parking_lot::Mutex;

use super::Sweeps;
use crate::{Error, shared::Shared};

/// How often the thread checks whether a sweep is due.
const PERIOD: Duration = Duration::from_millis(100);

/// The pause after a slice, as a multiple of the slice's duration, so that most group commits have the disk to
/// themselves. The sweep still keeps up, since each slice grows by the bytes appended since the previous one.
const PAUSE_FACTOR: u32 = 3;

/// The handle of the sweep thread. Dropping the handle stops the thread after the current slice, and joins it.
#[derive(Debug)]
pub(crate) struct Sweeper {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Sweeper {
    pub(crate) fn spawn(shared: Arc<Shared>, sweeps: Arc<Mutex<Sweeps>>) -> Result<Self, Error> {
        let (stop, stopping) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("oarlock-sweep".into())
            .spawn(move || run(&shared, &sweeps, &stopping))
            .map_err(Error::Thread)?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

fn run(shared: &Shared, sweeps: &Mutex<Sweeps>, stopping: &mpsc::Receiver<()>) {
    let mut pause = Duration::ZERO;
    let mut has_failed = false;
    while stopping.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout) {
        let began = Instant::now();
        let swept = sweeps.lock().slice(shared);
        if !has_failed && let Err(error) = &swept {
            log::warn!(logger: Scoped, "cannot sweep the log, whose files grow until that works again: {error:?}");
        }
        has_failed = swept.is_err();

        pause = match swept {
            Ok(true) => PERIOD.min(began.elapsed() * PAUSE_FACTOR),
            Ok(false) | Err(_) => PERIOD,
        };
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        let _ = self.stop.send(()); // an error means that the thread has ended
        let Some(thread) = self.thread.take() else { return };
        if thread.join().is_err() {
            log::error!("the thread that sweeps the log has panicked");
        }
    }
}
