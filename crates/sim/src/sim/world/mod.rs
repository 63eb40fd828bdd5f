//! The scheduler: all members, the time, and a queue of events, each of which goes to the file of its topic.

use std::collections::BTreeSet;

use oarlock_core::bootstrap::Boot;
use oarlock_core::util::random::Random;
use oarlock_core::{Config, StateMachine};

use self::clients::ClientPool;
use self::clocks::Clocks;
use self::connections::Connections;
use self::disks::Disks;
use self::event::{ProcessId, SimEvent};
use self::holds::Holds;
use self::network::Network;
use self::operator::Operator;
use self::queue::Queue;
use self::upgrade::Upgrades;
use crate::harness::{self, founders};
use crate::sim::case::{Case, Fault};
use crate::sim::member::features::Features;
use crate::sim::member::process::SimProcess;
use crate::sim::member::{Env, Node};
use crate::sim::report::Outcome;
use crate::sim::report::holds::HoldCounts;
use crate::sim::report::trace::Trace;
use crate::sim::workload::{Services, Setup, Subscribers};

mod changes;
mod clients;
mod clocks;
#[cfg(test)]
mod congestion;
mod connections;
mod disks;
mod event;
mod heal;
mod holds;
#[cfg(test)]
mod lanes;
mod late_copies;
mod leaders;
mod levels;
mod losses;
mod nemesis;
mod network;
mod operator;
mod queue;
#[cfg(test)]
mod readers;
#[cfg(test)]
mod regressions;
mod requests;
mod rescue;
mod run;
mod services;
mod start;
mod steps;
mod upgrade;

pub use run::HEALS_WITHIN;
pub(super) use run::run;

const CLUSTER: u64 = 0xc1;

struct World<'a, M: StateMachine> {
    setup: &'a Setup<M>,
    /// The case, with every choice of the seed filled in.
    case: Case,
    config: Config,
    cluster: harness::Cluster<SimProcess<M>>,
    env: Env,
    /// The node that a failing disk has just ended, until the outputs of its last step are handled.
    ended: Option<Node<M>>,
    /// The kinds of faults at work now.
    faults: BTreeSet<Fault>,
    /// The disturbances so far, by number.
    disturbances: Vec<(u64, Fault)>,
    /// The numbers of disturbances that did nothing, because their kind of fault is active all the time.
    idle: Vec<(u64, Fault)>,
    network: Network,
    connections: Connections,
    upgrades: Upgrades,
    disks: Disks,
    clocks: Clocks,
    clients: ClientPool<M>,
    subscribers: Option<Box<dyn Subscribers<M>>>,
    services: Option<Box<dyn Services<M>>>,
    operator: Operator,
    holds: Holds,
    /// Draws the delays of the apply loops.
    appliers: Random,
    /// How long reads of the log take.
    readers: Random,
    /// Draws the power cuts of all members, in a quarter of the runs with own data.
    blackouts: Option<Random>,
    queue: Queue<SimEvent>,
    /// The highest id that was given to a member.
    highest_id: u64,
    outcome: Outcome,
    /// Members that have written since the faults ended.
    wrote: BTreeSet<u64>,
}

fn draw_config(seed: u64, faults: &BTreeSet<Fault>) -> Config {
    let mut random = Random::new(seed).named("config");
    let mut config = Config::new()
        .seed(seed)
        .pre_vote(!random.one_in(4))
        .check_quorum(!random.one_in(4))
        .max_inflight_msgs(random.within(1..17) as usize)
        .max_size_per_msg(1 << random.within(7..14))
        .max_apply_bytes(1 << random.within(7..14))
        .snapshot_catchup_entries(random.below(8));
    if config.check_quorum && random.coin() {
        config = config.lease_reads(clocks::DRIFT);
    }

    let often = random.within(10..60);
    config.snapshot_count(if faults.contains(&Fault::Snapshots) { often } else { 2_000 })
}

