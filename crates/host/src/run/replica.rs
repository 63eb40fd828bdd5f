//! A running member, and the queues in which its work waits.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use oarlock_raftnode::hosted::{
    Hosted, Job, JobKind, Liveness, Memory, Runtime, Standing, Work, random_id,
};
use parking_lot::Mutex;

use super::budget::Budgets;
use super::elections::{Candidacy, Elections};
use super::mode::Mode;
use super::turn::Turn;
use super::watchdog::RoundTimer;
use crate::members::{GroupMember, due_removal};
use crate::peers::{Endpoint, Owner};
use crate::queue::{Clock, Queue};

const WORKS: [Work; 3] = [Work::Pass, Work::Write, Work::Apply];

/// One tick of the host wakes groups until so many wait for a turn, and at least so many; for each worker.
const WAKES: (usize, usize) = (256, 16);

/// A deadline beyond this is that of a node that sleeps, and gets no timer.
const NEVER: Duration = Duration::from_secs(50 * 365 * 24 * 3600);

/// Whether a member takes a snapshot with this descriptor.
pub(crate) type TakesSnapshot = Box<dyn Fn(Option<&[u8]>) -> bool + Send + Sync>;

/// Replicas that are woken, and not yet queued, for each work.
type Woken = [Vec<Arc<Replica>>; 3];

thread_local! {
    static BATCH: RefCell<Option<Woken>> = const { RefCell::new(None) };
}

/// Runs `work`, which must not block, and queues what it wakes only afterwards. Queued one by one, each group would
/// wake a thread, and get a sync or a bundle of its own.
pub(crate) fn batch_wakes(work: &mut dyn FnMut()) {
    /// Queues also after a panic, since a replica that is woken and not queued would never run again.
    struct Batch(Option<Woken>);

    impl Drop for Batch {
        fn drop(&mut self) {
            for (work, woken) in
                WORKS.into_iter().zip(BATCH.replace(self.0.take()).unwrap_or_default())
            {
                // A caller's waker may have woken the groups of another host.
                for same in
                    woken.chunk_by(|one, other| Arc::ptr_eq(&one.scheduler, &other.scheduler))
                {
                    same[0].scheduler.queue(work).push_all(same);
                }
            }
        }
    }

    let _batch = Batch(BATCH.replace(Some(Woken::default())));
    work();
}

/// The groups that have work, in the order in which they got it. A group that has more after its turn queues again.
pub(crate) struct Scheduler {
    pub(crate) mode: Mode,
    pub(crate) clock: Clock,
    pub(crate) budgets: Budgets,
    workers: usize,
    pub(crate) elections: Elections,
    pub(crate) rounds: RoundTimer,
    /// The groups whose removal or fork may need a step, so that no visit has to look at all.
    pub(crate) unsettled: Mutex<BTreeSet<u64>>,
    /// The groups whose member here has to remove the one that it replaces.
    pub(crate) successors: Mutex<BTreeSet<u64>>,
    queues: [Queue<Arc<Replica>>; 3],
    /// By deadline and group.
    timers: Mutex<BTreeMap<(Instant, u64), Weak<Replica>>>,
}

impl Scheduler {
    pub(crate) fn new(mode: Mode, clock: Clock, budgets: Budgets, workers: usize) -> Self {
        let (elections, rounds, unsettled, successors, queues, timers) = Default::default();
        Self {
            mode,
            clock,
            budgets,
            workers,
            elections,
            rounds,
            unsettled,
            successors,
            queues,
            timers,
        }
    }

    pub(crate) const fn queue(&self, work: Work) -> &Queue<Arc<Replica>> {
        &self.queues[work as usize]
    }

    /// How many groups the host's own schedule may wake now. Under overload, ticks and other such passes come late, and
    /// leave the threads to messages and callers: on time, they would make so much work that no group got done.
    pub(crate) fn spare_wakes(&self) -> usize {
        let waiting: usize = self.queues.iter().map(Queue::len).sum();
        (WAKES.0 * self.workers).saturating_sub(waiting).max(WAKES.1 * self.workers)
    }

