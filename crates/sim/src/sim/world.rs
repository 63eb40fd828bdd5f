//! All members, the time, and what happens next: a queue of events, each given to the file of its topic.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::bootstrap::Boot;
use oarlock_core::util::random::Random;
use oarlock_core::{Config, Fetch, Role, StateMachine};
use oarlock_logstore::convert;
use oarlock_membership::{Change, Cluster};

use super::changes::entrant;
use super::clients::Callers;
use super::clocks::{self, Clocks};
use super::compaction::Task;
use super::connections::{Connections, Handshake};
use super::disks::Disks;
use super::faults::Fault;
use super::features::Features;
use super::fetches::Found;
use super::life::{Job, Packet};
use super::member::{Member, StepContext};
use super::network::{Link, Network};
use super::operator::Operator;
use super::queue::Queue;
use super::services::Services;
use super::subscribers::Subscribers;
use super::trace::Trace;
use super::upgrade::Upgrades;
use super::{Case, Outcome, Simulation, levels};
use crate::witness::{Seen, Witness};

const CLUSTER: u64 = 0xc1;

pub(super) enum SimEvent {
    Tick(Life),
    Arrives(Packet),
    /// A step of a handshake arrives.
    HandshakeArrives(Box<Handshake>),
    /// The handshake with this number times out.
    HandshakeTimesOut(Link, u64),
    Writes(Life),
    Syncs(Life, bool),
    Applies(Life),
    /// Another thread of a member does a step of a compaction.
    Compacts(Life, Task),
    Starts(u64),
    /// A member that has just answered a change of the members loses power.
    LosesPower(u64),
    /// The log is read for the core of a member, which hears of it later.
    Fetches(Life, Fetch),
    Fetched(Life, Fetch, Found),
    /// The sender of a snapshot learns whether the receiver has accepted it.
    Sent(Link, bool),
    Unreachable(Link),
    /// Clients ask for something.
    Asks,
    /// A read reaches a member. The numbers: the highest index applied anywhere when the client asked, and the call.
    Reads(Life, u64, u64),
    /// The service on a member asks whether the member leads.
    AsksWhetherItLeads(Life),
    /// A service of the user's own has its turn on a member.
    Works(Life),
    /// The service on a member that led this term decides something for it.
    Decides(Life, u64),
    /// A client asks the same member again, so many times.
    ReadsOn(Life, u64),
    /// A member that stood still goes on.
    Resumes(u64),
    /// The disturbance with this number.
    Disturbs(u64),
    Heals(Vec<Link>),
    /// Flapping links are cut or healed; with the number of changes that are left.
    Flaps(Vec<Link>, u64),
    /// An operator gives a member the newest program.
    Upgrades(u64),
    /// A member's disk has room again.
    HasRoom(u64),
    /// The operator looks after the members.
    Operates,
    /// After the faults: members that have not written yet try again.
    Tries,
}

/// A member's id, and the number of its start. A life lasts from a start to the end of that process.
pub(super) type Life = (u64, u64);

impl SimEvent {
    /// The running member that has to handle this event.
    const fn concerns(&self) -> Option<u64> {
        match self {
            Self::Arrives(packet) => Some(packet.to),
            Self::HandshakeArrives(handshake) => Some(handshake.to()),
            Self::Tick((id, _))
            | Self::Writes((id, _))
            | Self::Syncs((id, _), _)
            | Self::Applies((id, _))
            | Self::Compacts((id, _), _)
            | Self::Fetches((id, _), _)
            | Self::Fetched((id, _), ..)
            | Self::Reads((id, _), ..)
            | Self::AsksWhetherItLeads((id, _))
            | Self::Works((id, _))
            | Self::Decides((id, _), _)
            | Self::Sent((id, _), _)
            | Self::Unreachable((id, _)) => Some(*id),
            Self::Starts(_)
            | Self::LosesPower(_)
            | Self::Asks
            | Self::ReadsOn(..)
            | Self::Resumes(_)
            | Self::Disturbs(_)
            | Self::HandshakeTimesOut(..)
            | Self::Heals(_)
            | Self::Flaps(..)
            | Self::Upgrades(_)
            | Self::HasRoom(_)
            | Self::Operates
            | Self::Tries => None,
        }
    }