impl<'a, M: StateMachine> World<'a, M> {
    /// The beginning of a run. The trace keeps its last `lines` lines.
    fn new(setup: &'a Setup<M>, case: Case, lines: usize) -> Self {
        let seed = Random::new(case.seed);
        let faults = case.faults.clone().unwrap_or_default();
        let config = draw_config(case.seed, &faults);

        let open = setup.open_data.as_ref();
        let machine_level =
            open.map_or_else(&setup.machine, |open| open(super::DataFile::new())).max_level();
        let upgrades = Upgrades::new(seed.named("upgrades"), machine_level);
        let has_crashes = faults.contains(&Fault::Crash);
        let features = Features::new(seed.named("features"), setup.has_all_features, has_crashes);

        let subscribers = setup.subscribers.as_ref().map(|make| make(case.seed));
        let services = setup.services.as_ref().map(|make| make(case.seed));
        let mut blackouts = seed.named("power");
        let has_blackouts = setup.open_data.is_some() && blackouts.one_in(4);

        Self {
            setup,
            config,
            cluster: harness::Cluster::default(),
            env: Env {
                trace: Trace::new(lines),
                features,
                holds: HoldCounts::default(),
                sent: Vec::new(),
            },
            ended: None,
            highest_id: case.members.unwrap_or(3),
            case,
            faults,
            disturbances: Vec::new(),
            idle: Vec::new(),
            network: Network::new(seed.named("network")),
            connections: Connections::new(seed.named("connections")),
            upgrades,
            disks: Disks::new(seed.named("disks")),
            clocks: Clocks::new(seed.named("clocks")),
            clients: ClientPool::new(seed.named("clients"), (setup.clients)()),
            subscribers,
            services,
            operator: Operator::new(seed.named("operator")),
            holds: Holds::new(seed.named("batches")),
            appliers: seed.named("appliers"),
            readers: seed.named("readers"),
            blackouts: has_blackouts.then_some(blackouts),
            queue: Queue::new(),
            outcome: Outcome::default(),
            wrote: BTreeSet::new(),
        }
    }

    /// The founders start, and everything else begins.
    fn bootstrap(&mut self) -> Result<(), String> {
        self.choose_undiallable(self.highest_id);
        let cluster = founders(CLUSTER, 1..=self.highest_id).map_err(|error| error.to_string())?;
        let cluster = cluster.bootstrapped_at(self.bootstrap_levels());
        self.cluster.bootstrap(&cluster);

        for id in 1..=self.highest_id {
            self.add_member(id, Boot::New { id, cluster: cluster.clone() });
            self.after(0, SimEvent::Start(id));
        }
        self.after(50, SimEvent::ClientCall);
        self.after(500, SimEvent::InjectFault(0));
        Ok(())
    }

    /// Schedules an event in `delay` milliseconds.
    fn after(&mut self, delay: u64, what: SimEvent) {
        self.queue.push(self.env.trace.now + delay, what);
    }

    /// Handles the next event and checks the invariants. Returns `false` if no event is due before `until`.
    fn step(&mut self, until: u64) -> Result<bool, String> {
        if self.queue.peek().is_none_or(|(time, _)| time >= until) {
            return Ok(false);
        }
        let Some((now, what)) = self.queue.pop() else { return Ok(false) };
        self.env.trace.now = now;
        self.outcome.events += 1;

        let concerned = what.concerns().and_then(|id| self.pid_of(id));
        if let Some(what) = self.clocks.hold(concerned, what) {
            self.dispatch(what);
        }

        let violations = self.cluster.witness.take_violations();
        if violations.is_empty() {
            return Ok(true);
        }
        Err(self.env.trace.states.explain(violations.join("; ")))
    }

