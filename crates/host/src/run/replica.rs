//! A running member, and the queues in which its work waits.
//!
//! The queues are FIFO. Prioritising groups with a write in progress could improve cache locality, but is no faster
//! with many busy groups, and lets traffic from other hosts delay local callers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::DropGuard;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use oarlock_host_core::members::{GroupMember, due_removal};
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::NodeHandle;
use oarlock_raftnode::hosted::{
    Hosted, Job, JobKind, Liveness, LivenessInput, Memory, QuestionLink, Runtime, SharedBackoff,
    Work, random_id,
};
use oarlock_raftnode::storage::LogReader;
use parking_lot::{Mutex, MutexGuard};

use super::budget::Budgets;
use super::elections::{Candidacy, Decision, Elections};
use super::mode::Mode;
use super::turn::Turn;
use super::watchdog::RoundTimer;
use crate::peers::{Endpoint, Owner};
use crate::queue::{Clock, Queue};

const WORKS: [Work; 3] = [Work::Pass, Work::Write, Work::Apply];

/// Two limits per worker: the queue length up to which a tick wakes groups, and the wakeups allowed at any length.
const WAKES: (usize, usize) = (256, 16);

/// Per worker: how many dormant members may be electing at a time. The second number applies while more than `BEHIND`
/// groups per worker are queued.
const WARM_UP: (usize, usize) = (192, 8);
const BEHIND: usize = 32;

/// A duration that exceeds any host's uptime, but not the deadline of a quiesced node.
const NEVER: Duration = Duration::from_hours(438_000);

/// Decides whether a member accepts a snapshot with this descriptor.
pub(crate) type AdmitSnapshot = Box<dyn Fn(Option<&[u8]>) -> bool + Send + Sync>;

/// The replicas that are woken and not yet queued, for each kind of task.
type Woken = [Vec<Arc<Replica>>; 3];

thread_local! {
    static BATCH: RefCell<Option<Woken>> = const { RefCell::new(None) };
}

/// Runs `work`, which must not block, and queues the groups that it wakes only afterwards. If they were queued one by
/// one, each group would wake a thread, and get a sync or a bundle of its own.
pub(crate) fn batch_wakes(work: &mut dyn FnMut()) {
    let outer = BATCH.replace(Some(Woken::default()));

    // Queues the replicas even after a panic, because a replica that is woken and not queued would never run again.
    let _batch = DropGuard::new(outer, |outer| {
        let woken = BATCH.replace(outer).unwrap_or_default();
        for (work, replicas) in WORKS.into_iter().zip(woken) {
            enqueue_all(work, replicas);
        }
    });
    work();
}

fn enqueue_all(work: Work, replicas: Vec<Arc<Replica>>) {
    // A caller's waker may have woken the groups of another host.
    let mut replicas = replicas.into_iter().peekable();
    while let Some(first) = replicas.peek() {
        let scheduler = Arc::clone(&first.scheduler);
        let of_same_host = std::iter::from_fn(|| {
            replicas.next_if(|replica| Arc::ptr_eq(&replica.scheduler, &scheduler))
        });
        scheduler.queue(work).push_all(of_same_host);
    }
}

/// The FIFO run queues of the groups. A group that still has work after its turn is queued again.
pub(crate) struct Scheduler {
    pub(crate) mode: Mode,
    pub(crate) clock: Clock,
    /// A deadline at or after this time means that the node is quiesced, and needs no timer.
    never: Instant,
    pub(crate) budgets: Budgets,
    workers: usize,
    pub(crate) elections: Elections,
    pub(crate) rounds: RoundTimer,
    /// The groups that may need a step of a removal or a fork, or a restart after a full disk. So a visit need not scan
    /// all groups.
    pub(crate) unsettled: Mutex<BTreeSet<u64>>,
    /// The groups whose local member is the successor in a move, and must now remove its predecessor.
    pub(crate) successors: Mutex<BTreeSet<u64>>,
    queues: [Queue<Arc<Replica>>; 3],
    /// By deadline and group.
    timers: Mutex<BTreeMap<(Instant, u64), Weak<Replica>>>,
}

