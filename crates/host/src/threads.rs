//! The threads of a host. Each thread serves one queue of the [`Engine`](crate::engine::Engine).
//!
//! | thread, after `oarlock-` | number | may block |
//! |---|---|---|
//! | `worker` | [`HostBuilder::workers`](crate::HostBuilder::workers) | never |
//! | `writer` | 1 | on the disk |
//! | `apply` | as many as workers, and spares | as a state machine does |
//! | `job`, `long-job` | 2 each, and spares | on the disk, and as a state machine does |
//! | `timer` | 1 | never |

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use oarlock_raftnode::hosted::{Work, panic_message};
use parking_lot::Mutex;

use crate::engine::{Engine, PASSES_PER_TURN, Round, run_job};
use crate::groups::Groups;
use crate::{Error, Machines};

/// A spare thread replaces a thread that has been in one turn for this long (H6).
const WAIT_TIMEOUT: Duration = Duration::from_millis(100);
const MAX_SPARES: usize = 64;
/// How long a shutdown waits to join the threads. Threads that hang are detached.
const JOIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits for work, and runs one turn. Calls its argument when the turn begins. Returns `false` when the queue is
/// closed.
type Serve = Arc<dyn Fn(&dyn Fn()) -> bool + Send + Sync>;

/// What the threads of a pool do, and when they are replaced.
struct PoolSpec {
    name: &'static str,
    /// How long a turn may last before a spare replaces its thread, and the maximum number of spares.
    stuck_timeout: Duration,
    spares: usize,
    /// Waits for work. Returns `false` when the queue is closed.
    wait: fn(&Engine) -> bool,
    turn: fn(&Engine) -> bool,
}

const WORKER: PoolSpec = PoolSpec {
    name: "oarlock-worker",
    stuck_timeout: Duration::MAX,
    spares: 0,
    wait: |engine| engine.scheduler.queue(Work::Pass).wait(PASSES_PER_TURN),
    turn: Engine::pass,
};

const WRITER: PoolSpec = PoolSpec {
    name: "oarlock-writer",
    stuck_timeout: Duration::MAX,
    spares: 0,
    wait: |engine| engine.scheduler.queue(Work::Write).wait(1),
    turn: |engine| {
        let mut round = Round::default();
        engine.write(&mut round) && engine.sync(&mut round)
    },
};

const APPLY: PoolSpec = PoolSpec {
    name: "oarlock-apply",
    stuck_timeout: WAIT_TIMEOUT,
    spares: MAX_SPARES,
    wait: |engine| engine.scheduler.queue(Work::Apply).wait(1),
    turn: |engine| engine.apply(|_| true),
};

const JOB: PoolSpec = PoolSpec {
    name: "oarlock-job",
    stuck_timeout: WAIT_TIMEOUT,
    spares: MAX_SPARES,
    wait: |engine| engine.jobs.short.wait(1),
    turn: |engine| run_job(&engine.jobs.short),
};

const LONG_JOB: PoolSpec = PoolSpec {
    name: "oarlock-long-job",
    // Long jobs such as snapshots are slow by nature, and share a disk.
    stuck_timeout: Duration::from_secs(1),
    spares: 8,
    wait: |engine| engine.jobs.long.wait(1),
    turn: |engine| run_job(&engine.jobs.long),
};

/// Threads that serve one queue.
struct Pool {
    spec: PoolSpec,
    serve: Serve,
    threads: Vec<PoolThread>,
}

struct PoolThread {
    handle: JoinHandle<()>,
    activity: Arc<Activity>,
    /// The last observed value of the thread's turn counter, and the time since which that turn has been observed.
    seen: (u64, Instant),
}

#[derive(Default)]
struct Activity {
    /// Incremented when a turn begins and when it ends, so the value is odd during a turn.
    turns: AtomicU64,
    /// Whether a spare has replaced this thread. A replaced thread exits after its turn.
    is_replaced: AtomicBool,
}

impl Pool {
    fn spawn(&mut self) -> io::Result<()> {
        let serve = Arc::clone(&self.serve);
        let activity = Arc::<Activity>::default();
        let own = Arc::clone(&activity);
        let handle = thread::Builder::new().name(self.spec.name.into()).spawn(move || {
            let count = || _ = own.turns.fetch_add(1, Relaxed);
            while !own.is_replaced.load(Relaxed) && serve(&count) {
                count();
            }
        })?;
        self.threads.push(PoolThread { handle, activity, seen: (0, Instant::now()) });
        Ok(())
    }

    fn stuck(&self) -> usize {
        self.threads.iter().filter(|thread| thread.activity.is_replaced.load(Relaxed)).count()
    }

