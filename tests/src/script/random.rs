//! Random schedules: a seed decides the order of the nodes' steps and faults.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::AddAssign;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use fastrand::Rng;
use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::membership::record::ConfChangeTransition;
use oarlock_raftnode::membership::{Change, ChangeEntry, Configuration};
use oarlock_raftnode::testing::witness::text;
use oarlock_raftnode::{Config, Levels, Role};
use oarlock_sim::harness::{Job, Write, new_member};

use super::shrink::shrink;
use super::twin::Twins;
use super::world::World;

/// How many of the last lines a failure shows.
const SHOWN_LINES: usize = 60;

/// Ids up to this one may become members.
const MAX_ID: u64 = 8;

/// The levels of the program versions that members run: the first release, a version that knows of levels, and two
/// whose state machine has further forms of its commands.
const VERSIONS: [Levels; 4] = [
    Levels::ZERO,
    Levels { library: 1, machine: 0 },
    Levels { library: 1, machine: 1 },
    Levels { library: 1, machine: 2 },
];

/// How long it may take to find out which steps of a failing schedule matter.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(20);

/// Counts of the events in a simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Simulated {
    /// A hash of the trace. The same seed gives the same hash.
    pub trace: u64,
    /// Entries committed.
    pub committed: u64,
    /// Times a node began to lead.
    pub elections: u64,
    /// Times a node lost power.
    pub crashes: u64,
    /// Snapshots that followers were restored from.
    pub restored: u64,
    /// Changes of the members that were done.
    pub changes: u64,
    /// Proposals that were applied where they were made.
    pub answered: u64,
    /// Reads that were served.
    pub reads: u64,
    /// Times a node lost power in the middle of installing a snapshot.
    pub torn_installs: u64,
    /// Times that a leader proposed higher levels.
    pub rises: u64,
    /// Times that a program did not start because its log was at a higher level than it reads.
    pub too_old: u64,
    /// Runs in which the remaining members could not elect a leader without the removed ones (O19).
    pub stranded: u64,
    /// Reads for followers that were made, or reported, after something else had happened.
    pub fetches: u64,
    /// Comparisons in which a leader had all its writes acknowledged, and the same commit index as its twin.
    pub equal: u64,
    /// Comparisons in which a leader had committed less than its twin, because its disk was behind.
    pub behind: u64,
}

/// Runs `steps` random steps from `seed`. Then all faults stop, and all members must reach the same state. With every
/// third seed each node is compared with a twin: raft-rs in a synchronous loop.
///
/// # Errors
/// The violation, the number of steps that reproduce it after shrinking, and the end of the trace.
pub fn simulate(seed: u64, steps: usize) -> Result<Simulated, String> {
    let all: Vec<u64> = (0..steps as u64).collect();
    run(seed, &all, usize::MAX).map_err(|(failed_at, first)| {
        let upto = all[..failed_at.min(steps)].to_vec();
        let few = shrink(upto, SHRINK_TIMEOUT, |steps| run(seed, steps, usize::MAX).is_err());
        // Once more, with all details of the end.
        let again = run(seed, &few, few.len().saturating_sub(8));
        let (_, detailed) = again.err().unwrap_or((failed_at, first));
        format!(
            "seed {seed} fails after {failed_at} steps; {} of them are enough: {detailed}\n\
             OARLOCK_SEED={seed} cargo test -p oarlock-tests --test scenarios random",
            few.len()
        )
    })
}

/// Runs a schedule. An error has the number of steps done. Each step has a seed of its own, so that leaving one out
/// does not change the others.
fn run(seed: u64, steps: &[u64], detail_from: usize) -> Result<Simulated, (usize, String)> {
    let mut simulation = Simulation::new(seed);
    let mut done = 0;
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        for step in steps {
            simulation.world.env.trace.detail = done >= detail_from;
            simulation.rng = Rng::with_seed(step_seed(seed, *step));
            simulation.step();
            done += 1;
            simulation.check()?;
        }
        simulation.converge()
    }));
    let error = match outcome {
        Ok(Ok(())) => {
            simulation.result.trace = simulation.hasher.finish();
            simulation.result.committed = simulation.world.cluster.witness.committed();
            simulation.result.equal = simulation.world.env.twins.equal;
            simulation.result.behind = simulation.world.env.twins.behind;
            return Ok(simulation.result);
        }
        Ok(Err(error)) => error,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("?");
            simulation.drain();
            done += 1;
            format!("panic: {text}")
        }
    };
    let recent = &simulation.recent;
    let shown = recent[recent.len().saturating_sub(SHOWN_LINES)..].join("\n  ");
    Err((done, format!("{error}\n  {shown}")))
}

