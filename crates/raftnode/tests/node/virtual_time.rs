//! Nodes that run on the test's thread, with a clock that only the test advances. A bound on this time holds on a
//! machine of any speed.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::hosted::{Hosted, Job, JobKind, Runtime, Work};
use oarlock_raftnode::requests::Question;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{
    Envelope, Handler, Identity, PeerError, PeerInfo, SnapshotDone, SnapshotEnvelope, Stats,
    Transport,
};
use oarlock_raftnode::{Config, NodeBuilder, NodeHandle, Pending};
use parking_lot::Mutex;

use crate::support::{Journal, founders, lines};

/// The runtime and the transport of one member. They only record what the node asks for.
struct Environment {
    clock: Arc<Mutex<Instant>>,
    started: Instant,
    random: Mutex<fastrand::Rng>,
    wakes: Mutex<Vec<Work>>,
    jobs: Mutex<Vec<Job>>,
    outbox: Mutex<Vec<Envelope>>,
}

impl Environment {
    fn take_wake(&self, work: Work) -> bool {
        self.wakes.lock().extract_if(.., |woken| *woken == work).count() > 0
    }
}

impl Runtime for Environment {
    fn now(&self) -> Instant {
        *self.clock.lock()
    }

    fn random(&self) -> u64 {
        self.random.lock().u64(..)
    }

    fn wake(&self, work: Work) {
        self.wakes.lock().push(work);
    }

    fn spawn(&self, _: JobKind, job: Job) -> io::Result<()> {
        self.jobs.lock().push(job);
        Ok(())
    }
}

impl Transport for Environment {
    fn send(&self, envelopes: Vec<Envelope>) {
        self.outbox.lock().extend(envelopes);
    }

    fn send_snapshot(&self, _: SnapshotEnvelope, _: Box<dyn Read + Send>, _: SnapshotDone) {
        panic!("this network carries no snapshots: use a `TestCluster`");
    }

    fn add_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn update_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn remove_peer(&self, _: u64) {}

    fn active_since(&self, _: u64) -> Option<Instant> {
        Some(self.started)
    }

    fn pause(&self) {}

    fn resume(&self) {}

    fn stop(&self) {}

    fn stats(&self) -> Stats {
        Stats::default()
    }
}

/// A node and its faults. Blocking methods of the handle would wait in vain: use [`answer`].
pub(crate) struct VirtualMember {
    pub(crate) node: NodeHandle<usize>,
    pub(crate) disk_hangs: Cell<bool>,
    pub(crate) apply_hangs: Cell<bool>,
    pub(crate) is_cut_off: Cell<bool>,
    /// The questions that the test has to answer.
    pub(crate) questions: mpsc::Receiver<Question>,
    hosted: Hosted,
    identity: Identity,
    handler: Arc<dyn Handler>,
    environment: Arc<Environment>,
    next_pass: Cell<Option<Instant>>,
}