    /// The source of an event: another member's id, `u64::MAX` for a client, or 0 for the member's own threads.
    pub(super) const fn sender(&self) -> u64 {
        match self {
            Self::Arrives(packet) => packet.from,
            Self::Reads(..) => u64::MAX,
            _ => 0,
        }
    }
}

pub(super) struct World<'a, M: StateMachine> {
    pub(super) simulation: &'a Simulation<M>,
    /// The case, with every choice of the seed filled in.
    pub(super) case: Case,
    pub(super) config: Config,
    pub(super) members: BTreeMap<u64, Member<M>>,
    pub(super) witness: Witness,
    pub(super) trace: Trace,
    /// The kinds of faults at work now.
    pub(super) faults: BTreeSet<Fault>,
    /// The disturbances so far, by number.
    pub(super) disturbances: Vec<(u64, Fault)>,
    /// The numbers of disturbances that did nothing, because their kind of fault is active all the time.
    pub(super) idle: Vec<(u64, Fault)>,
    pub(super) network: Network,
    pub(super) connections: Connections,
    pub(super) upgrades: Upgrades,
    pub(super) disks: Disks,
    pub(super) clocks: Clocks,
    pub(super) clients: Callers<M>,
    pub(super) subscribers: Option<Box<dyn Subscribers<M>>>,
    pub(super) services: Option<Box<dyn Services<M>>>,
    pub(super) operator: Operator,
    pub(super) features: Features,
    /// Draws the delays of the apply loops.
    appliers: Random,
    /// How long reads of the log take.
    pub(super) readers: Random,
    queue: Queue<SimEvent>,
    /// The highest id that was given to a member.
    pub(super) used: u64,
    pub(super) outcome: Outcome,
    /// Members that have written since the faults ended.
    pub(super) wrote: BTreeSet<u64>,
}

impl<'a, M: StateMachine> World<'a, M> {
    /// The beginning of a run. The trace keeps its last `lines` lines.
    pub(super) fn new(simulation: &'a Simulation<M>, case: Case, lines: usize) -> Self {
        let seed = Random::new(case.seed);
        let mut random = seed.named("config");
        let config = Config::new()
            .seed(case.seed)
            .pre_vote(!random.one_in(4))
            .check_quorum(!random.one_in(4))
            .max_inflight_msgs(random.within(1..17) as usize)
            .max_size_per_msg(1 << random.within(7..14))
            .max_apply_bytes(1 << random.within(7..14))
            .snapshot_catchup_entries(random.below(8));
        let has_leases = config.check_quorum && random.coin();
        let config = if has_leases { config.lease_reads(clocks::DRIFT) } else { config };
        let founders = case.members.unwrap_or(3);
        let faults = case.faults.clone().unwrap_or_default();
        let often = random.within(10..60);
        let snapshot_every = if faults.contains(&Fault::Snapshots) { often } else { 2_000 };
        let machine_level = (simulation.machine)().max_level();
        let are_mixed = faults.contains(&Fault::Levels);
        let mut upgrades = Upgrades::new(seed.named("upgrades"), machine_level, are_mixed);
        let has_crashes = faults.contains(&Fault::Crash);
        let features =
            Features::new(seed.named("features"), simulation.has_all_features, has_crashes);
        if features.are_on {
            upgrades.name_all_levels();
        }
        let subscribers = simulation.make_subscribers(case.seed);
        let services = simulation.services.as_ref().map(|make| make(case.seed));
        Self {
            simulation,
            config: config.snapshot_count(snapshot_every),
            features,
            members: BTreeMap::new(),
            witness: Witness::default(),
            trace: Trace::new(lines),
            case,
            faults,
            disturbances: Vec::new(),
            idle: Vec::new(),
            network: Network::new(seed.named("network")),
            connections: Connections::new(seed.named("connections")),
            upgrades,
            disks: Disks::new(seed.named("disks")),
            clocks: Clocks::new(seed.named("clocks")),
            clients: Callers::new(seed.named("clients"), (simulation.clients)()),
            subscribers,
            services,
            operator: Operator::new(seed.named("operator")),
            appliers: seed.named("appliers"),
            readers: seed.named("readers"),
            queue: Queue::new(),
            used: founders,
            outcome: Outcome::default(),
            wrote: BTreeSet::new(),
        }
    }

