//! Runs work that may block on a thread of its own (O59).
//!
//! tokio's `spawn_blocking` panics if it gets no thread, and leaves the work in its queue, where it runs much later.

use std::{io, thread};

use tokio::sync::oneshot;

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The system has refused a thread. The work has not run, and never will.
    #[error("cannot start a thread: {0}")]
    NoThread(io::Error),
    /// The work has panicked.
    #[error("a thread has panicked")]
    Panicked,
}

/// Starts `work` at the call, and resolves with its result. Dropping the future does not end the work.
///
/// # Errors
/// [`JobError`].
pub fn run_job<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
    work: W,
) -> impl Future<Output = Result<T, JobError>> + use<T, W> {
    let (sender, result) = oneshot::channel();
    let thread = thread::Builder::new().name("oarlock-job".into());
    let started = thread.spawn(move || drop(sender.send(work()))).map(drop);

    async {
        started.map_err(JobError::NoThread)?;
        result.await.map_err(|_| JobError::Panicked)
    }
}