impl VirtualMember {
    fn start(id: u64, config: Config, clock: &Arc<Mutex<Instant>>) -> Self {
        let environment = Arc::new(Environment {
            clock: Arc::clone(clock),
            started: *clock.lock(),
            random: Mutex::new(fastrand::Rng::with_seed(id)),
            wakes: Mutex::default(),
            jobs: Mutex::default(),
            outbox: Mutex::default(),
        });

        let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
        let first = Boot::New { id, cluster: founders(3) };
        let recovered = boot(&mut log, &snapshots, &first).expect("it boots");
        let identity = recovered.identity();

        let mut handler = None;
        let (asked, questions) = mpsc::channel();
        let (node, hosted) =
            NodeBuilder::new(config, recovered, Box::new(log), Arc::new(snapshots))
                .answer_questions(move |question| drop(asked.send(question)))
                .start_hosted(
                    Journal::default(),
                    Arc::<Environment>::clone(&environment),
                    |given| {
                        handler = Some(given);
                        Ok(Arc::clone(&environment))
                    },
                )
                .expect("it starts");

        Self {
            node,
            disk_hangs: Cell::new(false),
            apply_hangs: Cell::new(false),
            is_cut_off: Cell::new(false),
            questions,
            hosted,
            identity,
            handler: handler.expect("it is connected"),
            environment,
            next_pass: Cell::new(None),
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.node.vitals().role == Role::Leader
    }

    /// Makes one call that the node has asked for. Returns `false` if none is due.
    pub(crate) fn step(&self) -> bool {
        let environment = &self.environment;
        let is_due = self.next_pass.get().is_some_and(|due| due <= environment.now());
        if environment.take_wake(Work::Pass) || is_due {
            self.next_pass.set(self.hosted.pass());
        } else if !self.disk_hangs.get() && environment.take_wake(Work::Write) {
            self.hosted.write();
            self.hosted.sync();
        } else if !self.apply_hangs.get() && environment.take_wake(Work::Apply) {
            self.hosted.apply();
        } else {
            let Some(job) = environment.jobs.lock().pop() else { return false };
            job();
        }
        true
    }
}

/// Three members, with the ids 1 to 3. Their work and their messages take no time.
pub(crate) struct VirtualCluster {
    pub(crate) members: [VirtualMember; 3],
    /// If set, envelopes are collected here with their senders, and the test delivers them.
    pub(crate) intercepted: RefCell<Option<Vec<(u64, Envelope)>>>,
    clock: Arc<Mutex<Instant>>,
}

impl VirtualCluster {
    /// Bootstraps a cluster whose first member leads.
    pub(crate) fn new(config: &Config) -> Self {
        lines::install();
        let clock = Arc::new(Mutex::new(Instant::now()));
        let members = [1, 2, 3].map(|id| VirtualMember::start(id, config.clone(), &clock));
        let cluster = Self { members, intercepted: RefCell::default(), clock };
        cluster.shake_hands();
        cluster.run();
        cluster.members[0].node.campaign();
        cluster.advance(2 * config.election_timeout()); // the members publish their attributes meanwhile
        assert!(cluster.members[0].leads(), "the only candidate has lost");
        cluster
    }

    /// Lets each member admit the others, as for a new connection.
    pub(crate) fn shake_hands(&self) {
        for from in &self.members {
            for to in self.members.iter().filter(|to| to.identity.id != from.identity.id) {
                let hello = from.handler.hello(to.identity.id);
                to.handler
                    .admit(&PeerInfo::from_identity(&from.identity, hello))
                    .expect("a member");
            }
        }
    }

    pub(crate) fn deliver(&self, from: u64, Envelope { to, lane, head, payloads, .. }: Envelope) {
        let [sender, receiver] = [from, to].map(|id| &self.members[id as usize - 1]);
        if !sender.is_cut_off.get() && !receiver.is_cut_off.get() {
            receiver.handler.receive(from, lane, head, payloads).expect("intact");
        }
    }

    pub(crate) fn now(&self) -> Instant {
        *self.clock.lock()
    }

    /// Sets the clock, and runs no node.
    pub(crate) fn jump_to(&self, time: Instant) {
        *self.clock.lock() = time;
    }

    /// Does all work that needs no timer.
    pub(crate) fn run(&self) {
        for _ in 0..100_000 {
            let mut is_idle = true;
            for member in &self.members {
                is_idle &= !member.step();
                let sent = std::mem::take(&mut *member.environment.outbox.lock());
                is_idle &= sent.is_empty();
                for envelope in sent {
                    match &mut *self.intercepted.borrow_mut() {
                        Some(intercepted) => intercepted.push((member.identity.id, envelope)),
                        None => self.deliver(member.identity.id, envelope),
                    }
                }
            }
            if is_idle {
                return;
            }
        }
        panic!("the nodes stay busy while no time passes");
    }

    /// Lets `time` pass, and runs each node whenever it is due.
    pub(crate) fn advance(&self, time: Duration) {
        let end = self.now() + time;
        self.run();
        while self.now() < end {
            let passes = self.members.iter().filter_map(|member| member.next_pass.get());
            self.jump_to(passes.fold(end, Instant::min));
            self.run();
        }
    }
}

/// The result of a request that must have ended by now.
#[track_caller]
pub(crate) fn answer<T, E>(pending: Pending<T, E>) -> Result<T, E> {
    let Ok(result) = pending.wait_timeout(Duration::ZERO) else {
        panic!("the request still waits")
    };
    result
}