    /// The founders start, and everything else begins.
    pub(super) fn found(&mut self) -> Result<(), String> {
        let founders = self.used;
        self.hide_one(founders);
        let mut cluster = Cluster::new(CLUSTER);
        for id in 1..=founders {
            cluster.apply(&Change::AddVoter(entrant(id))).map_err(|error| error.to_string())?;
        }
        let levels = self.founding_levels();
        let cluster = cluster.founded_at(levels);
        let mut entries: Vec<_> =
            cluster.founding_entries().iter().map(convert::planned_entry).collect();
        entries.extend(levels::founding_entry(levels, founders + 1));
        self.witness.found(Cluster::new(cluster.id()), entries);
        for id in 1..=founders {
            let how = Boot::New { id, cluster: cluster.clone() };
            self.members.insert(id, Member::new(id, how));
            self.install_first(id);
            self.after(0, SimEvent::Starts(id));
        }
        self.after(50, SimEvent::Asks);
        self.after(500, SimEvent::Disturbs(0));
        Ok(())
    }

    /// Schedules an event in `delay` milliseconds.
    pub(super) fn after(&mut self, delay: u64, what: SimEvent) {
        self.queue.push(self.trace.now + delay, what);
    }

    /// Handles the next event and checks the invariants. Returns `false` if no event is due before `until`.
    pub(super) fn step(&mut self, until: u64) -> Result<bool, String> {
        if self.queue.peek().is_none_or(|(time, _)| time >= until) {
            return Ok(false);
        }
        let Some((now, what)) = self.queue.pop() else { return Ok(false) };
        self.trace.now = now;
        self.outcome.events += 1;
        let concerned = what.concerns().and_then(|id| self.life_of(id));
        if let Some(what) = self.clocks.hold(concerned, what) {
            self.happen(what);
        }
        let violations = self.witness.take_violations();
        if violations.is_empty() {
            return Ok(true);
        }
        Err(self.trace.states.explain(violations.join("; ")))
    }

    fn happen(&mut self, what: SimEvent) {
        match what {
            SimEvent::Tick(life) => self.tick(life),
            SimEvent::Arrives(packet) => self.arrive(packet),
            SimEvent::HandshakeArrives(handshake) => self.receive_handshake(*handshake),
            SimEvent::HandshakeTimesOut(link, number) => self.end_handshake(link, number, None),
            SimEvent::Writes(life) => self.write_disk(life),
            SimEvent::Syncs(life, must_sync) => self.sync_disk(life, must_sync),
            SimEvent::Applies(life) => self.apply(life),
            SimEvent::Fetches(life, fetch) => self.fetch(life, fetch),
            SimEvent::Fetched(life, fetch, found) => self.end_fetch(life, fetch, found),
            SimEvent::Compacts(life, task) => self.do_task(life, task),
            SimEvent::Starts(id) => self.start(id),
            SimEvent::LosesPower(id) => self.cut_power_after_change(id),
            SimEvent::Sent((from, to), taken) => {
                self.outcome.snapshots += u64::from(taken);
                self.notify(from, |life| {
                    life.recipients.sending_ended(to, taken);
                    life.core.handle_snapshot_sent(to, taken);
                });
            }
            SimEvent::Unreachable((from, to)) => {
                self.notify(from, |life| {
                    life.recipients.forget(to);
                    life.core.handle_unreachable(to);
                });
            }
            SimEvent::Asks => self.ask(),
            SimEvent::Reads(life, known, call) => self.begin_read(life, known, call),
            SimEvent::AsksWhetherItLeads(life) => self.confirm_leadership(life, None),
            SimEvent::Works(life) => self.work(life),
            SimEvent::Decides(life, term) => self.decide(life, term),
            SimEvent::ReadsOn(life, times) => self.read(life, times),
            SimEvent::Resumes(id) => self.resume(id),
            SimEvent::Disturbs(number) => self.disturb(number),
            SimEvent::Heals(links) => self.join_links(&links),
            SimEvent::Flaps(links, left) => self.flap(links, left),
            SimEvent::Upgrades(id) => self.upgrade(id),
            SimEvent::HasRoom(id) => self.make_room(id),
            SimEvent::Operates => self.replace_damaged_members(),
            SimEvent::Tries => self.try_to_write(),
        }
    }