impl Scheduler {
    pub(crate) fn new(mode: Mode, clock: Clock, budgets: Budgets, workers: usize) -> Self {
        Self {
            mode,
            never: clock() + NEVER,
            clock,
            budgets,
            workers,
            elections: Elections::default(),
            rounds: RoundTimer::default(),
            unsettled: Mutex::default(),
            successors: Mutex::default(),
            queues: Default::default(),
            timers: Mutex::default(),
        }
    }

    pub(crate) const fn queue(&self, work: Work) -> &Queue<Arc<Replica>> {
        &self.queues[work as usize]
    }

    /// How many groups the host's timers and link changes may wake now. Under overload, ticks and similar passes are
    /// delayed, which leaves the threads to messages and callers. If they ran on time, they would cause so much work
    /// that no group made progress.
    pub(crate) fn spare_wakes(&self) -> usize {
        (WAKES.0 * self.workers).saturating_sub(self.waiting()).max(WAKES.1 * self.workers)
    }

    /// How many dormant members may be electing now, so that groups with callers do not wait for them (H26).
    pub(crate) fn warm_up_window(&self) -> usize {
        self.workers * if self.waiting() > BEHIND * self.workers { WARM_UP.1 } else { WARM_UP.0 }
    }

    fn waiting(&self) -> usize {
        self.queues.iter().map(Queue::len).sum()
    }

    /// Wakes up to `most` of the groups whose next pass is due, the longest overdue first.
    pub(crate) fn fire_timers(&self, now: Instant, most: usize) {
        batch_wakes(&mut || {
            let mut woken = 0;
            while woken < most
                && let Some((armed, replica)) = self.pop_timer(now)
            {
                if replica.upgrade().is_some_and(|replica| replica.fire(armed, now)) {
                    woken += 1;
                }
            }
        });
    }

    /// Removes the earliest timer if it is due. Returns its deadline and its replica.
    fn pop_timer(&self, now: Instant) -> Option<(Instant, Weak<Replica>)> {
        let mut timers = self.timers.lock();
        let timer = timers.first_entry().filter(|timer| timer.key().0 <= now)?;
        let ((armed, _), replica) = timer.remove_entry();
        Some((armed, replica))
    }

    pub(crate) fn close(&self) {
        for queue in &self.queues {
            queue.close();
        }
    }
}

/// A group's node on this host.
pub(crate) struct Replica {
    pub(crate) group: GroupMember,
    pub(crate) endpoint: Arc<Endpoint>,
    /// The commit index when the member started.
    first_commit: u64,
    pub(crate) log: Arc<dyn LogReader>,
    pub(super) scheduler: Arc<Scheduler>,
    admit_snapshot: AdmitSnapshot,
    candidacy: Mutex<Candidacy>,
    /// Set before any work is queued.
    pub(super) node: OnceLock<Hosted>,
    runtime: Arc<NodeRuntime>,
    timer: Mutex<Timer>,
}

#[derive(Default)]
struct Timer {
    /// `due` is the time of the next pass, and `armed` is the deadline in the scheduler's timers. `armed` may be
    /// earlier, because moving a timer when it fires is cheaper than moving it in each pass.
    due: Option<Instant>,
    armed: Option<Instant>,
    /// When the endpoint's periodic work is due.
    periodic_work: Option<Instant>,
}

