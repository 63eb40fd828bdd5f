//! The threads that serve the connections of clients.
//!
//! Each thread has its own runtime, so the tasks of its connections run one after the other, and their calls form
//! batches. Long work runs on the workers, the threads of the server's main runtime.

use std::{io, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// The number of threads for connections on a machine with `cores` cores. Half of the cores are left to the log, the
/// state machine and the workers.
fn count(cores: usize) -> usize {
    const MAX_THREADS: usize = 8;
    (cores / 2).clamp(1, MAX_THREADS)
}

/// The threads. They end when this is dropped.
#[derive(Debug)]
pub struct ConnectionThreads(Vec<Thread>);

#[derive(Debug)]
struct Thread {
    handle: Handle,
    /// Dropping it ends the thread.
    _stop: oneshot::Sender<()>,
}

impl ConnectionThreads {
    /// Starts as many threads as this machine can use.
    ///
    /// # Errors
    /// The system's error for a thread.
    pub fn start() -> io::Result<Self> {
        Self::for_cores(thread::available_parallelism().map_or(1, usize::from))
    }

    /// Starts the threads for a server that may use `cores` cores. Each takes a few files, and one for each port.
    ///
    /// # Errors
    /// The system's error for a thread.
    pub fn for_cores(cores: usize) -> io::Result<Self> {
        (0..count(cores)).map(|_| Thread::start()).collect::<io::Result<_>>().map(Self)
    }

    /// The runtime of each thread.
    pub fn handles(&self) -> impl ExactSizeIterator<Item = &Handle> {
        self.0.iter().map(|thread| &thread.handle)
    }
}

impl Thread {
    fn start() -> io::Result<Self> {
        // The thread comes first: without one, the runtime would be dropped here, which tokio forbids in a task (O59).
        let (stop, stopped) = oneshot::channel::<()>();
        let (hand_over, handed) = std::sync::mpsc::channel::<tokio::runtime::Runtime>();
        thread::Builder::new().name("oarlock-clients".into()).spawn(move || {
            let Ok(runtime) = handed.recv() else { return };
            let _ = runtime.block_on(stopped); // an error means that the sender was dropped
            runtime.shutdown_background();
        })?;

        let runtime =
            crate::guest::above_stdio(|| Builder::new_current_thread().enable_all().build())?;
        let handle = runtime.handle().clone();
        let _ = hand_over.send(runtime); // the thread waits for it
        Ok(Self { handle, _stop: stop })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_cores_serve_connections() {
        for (cores, threads) in [(1, 1), (2, 1), (4, 2), (7, 3), (64, 8)] {
            assert_eq!(count(cores), threads, "{cores} cores");
        }
    }

    #[tokio::test]
    async fn the_threads_run_tasks_until_they_are_dropped() {
        let loops = ConnectionThreads::for_cores(4).expect("threads");
        for handle in loops.handles() {
            let name = handle.spawn(async { thread::current().name().map(str::to_owned) });
            assert_eq!(name.await.expect("no panic").as_deref(), Some("oarlock-clients"));
        }
        let waits = loops.handles().next().expect("one").spawn(std::future::pending::<()>());
        drop(loops);
        assert!(waits.await.is_err_and(|error| error.is_cancelled()));
    }
}