    /// Wakes up to `most` of the groups whose next pass is due, the longest overdue first.
    pub(crate) fn fire_timers(&self, now: Instant, most: usize) {
        let mut timers = self.timers.lock();
        let next = || Some(timers.first_entry().filter(|it| it.key().0 <= now)?.remove_entry());
        let due: Vec<_> = std::iter::from_fn(next).take(most).collect();
        drop(timers);
        batch_wakes(&mut || {
            for ((deadline, _), replica) in &due {
                if let Some(replica) = replica.upgrade() {
                    replica.timer.lock().take_if(|timer| timer == deadline);
                    replica.wake(Work::Pass);
                }
            }
        });
    }

    pub(crate) fn close(&self) {
        self.queues.iter().for_each(Queue::close);
    }
}

/// A group's node on this host.
pub(crate) struct Replica {
    pub(crate) group: GroupMember,
    pub(crate) endpoint: Arc<Endpoint>,
    pub(super) scheduler: Arc<Scheduler>,
    takes_snapshot: TakesSnapshot,
    candidacy: Mutex<Candidacy>,
    /// Set before any work is queued.
    node: OnceLock<Hosted>,
    turns: [Turn; 3],
    /// The deadline that the scheduler has for the next pass.
    timer: Mutex<Option<Instant>>,
    /// What the budgets count for this group.
    memory: Mutex<Memory>,
}

impl Replica {
    pub(crate) fn new(
        group: GroupMember,
        scheduler: Arc<Scheduler>,
        takes_snapshot: TakesSnapshot,
        endpoint: impl FnOnce(Weak<dyn Owner>) -> Arc<Endpoint>,
    ) -> Arc<Self> {
        let (candidacy, node, timer, memory) = Default::default();
        let turns = WORKS.map(|_| Turn::running());
        Arc::new_cyclic(|this: &Weak<Self>| {
            let endpoint = endpoint(Weak::clone(this) as _);
            Self {
                group,
                endpoint,
                scheduler,
                takes_snapshot,
                candidacy,
                node,
                turns,
                timer,
                memory,
            }
        })
    }

    pub(crate) fn runtime(self: &Arc<Self>) -> Arc<dyn Runtime> {
        Arc::new(NodeRuntime {
            replica: Arc::downgrade(self),
            mode: self.scheduler.mode,
            clock: Arc::clone(&self.scheduler.clock),
        })
    }

    /// Queues the work that the node has had since it was built. Unless it `runs_at_once`, its first pass waits for the
    /// next wake.
    pub(crate) fn start(self: &Arc<Self>, node: Hosted, runs_at_once: bool) {
        let _ = self.node.set(node); // set here only
        for work in WORKS {
            match work {
                Work::Pass if !runs_at_once => self.turns[work as usize].postpone(),
                _ => self.end(work),
            }
        }
    }

    /// Lets the member campaign as soon as it reaches a majority.
    pub(crate) fn campaign_first(self: &Arc<Self>) {
        self.candidacy.lock().make_eager();
        self.wake(Work::Pass);
    }

    fn liveness(self: &Arc<Self>, standing: &Standing<'_>) -> Liveness {
        let mut liveness = self.endpoint.support(standing);
        liveness.must_campaign =
            self.candidacy.lock().must_campaign(self, standing, &liveness.silent);
        if due_removal(standing.cluster, self.group.member).is_some() {
            self.scheduler.successors.lock().insert(self.group.id);
        }
        liveness
    }

    pub(super) fn wake(self: &Arc<Self>, work: Work) {
        if self.turns[work as usize].wake() {
            self.enqueue(work);
        }
    }

    fn enqueue(self: &Arc<Self>, work: Work) {
        let add = |batch: &RefCell<Option<Woken>>| {
            batch.borrow_mut().as_mut().map(|woken| woken[work as usize].push(Arc::clone(self)))
        };
        if BATCH.try_with(add).ok().flatten().is_none() {
            self.scheduler.queue(work).push(Arc::clone(self));
        }
    }

    /// Begins the work for which this replica was taken from its queue.
    fn begin(&self, work: Work) -> Option<&Hosted> {
        self.turns[work as usize].begin();
        self.node.get()
    }

    fn end(self: &Arc<Self>, work: Work) {
        if self.turns[work as usize].end() {
            self.enqueue(work);
        }
    }