impl Replica {
    pub(crate) fn new(
        group: GroupMember,
        first_commit: u64,
        log: Arc<dyn LogReader>,
        scheduler: Arc<Scheduler>,
        admit_snapshot: AdmitSnapshot,
        endpoint: impl FnOnce(Weak<dyn Owner>) -> Arc<Endpoint>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            let endpoint = endpoint(Weak::clone(this) as _);
            let runtime = Arc::new(NodeRuntime {
                replica: Weak::clone(this),
                endpoint: Arc::clone(&endpoint),
                scheduler: Arc::clone(&scheduler),
                turns: WORKS.map(|_| Turn::running()),
                memory: Mutex::default(),
            });

            Self {
                group,
                endpoint,
                first_commit,
                log,
                scheduler,
                admit_snapshot,
                candidacy: Mutex::default(),
                node: OnceLock::new(),
                runtime,
                timer: Mutex::default(),
            }
        })
    }

    pub(crate) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::clone(&self.runtime) as _
    }

    /// Queues the work that has arrived since the node was built. Without `runs_at_once`, the first pass waits for the
    /// next wake.
    pub(crate) fn start(self: &Arc<Self>, node: Hosted, runs_at_once: bool) {
        let _ = self.node.set(node); // set here only
        for work in WORKS {
            match work {
                Work::Pass if !runs_at_once => self.runtime.turns[work as usize].postpone(),
                _ => self.end(work),
            }
        }
    }

    /// Whether `node` has yet to apply the entries that were committed when it started. Until then, its member list may
    /// be outdated or empty.
    pub(crate) fn is_replaying<R: Send + 'static>(&self, node: &NodeHandle<R>) -> bool {
        node.vitals().applied < self.first_commit
    }

    /// Lets the member campaign as soon as it reaches a majority.
    pub(crate) fn campaign_first(self: &Arc<Self>) {
        self.candidacy.lock().make_eager();
        self.wake(Work::Pass);
    }

    fn liveness(self: &Arc<Self>, input: &LivenessInput<'_>) -> Liveness {
        let mut liveness = self.endpoint.support(input);
        let decision = self.candidacy.lock().advance(self, input, &liveness.silent);
        liveness.must_campaign = decision == Decision::Campaign;
        if due_removal(input.cluster, self.group.member).is_some() {
            self.scheduler.successors.lock().insert(self.group.id);
        }
        liveness
    }

    pub(super) fn wake(self: &Arc<Self>, work: Work) {
        if self.runtime.turns[work as usize].wake() {
            Arc::clone(self).enqueue(work);
        }
    }

    fn enqueue(self: Arc<Self>, work: Work) {
        let mut replica = Some(self);
        let _ = BATCH.try_with(|batch| {
            if let Some(woken) = batch.borrow_mut().as_mut() {
                woken[work as usize].extend(replica.take());
            }
        });
        if let Some(replica) = replica {
            Arc::clone(&replica.scheduler).queue(work).push(replica);
        }
    }

    /// Begins the work for which this replica was taken from its queue.
    fn begin(&self, work: Work) -> Option<&Hosted> {
        self.runtime.turns[work as usize].begin();
        self.node.get()
    }

    fn end(self: &Arc<Self>, work: Work) {
        if self.runtime.turns[work as usize].end() {
            Arc::clone(self).enqueue(work);
        }
    }

    pub(crate) fn pass(self: &Arc<Self>) {
        let _scope = self.endpoint.log_scope().enter();
        let due = self.begin(Work::Pass).and_then(Hosted::pass);
        match due {
            Some(due) => self.schedule(due),
            None => _ = self.runtime.budget(Memory::default()),
        }
        if due.is_none() || self.endpoint.removed_by().is_some() {
            self.scheduler.unsettled.lock().insert(self.group.id);
        }
        self.end(Work::Pass);
    }

    /// Runs the endpoint's periodic work if needed, and sets the timer. `due` is when the node needs its next pass.
    fn schedule(self: &Arc<Self>, due: Instant) {
        let mut timer = self.timer.lock();
        let is_overdue = timer.periodic_work.is_some_and(|at| at <= (self.scheduler.clock)());
        let has_changed = self.endpoint.take_change(&self.endpoint.periodic_work);
        if has_changed || is_overdue {
            timer.periodic_work = MutexGuard::unlocked(&mut timer, || {
                self.endpoint.maintain((self.scheduler.clock)())
            });
        }

        let due = [timer.periodic_work, self.candidacy.lock().due()]
            .into_iter()
            .flatten()
            .fold(due, Instant::min);
        timer.due = Some(due).filter(|due| *due < self.scheduler.never);
        // The timer of a quiesced node is removed, because it would otherwise stay for a long time.
        if timer.due.is_none() || timer.armed.is_none_or(|armed| due < armed) {
            self.arm(&mut timer);
        }
    }

    /// Gives the scheduler the time at which the next pass is due.
    fn arm(self: &Arc<Self>, timer: &mut Timer) {
        if timer.armed == timer.due {
            return;
        }

        let id = self.group.id;
        let mut timers = self.scheduler.timers.lock();
        if let Some(earlier) = timer.armed {
            timers.remove(&(earlier, id));
        }
        timer.armed = timer.due;
        if let Some(due) = timer.due {
            timers.insert((due, id), Arc::downgrade(self));
        }
    }

    /// Handles the expired deadline `armed`, which the scheduler has already removed. Returns whether a pass is due.
    fn fire(self: &Arc<Self>, armed: Instant, now: Instant) -> bool {
        let mut timer = self.timer.lock();
        timer.armed.take_if(|deadline| *deadline == armed);
        let is_due = timer.due.is_some_and(|due| due <= now);
        if is_due {
            drop(timer);
            self.wake(Work::Pass);
        } else {
            self.arm(&mut timer);
        }
        is_due
    }

    /// Appends to the log. Returns the byte count, and whether a sync is needed. [`sync`](Self::sync) must follow.
    pub(crate) fn write(&self) -> (u64, bool) {
        let _scope = self.endpoint.log_scope().enter();
        self.begin(Work::Write).map_or((0, false), |node| (node.write(), node.needs_sync()))
    }

    pub(crate) fn sync(self: &Arc<Self>) {
        let _scope = self.endpoint.log_scope().enter();
        if let Some(node) = self.node.get() {
            node.sync();
        }
        self.end(Work::Write);
    }

    pub(crate) fn apply(self: &Arc<Self>) {
        let _scope = self.endpoint.log_scope().enter();
        if let Some(node) = self.begin(Work::Apply) {
            node.apply();
        }
        self.end(Work::Apply);
    }

    pub(crate) fn memory(&self) -> Memory {
        *self.runtime.memory.lock()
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

    fn admit_snapshot(&self, descriptor: Option<&[u8]>) -> bool {
        (self.admit_snapshot)(descriptor)
    }

    fn is_gone(&self, member: u64) -> bool {
        self.node.get().is_some_and(|node| node.is_gone(member))
    }

    fn proof(&self) -> Proof {
        Self::proof(self)
    }

    fn catch_up(&self, proof: &Proof) -> bool {
        Self::catch_up(self, proof)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.runtime.budget(Memory::default());
    }
}