    /// The ids of all members that ever ran.
    pub(super) fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    /// The present life of a member; `None` while the member is down.
    pub(super) fn life_of(&self, id: u64) -> Option<Life> {
        self.members.get(&id).filter(|member| member.life.is_some()).map(|m| (id, m.lives))
    }

    pub(super) fn core(&mut self, id: u64, act: impl FnOnce(&mut oarlock_core::Core)) {
        self.notify(id, |life| act(&mut life.core));
    }

    /// Tells a member something, if it runs, and lets it do what follows.
    fn notify(&mut self, id: u64, act: impl FnOnce(&mut super::life::Life<M>)) {
        if let Some(life) = self.life_of(id) {
            self.act(life, |member, context| {
                if let Some(life) = &mut member.life {
                    act(life);
                }
                member.pump(context);
            });
        }
    }

    /// Lets a member take a step, unless that life is over or paused, and handles the step's outputs.
    pub(super) fn act<T>(
        &mut self,
        (id, life): Life,
        act: impl FnOnce(&mut Member<M>, &mut StepContext<'_>) -> T,
    ) -> Option<T> {
        let member = self.members.get_mut(&id)?;
        if member.lives != life || self.clocks.is_paused((id, life)) {
            return None;
        }
        let shown = self.clocks.shows(id, self.trace.now);
        member.life.as_mut()?.core.set_time(shown);
        clocks::show(shown);
        let mut sent = Vec::new();
        let Self { witness, trace, features, .. } = self;
        let done = act(member, &mut StepContext { witness, trace, features, sent: &mut sent });
        self.handle_outputs(id, sent);
        Some(done)
    }

    /// Handles the outputs of a member's step: messages, answers, its next write. If the life has ended in this step,
    /// its messages and answers from before the end still count.
    pub(super) fn handle_outputs(&mut self, id: u64, mut sent: Vec<Packet>) {
        // raft-rs sends to its peers in the order of a hash map, which a new compiler may change.
        sent.sort_by_key(|packet| packet.to);
        sent.into_iter().for_each(|packet| self.send(packet));
        let Some(member) = self.members.get_mut(&id) else { return };
        let key = (id, member.lives);
        let has_ended = member.life.is_none();
        if let Some(life) = member.life.as_mut().or(member.ended.as_mut()) {
            let writes = !has_ended && !life.writes.is_empty() && !life.disk_busy;
            let applies = !has_ended && !life.jobs.is_empty() && !life.applying;
            life.disk_busy |= writes;
            life.applying |= applies;
            let reads = std::mem::take(&mut life.reads_served);
            let answers = std::mem::take(&mut life.answers);
            let confirmed = std::mem::take(&mut life.confirmed);
            let fetches = std::mem::take(&mut life.fetches);
            let tasks = std::mem::take(&mut life.compaction.tasks);
            let extra_time = self.features.extra_time(life.jobs.front().filter(|_| applies));
            tasks.into_iter().for_each(|task| self.begin_task(key, task));
            if writes {
                self.begin_write(key);
            }
            if applies {
                let delay = self.appliers.below(2) + extra_time;
                self.after(delay, SimEvent::Applies(key));
            }
            fetches.into_iter().for_each(|fetch| self.begin_fetch(key, fetch));
            for call in reads {
                self.answer_read(id, call);
            }
            for (service, term) in confirmed {
                match (service, term) {
                    (Some(number), term) => self.tell_who_leads(key, number, term),
                    (None, Some(term)) => self.begin_decision(key, term),
                    (None, None) => {}
                }
            }
            for (asked, reply) in answers {
                self.answered(key, asked, reply);
            }
            self.observe(id);
        }
        let Some(member) = self.members.get_mut(&id).filter(|_| has_ended) else { return };
        member.ended = None;
        if !member.gone {
            self.outcome.ended += 1;
            self.restart(id);
        }
    }

    fn observe(&mut self, id: u64) {
        self.check_log(id);
        let members = &self.members;
        let Some(member) = members.get(&id) else { return };
        let Some(life) = member.life.as_ref().or(member.ended.as_ref()) else { return };
        if member.is_in_quarantine() && member.loss.is_none() {
            let what = format!("{id} goes into quarantine, and its disk has lost nothing (M1)");
            return self.witness.violation(what);
        }
        if !member.is_whole {
            return; // it takes no part
        }
        let looked_at = self.witness.observe(&Seen {
            id,
            core: &life.core,
            log: &life.log,
            commit: life.commit,
            led: life.led,
            disk: &|id| members.get(&id).map(|member| &member.durable),
            wiped: &|id| members.get(&id).is_some_and(|member| member.loss.is_some()),
        });
        let vitals = life.core.vitals();
        let leads = vitals.role == Role::Leader;
        self.outcome.elections += u64::from(leads && !life.led);
        let now = self.trace.now;
        self.trace.mix([now, id, vitals.term, vitals.commit, vitals.applied, leads.into()]);
        if let Some(life) = self.members.get_mut(&id).and_then(|member| member.life.as_mut()) {
            (life.commit, life.led) = (looked_at, leads);
        }
    }

    /// A member applies what comes next, and takes a snapshot if it is time for one.
    fn apply(&mut self, life: Life) {
        let every = self.config.snapshot_count;
        self.act(life, |member, context| {
            member.apply(context);
            let Some(life) = &mut member.life else { return };
            life.applying = false;
            let applied = life.replica.applied.0;
            let is_due = applied.is_multiple_of(every) && applied > life.replica.snapshot;
            if is_due && !context.features.are_on {
                life.jobs.push_front(Job::Snapshot);
            }
        });
        self.show_subscribers(life);
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView};
    use oarlock_logstore::SnapshotId;
    use oarlock_wal::testing::{Fault as DiskFault, Op};

    use super::*;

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
    }

