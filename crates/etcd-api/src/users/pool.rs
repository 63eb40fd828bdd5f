//! Threads of slightly lower priority for the hashing of passwords, with bounded queues.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Error;

/// The length of a queue, for each thread. At bcrypt's cost 10, that is work for about 15 seconds.
pub(super) const JOBS_PER_THREAD: usize = 256;

/// Beside a busy thread on the same core, a thread of the pool gets half as much time as that one. Niceness counts
/// against other programs too, so a lower priority would starve logins on a busy machine.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 3;

type Job = Box<dyn FnOnce() + Send>;

/// The queues, in the order in which they are served.
#[derive(Clone, Copy, Debug)]
pub(super) enum Queue {
    /// New passwords, so that an operator can change one during a flood of logins.
    Changes,
    Logins,
}

/// The pool. Clones share it. A thread ends when the queues are empty, so a server without logins has none.
#[derive(Clone)]
pub(super) struct Pool {
    max_threads: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    queues: [VecDeque<Job>; 2],
    threads: usize,
}

impl Pool {
    pub(super) fn new(max_threads: usize) -> Self {
        Self { max_threads, state: Arc::default() }
    }

    /// Queues `work` at the call. The work is skipped if the future is dropped before its turn.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if the queue is full, or no thread can be started.
    pub(super) fn run<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
        &self,
        queue: Queue,
        work: W,
    ) -> impl Future<Output = Result<T, Error>> + use<T, W> {
        let (sender, result) = oneshot::channel();
        let job = Box::new(move || {
            if !sender.is_closed() {
                drop(sender.send(work()));
            }
        });
        self.push(queue, job);
        async { result.await.map_err(|_| Error::TooManyRequests) }
    }

    /// Drops a job that cannot run.
    fn push(&self, queue: Queue, job: Job) {
        let mut state = self.state.lock();
        if state.threads < self.max_threads {
            let pool = self.clone();
            let builder = thread::Builder::new().name("oarlock-bcrypt".into());
            let started = builder.spawn(move || pool.work());
            if started.is_ok() {
                state.threads += 1;
            }
        }

        let has_room = state.queues[queue as usize].len() < JOBS_PER_THREAD * state.threads;
        if has_room {
            state.queues[queue as usize].push_back(job);
        }
    }

    fn work(&self) {
        // Other systems would lower the priority of the whole process. A refusal only costs latency.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(NICENESS);
        while let Some(job) = self.next_or_retire() {
            drop(catch_unwind(AssertUnwindSafe(job))); // a panic must not leave the thread counted
        }
    }

    fn next_or_retire(&self) -> Option<Job> {
        let mut state = self.state.lock();
        let job = state.queues.iter_mut().find_map(VecDeque::pop_front);
        if job.is_none() {
            state.threads -= 1;
        }
        job
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// A pool whose only thread is busy until the sender is dropped.
    fn busy_pool() -> (Pool, mpsc::Sender<()>, impl Future) {
        let pool = Pool::new(1);
        let ((started, has_started), (release, released)) = (mpsc::channel(), mpsc::channel());
        let blocker = pool.run(Queue::Logins, move || (started.send(()), released.recv()));
        has_started.recv().expect("the thread starts");
        (pool, release, blocker)
    }

    #[tokio::test]
    async fn a_flood_of_logins_is_bounded_and_a_change_goes_first() {
        let (pool, release, _blocker) = busy_pool();
        let order = Arc::new(Mutex::new(Vec::new()));
        let job = |queue, number| {
            let order = Arc::clone(&order);
            pool.run(queue, move || order.lock().push(number))
        };
        let logins: Vec<_> = (1..=JOBS_PER_THREAD).map(|n| job(Queue::Logins, n)).collect();
        let (excess, change) = (job(Queue::Logins, usize::MAX), job(Queue::Changes, 0));
        assert_eq!(pool.state.lock().threads, 1);
        drop(release);
        assert_eq!(excess.await, Err(Error::TooManyRequests), "the queue has no bound");
        change.await.expect("a queue of its own");
        for login in logins {
            login.await.expect("queued");
        }
        assert_eq!(*order.lock(), (0..=JOBS_PER_THREAD).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn work_for_a_caller_that_has_gone_is_skipped() {
        let (pool, release, _blocker) = busy_pool();
        let (ran, has_run) = mpsc::channel();
        drop(pool.run(Queue::Logins, move || ran.send(())));
        drop(release);
        pool.run(Queue::Logins, || ()).await.expect("queued");
        assert!(has_run.try_recv().is_err());
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_the_threads_of_the_pool_lose_priority() {
        let niceness = || rustix::process::getpriority_process(None).expect("the own thread");
        let before = niceness();
        let of_pool = Pool::new(1).run(Queue::Logins, niceness).await.expect("queued");
        assert_eq!((niceness(), of_pool), (before, (before + NICENESS).min(19)));
        // Each step of niceness divides a thread's weight by 1.25 (sched(7)).
        assert!(1.25_f64.powi(of_pool - before) < 3.0, "logins starve beside other programs");
    }
}
