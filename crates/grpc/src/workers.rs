//! Starts the server's main runtime, or fails (O59).
//!
//! If tokio gets no thread for a worker, it panics, and then waits for the workers that it has started, which never
//! end. So each thread waits here until the runtime is complete, and ends if that takes too long.

use std::{
    io,
    panic::{self, AssertUnwindSafe},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Runtime};

use crate::guest::above_stdio;

/// How long a worker waits for the others.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Default, PartialEq)]
enum Progress {
    #[default]
    Building,
    Built,
    Abandoned,
}

#[derive(Default)]
struct Gate {
    progress: Mutex<Progress>,
    decided: Condvar,
}

impl Gate {
    /// Records the `outcome` unless there is one, and returns the one in force.
    fn decide(&self, outcome: Progress) -> Progress {
        let mut progress = self.progress.lock();
        if *progress == Progress::Building {
            *progress = outcome;
            self.decided.notify_all();
        }
        *progress
    }

    /// Returns once the runtime is built. Otherwise ends the calling thread, without a panic's message.
    fn pass(&self) {
        let is_building = |progress: &mut Progress| *progress == Progress::Building;
        self.decided.wait_while_for(&mut self.progress.lock(), is_building, WAIT_TIMEOUT);
        if self.decide(Progress::Abandoned) == Progress::Abandoned {
            panic::resume_unwind(Box::new(()));
        }
    }
}

/// Starts a runtime with a worker for each of the `cores`, or for each core of the machine.
///
/// # Errors
/// The system has refused a thread or a descriptor. No thread is left.
pub fn start_workers(cores: Option<usize>) -> io::Result<Runtime> {
    let gate = Arc::new(Gate::default());
    let waiting = Arc::clone(&gate);
    let mut builder = Builder::new_multi_thread();
    builder.thread_name("oarlock-api").enable_all().on_thread_start(move || waiting.pass());
    if let Some(cores) = cores {
        builder.worker_threads(cores);
    }

    match panic::catch_unwind(AssertUnwindSafe(|| above_stdio(|| builder.build()))) {
        Ok(built) if gate.decide(Progress::Built) == Progress::Built => built,
        _ => Err(io::Error::other(
            "the system does not start all workers; raise the limit of threads",
        )),
    }
}