    /// Replaces the threads that are stuck in a turn.
    fn supervise(&mut self, now: Instant) {
        self.threads.retain(|thread| !thread.handle.is_finished());
        for position in 0..self.threads.len() {
            let PoolThread { activity, seen, .. } = &mut self.threads[position];
            let turn = activity.turns.load(Relaxed);
            if turn != seen.0 || turn % 2 == 0 {
                *seen = (turn, now);
            } else if now - seen.1 >= self.spec.stuck_timeout && !activity.is_replaced.load(Relaxed)
            {
                let activity = Arc::clone(activity);
                // If no thread can be started, the next tick tries again.
                let is_replaced = self.stuck() < self.spec.spares && self.spawn().is_ok();
                activity.is_replaced.store(is_replaced, Relaxed);
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Threads {
    pools: Arc<Mutex<Vec<Pool>>>,
    /// Dropping the sender ends the timer thread.
    timer: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl Threads {
    /// Starts all threads. The timer thread wakes every `grain`, so that deadlines within one grain share bundles.
    /// While no group runs, the pause is two grains, capped at the heartbeat interval.
    pub(crate) fn start<M: Machines>(
        &self,
        groups: &Arc<Groups<M>>,
        workers: usize,
        grain: Duration,
    ) -> io::Result<()> {
        self.start_pool(groups, WORKER, workers)?;
        self.start_pool(groups, WRITER, 1)?;
        self.start_pool(groups, APPLY, workers)?;
        self.start_pool(groups, JOB, 2)?;
        self.start_pool(groups, LONG_JOB, 2)?;
        self.start_timer(groups, grain)
    }

    fn start_pool<M: Machines>(
        &self,
        groups: &Arc<Groups<M>>,
        spec: PoolSpec,
        size: usize,
    ) -> io::Result<()> {
        let PoolSpec { name, wait, turn, .. } = spec;
        let groups = Arc::clone(groups);
        let serve = Arc::new(move |begin: &dyn Fn()| {
            let is_open = wait(&groups.engine);
            if is_open {
                let _scope = groups.engine.log_scope(0).enter();
                begin();
                fail_on_panic(&groups.engine, name, || _ = turn(&groups.engine));
            }
            is_open
        });

        // The pool is kept after an error too, so that the shutdown joins the threads that did start.
        let mut pools = self.pools.lock();
        let mut pool = Pool { spec, serve, threads: Vec::new() };
        let spawned = (0..size).try_for_each(|_| pool.spawn());
        pools.push(pool);
        spawned
    }

    fn start_timer<M: Machines>(&self, groups: &Arc<Groups<M>>, grain: Duration) -> io::Result<()> {
        let groups = Arc::clone(groups);
        let pools = Arc::clone(&self.pools);
        let (stop, stopping) = channel();
        let timer = thread::Builder::new().name("oarlock-timer".into()).spawn(move || {
            let mut pause = grain;
            let mut passes = 0;
            while stopping.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                // These wakeups are most of a host's processor time while all its groups are quiesced.
                let before = std::mem::replace(&mut passes, groups.engine.passes.load(Relaxed));
                pause = if before == passes {
                    (2 * grain).min(groups.engine.links.timing.tick).max(grain)
                } else {
                    grain
                };

                fail_on_panic(&groups.engine, "oarlock-timer", || groups.tick());
                for pool in pools.lock().iter_mut() {
                    pool.supervise(Instant::now());
                }
            }
        })?;
        *self.timer.lock() = Some((stop, timer));
        Ok(())
    }

    pub(crate) fn stuck(&self) -> impl Fn() -> usize + Send + Sync + use<> {
        let pools = Arc::clone(&self.pools);
        move || pools.lock().iter().map(Pool::stuck).sum()
    }

    /// Waits for the threads, whose queues must be closed. Returns whether all have ended. The calling thread may be
    /// one of them, and is not waited for.
    pub(crate) fn join(&self) -> bool {
        let timer = self.timer.lock().take().map(|(_, timer)| timer);
        let pools = std::mem::take(&mut *self.pools.lock());
        let threads = pools.into_iter().flat_map(|pool| pool.threads).map(|thread| thread.handle);

        let me = thread::current().id();
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut have_ended = true;
        for thread in threads.chain(timer) {
            while thread.thread().id() != me && !thread.is_finished() && Instant::now() < deadline {
                thread::sleep(Duration::from_millis(1));
            }
            have_ended &= thread.is_finished() && thread.join().is_ok();
        }
        have_ended
    }
}

/// Half of a turn or a tick leaves an unknown state, so its panic ends the host (O62). The thread goes on, because it
/// is needed to stop the groups.
fn fail_on_panic(engine: &Engine, thread: &'static str, work: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
        engine.guard.fail(Error::Panicked { thread, message: panic_message(&*panic) });
    }
}

/// Runs `work` on a new thread, and waits for at most `timeout`. If no thread can be started, it runs on this one.
pub(crate) fn run_within(timeout: Duration, work: impl FnOnce() + Clone + Send + 'static) {
    let (finished, done) = channel::<()>();
    let on_thread = work.clone();
    let spawned = thread::Builder::new().name("oarlock-close".into()).spawn(move || {
        on_thread();
        drop(finished);
    });

    match spawned {
        Ok(_) => drop(done.recv_timeout(timeout)),
        Err(_) => work(),
    }
}