    pub(crate) fn pass(self: &Arc<Self>) {
        let _scope = self.endpoint.log_scope().enter();
        let due = self.begin(Work::Pass).and_then(Hosted::pass);
        match due {
            Some(due) => {
                let now = (self.scheduler.clock)();
                let others = [self.endpoint.maintain(now), self.candidacy.lock().due()];
                let due = others.into_iter().flatten().fold(due, Instant::min);
                let mut timer = self.timer.lock();
                let due = Some(due).filter(|due| *due < now + NEVER);
                // A timer that comes too early costs a pass. That is cheaper than moving it, unless the node sleeps.
                if due.is_some_and(|due| timer.is_none_or(|it| due < it))
                    || due.is_none() && timer.is_some()
                {
                    let (mut timers, id) = (self.scheduler.timers.lock(), self.group.id);
                    std::mem::replace(&mut *timer, due)
                        .inspect(|earlier| _ = timers.remove(&(*earlier, id)));
                    timers.extend(due.map(|due| ((due, id), Arc::downgrade(self))));
                }
            }
            None => _ = self.hold(Memory::default()),
        }
        if due.is_none() || self.endpoint.removed_by().is_some() {
            self.scheduler.unsettled.lock().insert(self.group.id);
        }
        self.end(Work::Pass);
    }

    /// Appends to the log. Returns the bytes, and whether they need a sync. [`sync`](Self::sync) must follow.
    pub(crate) fn write(&self) -> (u64, bool) {
        let _scope = self.endpoint.log_scope().enter();
        self.begin(Work::Write).map_or((0, false), |node| (node.write(), node.needs_sync()))
    }

    pub(crate) fn sync(self: &Arc<Self>) {
        let _scope = self.endpoint.log_scope().enter();
        self.node.get().map(Hosted::sync);
        self.end(Work::Write);
    }

    pub(crate) fn apply(self: &Arc<Self>) {
        let _scope = self.endpoint.log_scope().enter();
        self.begin(Work::Apply).map(Hosted::apply);
        self.end(Work::Apply);
    }

    fn hold(&self, held: Memory) -> Memory {
        let mut memory = self.memory.lock();
        self.scheduler.budgets.update(std::mem::replace(&mut *memory, held), held)
    }

    pub(crate) fn memory(&self) -> Memory {
        *self.memory.lock()
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.node.get().map_or(0, Hosted::log_bytes)
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.node.get().is_some_and(Hosted::is_asleep)
    }

    /// Whether nothing uses the member's log, snapshots and state machine any more.
    pub(crate) fn is_finished(&self) -> bool {
        self.node.get().is_none_or(Hosted::is_finished) && self.endpoint.jobs.is_idle()
    }
}

impl Owner for Replica {
    fn wake_for_pass(self: Arc<Self>) {
        self.wake(Work::Pass);
    }

    fn takes_snapshot(&self, descriptor: Option<&[u8]>) -> bool {
        (self.takes_snapshot)(descriptor)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.hold(Memory::default());
    }
}

/// Weak, because the replica owns the node, and the node its runtime.
struct NodeRuntime {
    replica: Weak<Replica>,
    mode: Mode,
    clock: Clock,
}

impl Runtime for NodeRuntime {
    fn now(&self) -> Instant {
        (self.clock)()
    }

    fn random(&self) -> u64 {
        self.mode.with_ids(random_id)
    }

    fn wake(&self, work: Work) {
        if let Some(replica) = self.replica.upgrade() {
            replica.wake(work);
        }
    }

    fn spawn(&self, kind: JobKind, job: Job) -> io::Result<()> {
        let is_queued = self.replica.upgrade().is_some_and(|it| it.endpoint.jobs.spawn(kind, job));
        if is_queued { Ok(()) } else { Err(io::Error::other("the host has stopped")) }
    }

    fn budget(&self, held: Memory) -> Memory {
        self.replica.upgrade().map_or(Memory::UNLIMITED, |replica| replica.hold(held))
    }

    fn liveness(&self, standing: &Standing<'_>) -> Option<Liveness> {
        Some(self.replica.upgrade()?.liveness(standing))
    }

    fn may_take_snapshot_for(&self, follower: u64) -> bool {
        self.replica.upgrade().is_some_and(|replica| replica.endpoint.take_snapshot_slot(follower))
    }

    fn min_join_index(&self) -> u64 {
        self.replica.upgrade().map_or(0, |replica| replica.endpoint.descriptor.since())
    }
}