/// The runtime through which a node calls its replica in each pass.
struct NodeRuntime {
    /// Weak, because the replica owns the node, and the node its runtime.
    replica: Weak<Replica>,
    endpoint: Arc<Endpoint>,
    scheduler: Arc<Scheduler>,
    turns: [Turn; 3],
    /// The memory that is charged to this group.
    memory: Mutex<Memory>,
}

impl Runtime for NodeRuntime {
    fn now(&self) -> Instant {
        (self.scheduler.clock)()
    }

    fn random(&self) -> u64 {
        self.scheduler.mode.with_ids(random_id)
    }

    fn wake(&self, work: Work) {
        if self.turns[work as usize].wake()
            && let Some(replica) = self.replica.upgrade()
        {
            replica.enqueue(work);
        }
    }

    fn spawn(&self, kind: JobKind, job: Job) -> io::Result<()> {
        let is_queued =
            self.replica.upgrade().is_some_and(|replica| replica.endpoint.jobs.spawn(kind, job));
        if is_queued { Ok(()) } else { Err(io::Error::other("the host has stopped")) }
    }

    fn budget(&self, held: Memory) -> Memory {
        let mut memory = self.memory.lock();
        self.scheduler.budgets.update(std::mem::replace(&mut *memory, held), held)
    }

    fn forward_backoff(&self, leader: u64) -> Option<Arc<SharedBackoff>> {
        self.endpoint.forward_backoff(leader)
    }

    fn question_link(&self, peer: u64) -> Option<Arc<QuestionLink>> {
        self.endpoint.question_link(peer)
    }

    fn has_liveness_changed(&self) -> bool {
        self.endpoint.take_change(&self.endpoint.liveness)
    }

    fn liveness(&self, input: &LivenessInput<'_>) -> Option<Liveness> {
        Some(self.replica.upgrade()?.liveness(input))
    }

    fn append_allowance(&self, follower: u64) -> u64 {
        self.endpoint.append_allowance(follower) as u64
    }

    fn pending_appends(&self, paused: &[u64], reading: &[u64]) {
        self.endpoint.update_tickets(paused, reading);
    }

    fn may_take_snapshot_for(&self, follower: u64) -> bool {
        self.endpoint.take_snapshot_slot(follower)
    }

    fn min_join_index(&self) -> u64 {
        self.endpoint.descriptor.since()
    }
}