    impl SnapshotView for Count {
        fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
            write!(to, "{}", self.0)
        }
    }

    /// The leader's disk syncs, which commits an entry; the leader says so, and then its disk fails. The others know of
    /// a commit, and the witness has to know it, too.
    #[test]
    fn a_leader_whose_disk_fails_after_a_commit_is_seen_until_its_end() {
        let simulation = Simulation::new(1, Count::default, |n| n.to_string().into());
        let case = "--seed 1 --members 3 --faults slow-disk".parse().expect("a case");
        let mut world = World::new(&simulation, case, 0);
        world.found().expect("the founders agree");
        let mut last_commits = 0;
        while last_commits == 0 {
            let leader = world.leader();
            let next = world.queue.peek().map(|(_, what)| what);
            let syncs = matches!(next, Some(SimEvent::Syncs((id, _), _)) if Some(*id) == leader);
            if let Some(member) = leader.filter(|_| syncs).and_then(|id| world.members.get_mut(&id))
            {
                member.disk_fails = true;
                member.disk.fail_nth(Op::Write, 1, DiskFault::Io);
            }
            let before = world.witness.committed();
            let goes_on = world.step(600_000).unwrap_or_else(|wrong| panic!("{wrong}"));
            assert!(goes_on, "no leader's disk failed after a commit");
            let has_ended = leader.is_some_and(|id| world.life_of(id).is_none());
            last_commits += u32::from(has_ended && world.witness.committed() > before);
        }
    }
}