    fn dispatch(&mut self, what: SimEvent) {
        match what {
            SimEvent::Tick(pid) => self.tick(pid),
            SimEvent::PacketArrives(packet, start) => self.arrive(*packet, start),
            SimEvent::HandshakeArrives(handshake) => self.receive_handshake(*handshake),
            SimEvent::HandshakeTimesOut(link, number) => self.end_handshake(link, number, None),
            SimEvent::Write(pid) => self.write_disk(pid),
            SimEvent::Sync(pid) => self.sync_disk(pid),
            SimEvent::Apply(pid) => self.apply(pid),
            SimEvent::Fetch(pid, fetch) => self.fetch(pid, fetch),
            SimEvent::Fetched(pid, fetch, found) => {
                self.act(pid, |node, _| Ok(node.core.handle_fetched(fetch, found)?));
            }
            SimEvent::RunTask(pid, task) => _ = self.act(pid, |node, cx| node.run_task(task, cx)),
            SimEvent::Start(id) => self.start(id),
            SimEvent::PowerCut(id) => self.cut_power_after_change(id),
            SimEvent::SnapshotSent((from, to), taken) => {
                self.outcome.snapshots += u64::from(taken);
                self.notify(from, |node| node.snapshot_sent(to, taken));
            }
            SimEvent::Unreachable((from, to)) => self.notify(from, |node| node.unreachable(to)),
            SimEvent::ClientCall => self.client_call(),
            SimEvent::CallerReturns(pid, returns) => self.write_repeatedly(pid, returns),
            SimEvent::HoldEnds(pid, until) => self.end_hold(pid, until),
            SimEvent::NoticeDue(pid, due) => self.end_wait_of_notice(pid, due),
            SimEvent::InterruptHold(pid) => self.interrupt_hold(pid),
            SimEvent::ReadArrives(pid, known, call) => self.begin_read(pid, known, call),
            SimEvent::LeadershipCheck(pid) => self.confirm_leadership(pid, None),
            SimEvent::ServiceTurn(pid) => self.run_service(pid),
            SimEvent::LeaderProposal(pid, term) => self.decide(pid, term),
            SimEvent::RepeatRead(pid, times) => self.read(pid, times),
            SimEvent::Resume(id) => self.resume(id),
            SimEvent::InjectFault(number) => self.inject_fault(number),
            SimEvent::HealLinks(links) => self.join_links(&links),
            SimEvent::FlapLinks(links, left) => self.flap(links, left),
            SimEvent::Upgrade(id) => self.upgrade(id),
            SimEvent::FreeSpace(id) => self.free_space(id),
            SimEvent::OperatorCheck => self.replace_damaged_members(),
            SimEvent::RetryWrites => self.retry_writes(),
        }
    }

    /// The running process of a member; `None` while the member is down.
    fn pid_of(&self, id: u64) -> Option<ProcessId> {
        let member = self.cluster.members.get(&id)?;
        member.node.is_some().then_some((id, member.host.starts))
    }

    fn running_pids(&self) -> Vec<ProcessId> {
        self.cluster.nodes().filter_map(|node| self.pid_of(node.id)).collect()
    }

    /// The running member, unless it is paused: then it answers no caller.
    fn responsive(&self, id: u64) -> Option<&Node<M>> {
        let is_paused = self.clocks.is_paused(self.pid_of(id)?);
        self.cluster.node(id).filter(|_| !is_paused)
    }

    /// The leader of the newest term that has one.
    fn leader_node(&self) -> Option<&Node<M>> {
        let leaders =
            self.cluster.nodes().filter(|node| node.leads() && self.responsive(node.id).is_some());
        leaders.max_by_key(|node| node.core.vitals().term)
    }

    fn leader(&self) -> Option<u64> {
        self.leader_node().map(|node| node.id)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::rc::Rc;

    use bytes::Bytes;
    use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView};
    use oarlock_logstore::SnapshotId;
    use oarlock_wal::testing::{Fault as DiskFault, Op};

    use super::*;
    use crate::harness::Task;
    use crate::sim::workload::history::Unchecked;

    #[derive(Clone, Default)]
    struct Count(u64);

    impl StateMachine for Count {
        type Output = ();

        fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
            self.0 += 1;
            Ok(())
        }

        fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
            Ok(Box::new(self.clone()))
        }

        fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
            self.0 = io::read_to_string(from)?.parse()?;
            Ok(())
        }

        fn applied_index(&self) -> u64 {
            0
        }
    }

    impl SnapshotView for Count {
        fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
            write!(to, "{}", self.0)
        }
    }

    /// A view that shared its storage with a state that has changed.
    struct Gone;

    impl SnapshotView for Gone {
        fn write_to(&mut self, _: &mut dyn io::Write) -> io::Result<()> {
            Err(io::Error::other("the viewed state is gone"))
        }
    }

    fn setup() -> Setup<Count> {
        let command: Rc<dyn Fn(u64) -> Bytes> = Rc::new(|n| n.to_string().into());
        Setup::new(Count::default, move || {
            Box::new(Unchecked { command: Rc::clone(&command), calls: 0 })
        })
    }

    fn advance(world: &mut World<'_, Count>, awaited: &str) {
        let goes_on = world.step(600_000).unwrap_or_else(|wrong| panic!("{wrong}"));
        assert!(goes_on, "the run has ended before {awaited}");
    }

    /// Runs until member 1 is about to write a snapshot. Returns its index, and that write with a view that fails.
    fn take_failing_write(world: &mut World<'_, Count>) -> (u64, SimEvent) {
        let is_write = |(_, what): (u64, &SimEvent)| {
            matches!(what, SimEvent::RunTask((1, _), Task::WriteFile(..)))
        };
        while !world.queue.peek().is_some_and(is_write) {
            advance(world, "a snapshot");
        }
        let Some((_, SimEvent::RunTask(pid, Task::WriteFile(head, _)))) = world.queue.pop() else {
            panic!("it was first in the queue");
        };
        (head.mark.index, SimEvent::RunTask(pid, Task::WriteFile(head, Some(Box::new(Gone)))))
    }

    #[test]
    fn a_view_may_fail_only_after_a_restore() {
        let setup = setup();
        let case = "--seed 1 --members 3 --faults partition,snapshots";
        let start = || {
            let mut world = World::new(&setup, case.parse().expect("a case"), 0);
            world.bootstrap().expect("the founders agree");
            world
        };
        let mut world = start();
        let (_, write) = take_failing_write(&mut world);
        world.dispatch(write);
        let wrong = world.step(600_000).expect_err("nothing has replaced the state");
        assert!(wrong.contains("a snapshot: the viewed state is gone"), "{wrong}");

        let mut world = start();
        let (index, write) = take_failing_write(&mut world);
        while world.cluster.node(1).is_some_and(|node| node.core.snapshot_index() <= index) {
            advance(&mut world, "a restore");
        }
        world.dispatch(write);
        assert!(take_failing_write(&mut world).0 > index, "the member takes snapshots again");
    }

    /// The leader's disk syncs, which commits an entry; the leader says so, and then its disk fails. The others know of
    /// a commit, and the witness has to know it, too.
    #[test]
    fn a_leader_whose_disk_fails_after_a_commit_is_seen_until_its_end() {
        let setup = setup();
        let case = "--seed 1 --members 3 --faults slow-disk".parse().expect("a case");
        let mut world = World::new(&setup, case, 0);
        world.bootstrap().expect("the founders agree");

        let mut last_commits = 0;
        while last_commits == 0 {
            let leader = world.leader();
            let next = world.queue.peek().map(|(_, what)| what);
            let syncs = matches!(next, Some(SimEvent::Sync((id, _))) if Some(*id) == leader);

            if let Some(member) =
                leader.filter(|_| syncs).and_then(|id| world.cluster.members.get_mut(&id))
            {
                member.host.disk_fails = true;
                member.host.disk.fail_nth(Op::Write, 1, DiskFault::Io);
            }

            let before = world.cluster.witness.committed();
            advance(&mut world, "a leader's disk failed after a commit");
            let has_ended = leader.is_some_and(|id| world.pid_of(id).is_none());
            last_commits += u32::from(has_ended && world.cluster.witness.committed() > before);
        }
    }
}