impl AddAssign for Simulated {
    fn add_assign(&mut self, other: Self) {
        self.trace ^= other.trace;
        self.committed += other.committed;
        self.elections += other.elections;
        self.crashes += other.crashes;
        self.restored += other.restored;
        self.changes += other.changes;
        self.answered += other.answered;
        self.reads += other.reads;
        self.torn_installs += other.torn_installs;
        self.stranded += other.stranded;
        self.rises += other.rises;
        self.too_old += other.too_old;
        self.equal += other.equal;
        self.behind += other.behind;
        self.fetches += other.fetches;
    }
}

fn step_seed(seed: u64, step: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, step).hash(&mut hasher);
    hasher.finish()
}

pub(super) struct Simulation {
    pub(super) world: World,
    rng: Rng,
    hasher: DefaultHasher,
    pub(super) result: Simulated,
    recent: Vec<String>,
    next_word: u64,
    /// The highest id that was given to a member.
    highest_id: u64,
    /// A node postpones its work after one in so many deliveries. High values make progress, low ones make backlogs.
    postpone_one_in: u8,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut world = World::new(seed);
        let (election_ticks, pre_vote) = (rng.u32(5..=8), rng.u8(..4) > 0);
        let with_twins = seed.is_multiple_of(3);
        if with_twins {
            world.env.twins = Twins::new(election_ticks as usize, pre_vote);
        }
        world.config = Config::new()
            .election_ticks(election_ticks)
            .pre_vote(pre_vote)
            // With check-quorum a follower's ticks decide which votes it grants, and its twin gets no ticks.
            .check_quorum(rng.u8(..4) > 0 && !with_twins)
            .max_inflight_msgs(rng.usize(1..=8))
            .max_size_per_msg(1 << rng.u32(5..=12))
            .max_inflight_bytes(1 << rng.u32(12..=14))
            .max_apply_bytes(1 << rng.u32(5..=12))
            .max_uncommitted_bytes(1 << 12)
            .snapshot_catchup_entries(rng.u64(..4));
        world.env.slow_reads = rng.bool();
        let founders: Vec<u64> = (1..=rng.u64(1..=5)).collect();
        let (highest_id, postpone_one_in) = (founders.len() as u64, rng.u8(1..=3));
        // A separate generator, so that versions do not change the other choices of a seed.
        let mut versions = Rng::with_seed(step_seed(seed, u64::MAX));
        if versions.bool() {
            let mut version = || VERSIONS[versions.usize(..VERSIONS.len())];
            world.reads = (1..=MAX_ID).map(|id| (id, version())).collect();
        }
        let mut simulation = Self {
            world,
            rng,
            hasher: DefaultHasher::new(),
            result: Simulated::default(),
            recent: Vec::new(),
            next_word: 0,
            highest_id,
            postpone_one_in,
        };
        if let Err(error) = simulation.world.found(&founders) {
            simulation.world.cluster.witness.violation(error);
        }
        simulation
    }

    pub(super) fn note(&mut self, what: String) {
        self.world.env.trace.lines.push(format!("-- {what}"));
    }

    /// Takes the new lines of the trace, hashes them, and counts their events.
    pub(super) fn drain(&mut self) {
        for line in self.world.env.trace.lines.drain(..) {
            line.hash(&mut self.hasher);
            let counts: [(&str, &mut u64); 7] = [
                (": leader of term", &mut self.result.elections),
                (" restores snapshot ", &mut self.result.restored),
                (" done: members ", &mut self.result.changes),
                (" applied at ", &mut self.result.answered),
                (" served at ", &mut self.result.reads),
                (" raises the levels to ", &mut self.result.rises),
                (" does not start: the log is at level ", &mut self.result.too_old),
            ];
            for (pattern, count) in counts {
                *count += u64::from(line.contains(pattern));
            }
            self.recent.push(line);
        }
        if self.recent.len() > 4 * SHOWN_LINES {
            self.recent.drain(..2 * SHOWN_LINES);
        }
    }

    pub(super) fn check(&mut self) -> Result<(), String> {
        self.drain();
        let violations = self.world.cluster.witness.take_violations();
        if violations.is_empty() { Ok(()) } else { Err(violations.join("; ")) }
    }

    fn some_running(&mut self) -> Option<u64> {
        let running = self.world.cluster.running();
        self.rng.choice(running)
    }

    /// A running node, mostly the leader: its log and its snapshot are those that followers catch up from.
    fn leader_or_some(&mut self) -> Option<u64> {
        self.leader().filter(|_| self.rng.bool()).or_else(|| self.some_running())
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.world.cluster.nodes().filter(|node| node.leads());
        leaders.max_by_key(|node| node.core.vitals().term).map(|node| node.id)
    }

    /// Takes one random step. The width of each range is its probability, in thousandths.
    fn step(&mut self) {
        match self.rng.u32(..1000) {
            0..180 => {
                if let Some(id) = self.some_running() {
                    self.tick(id);
                }
            }
            180..520 => self.deliver(),
            520..640 => {
                if let Some(id) = self.some_running() {
                    let (count, reported) = (self.rng.usize(1..=4), self.rng.bool());
                    self.world.sync(id, count);
                    if reported {
                        self.world.report(id, false);
                    }
                }
            }
            640..710 => {
                if let Some(id) = self.some_running() {
                    let together = self.rng.bool();
                    self.world.report(id, together);
                }
                self.fetch();
            }
            710..800 => {
                if let Some(id) = self.some_running() {
                    let count = self.rng.usize(1..=6);
                    self.world.apply(id, count);
                }
            }
            800..870 => self.propose(),
            870..885 => {
                if let Some(id) = self.some_running() {
                    if self.rng.bool() {
                        self.world.read(id);
                    } else {
                        self.world.confirm_leadership(id);
                    }
                }
            }
            885..895 => self.lose(),
            895..902 => self.duplicate(),
            902..917 => {
                if let Some(id) = self.leader_or_some() {
                    self.note(format!("snapshot {id}"));
                    self.world.step(id, |node, cx| node.take_snapshot(cx));
                }
            }
            917..935 => self.compact(),
            935..955 => self.change(),
            955..962 => self.crash(),
            962..985 => self.start(),
            985..989 => self.cut(),
            989..993 => {
                self.note("heal".into());
                self.world.env.net.heal(None);
            }
            993..996 => {
                if let (Some(leader), Some(to)) = (self.leader(), self.some_running()) {
                    self.note(format!("transfer {leader} {to}"));
                    // Refused unless `to` votes.
                    let _ = self.world.transfer(leader, to);
                }
            }
            996..998 => {
                if let Some(id) = self.some_running() {
                    self.campaign(id);
                }
            }
            998 => {
                if let Some(id) = self.some_running() {
                    self.world.publish(id, &format!("m{id}"));
                }
            }
            _ => {
                // A twin's disk never stalls.
                if !self.world.env.twins.are_enabled()
                    && let Some(id) = self.some_running()
                {
                    let stalled = self.rng.bool();
                    self.world.act(id, |node| node.core.handle_disk_stall(stalled));
                }
            }
        }
    }

    /// Advances a random pending read of a log: makes it, or reports it if it was made.
    fn fetch(&mut self) {
        let pending = self
            .world
            .cluster
            .nodes()
            .map(|node| (node.id, node.fetches.len(), node.fetched.len()));
        let pending: Vec<_> = pending.filter(|(_, unmade, made)| unmade + made > 0).collect();
        let Some((id, unmade, made)) = self.rng.choice(pending) else { return };
        self.result.fetches += 1;
        let place = self.rng.usize(..unmade + made);
        self.world
            .step(id, |node, _| Ok(node.make_fetch(place) || node.report_fetch(place - unmade)?));
    }

    /// Ticks a node. Nodes with twins never time out, so they sometimes campaign instead.
    fn tick(&mut self, id: u64) {
        let leads =
            self.world.cluster.node(id).is_some_and(|node| node.core.vitals().role == Role::Leader);
        if self.world.env.twins.are_enabled() && !leads && self.rng.u8(..24) == 0 {
            return self.campaign(id);
        }
        self.world.tick(id);
    }

    pub(super) fn campaign(&mut self, id: u64) {
        self.note(format!("campaign {id}"));
        self.world.campaign(id);
    }

    fn deliver(&mut self) {
        let Some(link) = self.rng.choice(self.world.env.net.busy()) else { return };
        if self.rng.u8(..8) == 0 {
            let place = self.rng.usize(..self.world.env.net.len(link));
            self.world.env.net.overtake(link, place);
        }
        for _ in 0..self.rng.usize(1..=4) {
            self.world.deliver(link, None);
        }
        if self.installs(link.1) && self.rng.bool() {
            let synced = self.rng.usize(..=2);
            self.world.sync(link.1, synced);
            self.cut_power(link.1);
        } else if self.rng.u8(..self.postpone_one_in) > 0 {
            // The messages are written, applied and answered at once.
            self.world.work_on(link.1);
        }
    }

    fn lose(&mut self) {
        let Some(link) = self.rng.choice(self.world.env.net.busy()) else { return };
        self.world.env.net.lose_one(link, None);
        self.world.report_lost_snapshots();
        if self.rng.bool() {
            self.world.act(link.0, |node| node.unreachable(link.1));
        }
    }

    fn duplicate(&mut self) {
        let Some(link) = self.rng.choice(self.world.env.net.busy()) else { return };
        self.world.env.net.duplicate(link, None);
    }

    fn propose(&mut self) {
        let Some(id) = self.some_running() else { return };
        let words: Vec<String> = (0..self.rng.usize(1..=3))
            .map(|_| {
                self.next_word += 1;
                format!("w{}", self.next_word)
            })
            .collect();
        let vitals = self.world.cluster.node(id).map(|node| node.core.vitals());
        let term = vitals.filter(|_| self.rng.u8(..3) == 0).map(|vitals| vitals.term);
        self.world.propose(id, &words, term);
    }

    fn compact(&mut self) {
        let Some(id) = self.leader_or_some() else { return };
        // Either as the node thread does, or to any index, also one that the core must not go to.
        let last = self.world.cluster.node(id).map_or(0, |node| node.log.last());
        let index = self.rng.bool().then(|| self.rng.u64(..=last));
        self.note(format!("compact {id} {index:?}"));
        self.world.compact(id, index);
    }

    /// Cuts the power of one node, or of several at once.
    fn crash(&mut self) {
        let mut running = self.world.cluster.running();
        self.rng.shuffle(&mut running);
        let count = if self.rng.u8(..4) == 0 { self.rng.usize(1..=MAX_ID as usize) } else { 1 };
        running.into_iter().take(count).for_each(|id| self.cut_power(id));
    }

    fn cut_power(&mut self, id: u64) {
        let kept = self.rng.usize(..4);
        self.note(format!("crash {id} keep {kept}"));
        self.result.torn_installs += u64::from(self.installs(id));
        self.world.crash(id, kept);
        self.result.crashes += 1;
    }

    /// Whether a node is installing a snapshot, from its mark on.
    fn installs(&self, id: u64) -> bool {
        self.world.cluster.node(id).is_some_and(|node| {
            node.writes.iter().any(Write::installs)
                || node.jobs.iter().any(|job| matches!(job, Job::Restore(_)))
        })
    }

    /// Starts a node that is down, or a member that was added and has never run.
    fn start(&mut self) {
        let down = self.world.down();
        if let Some(id) = self.rng.choice(down) {
            self.choose_version(id);
            return self.restart(id);
        }
        let Some(via) = self.some_running() else { return };
        self.join_missing(via);
    }

    /// No disk is damaged here, so only a removal or an earlier version may keep a member from starting.
    pub(super) fn restart(&mut self, id: u64) {
        self.world.start(id, &Boot::Restart);
        let is_newest = self.world.reads.is_empty() || self.world.reads.get(&id) == VERSIONS.last();
        let cluster = &mut self.world.cluster;
        if is_newest && cluster.node(id).is_none() && !cluster.witness.was_removed(id) {
            cluster.witness.violation(format!("{id} does not start on its intact disk"));
        }
    }

    /// Members are upgraded, and taken back to an earlier version, while they are down.
    fn choose_version(&mut self, id: u64) {
        if !self.world.reads.is_empty() && self.rng.bool() {
            let newest = VERSIONS.len() - 1;
            let version = if self.rng.bool() { newest } else { self.rng.usize(..newest) };
            self.world.reads.insert(id, VERSIONS[version]);
        }
    }

    /// Gives every node the newest version.
    pub(super) fn upgrade_all(&mut self) {
        let newest = VERSIONS[VERSIONS.len() - 1];
        let older: Vec<u64> = self
            .world
            .reads
            .iter()
            .filter(|(_, reads)| **reads != newest)
            .map(|(id, _)| *id)
            .collect();
        for id in older {
            self.world.reads.insert(id, newest);
            if self.world.cluster.node(id).is_some() {
                self.note(format!("upgrade {id}"));
                self.world.crash(id, 0);
            }
        }
    }

    /// Starts a member that `via` knows and that has never run.
    pub(super) fn join_missing(&mut self, via: u64) -> bool {
        let Some(node) = self.world.cluster.node(via) else { return false };
        let members = node.core.cluster().members();
        let missing =
            members.map(|member| member.id).find(|id| !self.world.cluster.members.contains_key(id));
        let Some(id) = missing else { return false };
        self.note(format!("join {id} {via}"));
        if let Err(error) = self.world.join(id, via) {
            self.world.cluster.witness.violation(error);
        }
        true
    }

    fn cut(&mut self) {
        let ids: Vec<u64> = self.world.cluster.ids();
        let (Some(one), Some(other)) = (self.rng.choice(&ids), self.rng.choice(&ids)) else {
            return;
        };
        let links = if self.rng.bool() {
            vec![(*one, *other)]
        } else {
            ids.iter().flat_map(|id| [(*one, *id), (*id, *one)]).collect()
        };
        self.note(format!("cut {links:?}"));
        for link in links {
            self.world.env.net.cut(link);
        }
        self.world.report_lost_snapshots();
    }

    fn change(&mut self) {
        let Some(on) = self.some_running() else { return };
        let Some(node) = self.world.cluster.node(on) else { return };
        let configuration = node.core.configuration().clone();
        if configuration.is_joint() && !configuration.auto_leave() {
            self.note(format!("leave-joint {on}"));
            let leave = ChangeEntry::leave_joint();
            self.world.change(on, leave);
            return;
        }
        let mut changes: Vec<Change> = Vec::new();
        for _ in 0..self.rng.usize(1..=3) {
            let change = self.one_change(&configuration);
            changes.extend(
                change.filter(|change| changes.iter().all(|other| other.id() != change.id())),
            );
        }
        let change = match (changes.len(), self.rng.u8(..4)) {
            (0, _) => return,
            (1, 1..) => ChangeEntry::new(changes.remove(0)),
            (_, 0) => ChangeEntry::joint(changes, ConfChangeTransition::Explicit),
            (_, 1) => ChangeEntry::joint(changes, ConfChangeTransition::Implicit),
            _ => ChangeEntry::joint(changes, ConfChangeTransition::Auto),
        };
        self.note(format!("{on}: {}", text::change(&change)));
        self.world.change(on, change);
    }

    fn one_change(&mut self, configuration: &Configuration) -> Option<Change> {
        let voters: Vec<u64> = configuration.voters().iter().copied().collect();
        let learners: Vec<u64> = configuration.learners().iter().copied().collect();
        match self.rng.u8(..6) {
            0 | 1 if self.highest_id < MAX_ID => {
                self.highest_id += 1;
                Some(Change::AddLearner(new_member(self.highest_id)))
            }
            2 if self.highest_id < MAX_ID => {
                self.highest_id += 1;
                Some(Change::AddVoter(new_member(self.highest_id)))
            }
            3 | 4 if !learners.is_empty() => self.rng.choice(learners).map(Change::Promote),
            5 if voters.len() > 2 => self.rng.choice(voters).map(Change::Remove),
            _ => None,
        }
    }
}
