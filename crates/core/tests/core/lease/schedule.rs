//! Random schedules with calm phases, in which leases begin, and storms, in which the other members try to elect a new
//! leader while a lease is in force.
//!
//! These schedules find about half of the bugs that are planted in leases. The others need tests of their own:
//! * Ignoring the drift of clocks shows only if every tick is at its worst too, and for less than 50 ms.
//! * A lease of an earlier term shows only on a leader that has not learned of the commits of other leaders.
//! * A lease that outlives a conf change shows only after several changes within that lease that leave no majority in
//!   common. A lease during a pending or joint change is forbidden as a precaution, and alone causes no stale read.
//! * A promise that is cut short or not recorded shows only with one particular restart at one particular time.
//! * A voter that wrongly considers itself the only one exists only after a change whose commit index was lost.
//! * The cores do not see how the threads handle time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use oarlock_core::{Config, Role};
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry};

use crate::lease::clock::{Clock, DRIFT};
use crate::lease::storm::Storm;
use crate::support::member;
use crate::support::sim::{Packet, Sim};

const SEEDS: u64 = 50;
/// The length of a run, and of a step, in milliseconds.
const LENGTH: u64 = 22_000;
const STEP: u64 = 10;

type Sent = (u64, u64, Packet);

pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) rng: fastrand::Rng,
    pub(crate) sim: Sim,
    pub(crate) clocks: BTreeMap<u64, Clock>,
    /// Messages in flight, with their times of arrival.
    pub(crate) delayed: Vec<(u64, Sent)>,
    /// New messages from and to these members are lost. Those in flight still arrive.
    pub(crate) cut: Vec<u64>,
    pub(crate) now: u64,
    /// The longest usual delay of a message, in milliseconds.
    pub(crate) delay: u64,
    pub(crate) storm: Storm,
    /// Whether some members run without leases, and so promise nothing.
    mixed: bool,
    leased: u64,
    /// The terms that had a leader.
    terms: BTreeSet<u64>,
    next_member: u64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (count, pre_vote, mixed) = (rng.u64(2..=5), rng.bool(), rng.bool());
        let sim = Sim::new_with(count, seed, |config| config.lease_reads(DRIFT).pre_vote(pre_vote));
        let clocks = sim.cluster.nodes().map(|node| (node.id, Clock::new(&mut rng, 0))).collect();

        let mut run = Self {
            seed,
            rng,
            sim,
            clocks,
            delayed: Vec::new(),
            cut: Vec::new(),
            now: 0,
            delay: 30,
            storm: Storm::default(),
            mixed,
            leased: 0,
            terms: BTreeSet::new(),
            next_member: count,
        };

        if run.rng.u32(..6) == 0 {
            // The driver of these members does not record promises, so they must promise nothing.
            run.sim.writes_promises = false;
            run.sim.config = run.sim.config.clone().election_ticks(20);
        }
        for id in 1..=count {
            run.choose_config(id);
        }
        run
    }

    fn choose_config(&mut self, id: u64) {
        if self.mixed && self.rng.u32(..5) < 2 {
            self.sim.configs.insert(id, Config::new().seed(self.seed));
        }
        self.sim.crash(id, 0);
    }

    fn run(mut self) -> (u64, u64) {
        while self.now < LENGTH {
            for id in self.ids() {
                self.advance_clock(id);
            }
            let storms = self.now < self.storm.until;
            self.network(storms && self.storm.is_instant);
            if storms {
                self.force_elections();
            } else {
                self.random_operation();
                self.network_faults();
            }
            self.now += STEP;
        }
        (self.leased, self.terms.len() as u64)
    }

    /// The members that were not removed.
    pub(crate) fn ids(&self) -> Vec<u64> {
        let nodes = self.sim.cluster.nodes().filter(|node| !node.core.is_removed());
        nodes.map(|node| node.id).collect()
    }

    pub(crate) fn random_member(&mut self) -> u64 {
        let ids = self.ids();
        *self.rng.choice(&ids).expect("there are some")
    }

    /// The members that believe that they lead.
    pub(crate) fn leaders(&self) -> Vec<u64> {
        let leads = |id: &u64| self.sim.node(*id).core.vitals().role == Role::Leader;
        self.ids().into_iter().filter(leads).collect()
    }

    fn advance_clock(&mut self, id: u64) {
        let calm = self.now >= self.storm.until;
        let clock = self.clocks.get_mut(&id).expect("it has one");
        let ticks = clock.advance(&mut self.rng, STEP, calm);
        let micros = Duration::from_micros(clock.micros());
        self.sim.core(id).set_time(micros);
        for _ in 0..ticks {
            self.sim.tick(id);
        }
        self.sim.work(id);
        self.check_lease_reads(true);
    }

    /// Reads from every leader with a lease, and checks that the read includes every entry that any member has applied.
    /// With `starts_rounds`, leaders without a lease sometimes start a round of reads.
    fn check_lease_reads(&mut self, starts_rounds: bool) {
        let seen = self.sim.cluster.witness.applied();
        for id in self.leaders() {
            let (seed, now) = (self.seed, self.now);
            let core = self.sim.core(id);
            self.terms.insert(core.vitals().term);
            match core.lease_read() {
                Some(index) => {
                    self.leased += 1;
                    let stale = index < seen;
                    assert!(!stale, "seed {seed}: stale on node {id} at {now}: {index} < {seen}");
                }
                None if starts_rounds && self.rng.u32(..8) == 0 => core.handle_read(now),
                None => {}
            }
        }
    }

    pub(crate) fn deliver(&mut self, (from, to, packet): Sent) {
        self.sim.deliver(from, to, packet);
        self.check_lease_reads(false);
    }

    /// Takes the messages that were sent since the last call, without the lost ones.
    pub(crate) fn sent(&mut self) -> Vec<Sent> {
        let loss = if self.now < self.storm.until { self.storm.loss } else { 1 };
        let mut sent: Vec<Sent> = std::mem::take(&mut self.sim.net).into();
        sent.retain(|(from, to, packet)| {
            let is_snapshot = matches!(packet, Packet::Snapshot(..));
            let lost = self.cut.contains(from) || self.cut.contains(to);
            !lost && (is_snapshot || self.rng.u32(..100) >= loss)
        });
        sent
    }

    fn network(&mut self, is_instant: bool) {
        for _ in 0..if is_instant { 12 } else { 1 } {
            let mut arrives = Vec::new();
            for sent in self.sent() {
                // A few messages take so long that they arrive in a later term or lease.
                let most = if self.rng.u32(..50) == 0 { 3000 } else { self.delay };
                if is_instant && most == self.delay {
                    arrives.push(sent);
                } else {
                    self.delayed.push((self.now + self.rng.u64(..most), sent));
                }
            }

            let delayed = std::mem::take(&mut self.delayed);
            let (due, later): (Vec<_>, Vec<_>) =
                delayed.into_iter().partition(|(at, _)| *at <= self.now);
            self.delayed = later;
            arrives.extend(due.into_iter().map(|(_, sent)| sent));
            if self.rng.bool() {
                self.rng.shuffle(&mut arrives);
            }
            if arrives.is_empty() {
                return;
            }

            for sent in arrives {
                self.deliver(sent);
            }
            if is_instant {
                for id in self.ids() {
                    self.sim.work(id);
                    self.check_lease_reads(false);
                }
            }
        }
    }

    fn random_operation(&mut self) {
        let id = self.random_member();
        match self.rng.u32(..200) {
            0..10 => self.propose(id),
            10 => self.transfer(id),
            11 => self.change(id),
            12..18 => self.join(id),
            18 => self.restart(id),
            _ => {}
        }
    }

    pub(crate) fn propose(&mut self, id: u64) {
        self.sim.propose(id, &format!("{}", self.now));
    }

    /// Restarts a member: mostly with leases, sometimes without, sometimes with another timeout.
    pub(crate) fn restart(&mut self, id: u64) {
        let ticks = self.rng.u32(5..20);
        let config = match self.rng.u32(..8) {
            0 | 1 if self.mixed => Config::new().seed(self.seed),
            2 | 3 => Config::new().seed(self.seed).election_ticks(ticks.min(7)),
            4 => self.sim.config.clone().election_ticks(ticks.max(6)),
            _ => self.sim.config.clone(),
        };
        self.sim.configs.insert(id, config);
        self.sim.crash(id, 0);
        let micros = Duration::from_micros(self.clocks[&id].micros());
        self.sim.core(id).set_time(micros);
    }

    pub(crate) fn transfer(&mut self, id: u64) {
        let to = self.random_member();
        let _ = self.sim.core(id).handle_transfer(to); // refused unless it leads, and `to` votes
        self.sim.poll(id);
    }

    pub(crate) fn change(&mut self, id: u64) {
        let configuration = self.sim.node(id).core.configuration().clone();
        let voters: Vec<u64> = configuration.voters().iter().copied().collect();
        let change = match configuration.learners().first() {
            Some(learner) => ChangeEntry::new(Change::Promote(*learner)),
            None if voters.len() > 3 && self.rng.bool() => {
                ChangeEntry::new(Change::Remove(*self.rng.choice(&voters).expect("more than 3")))
            }
            None if voters.len() < 6 => {
                self.next_member += 1;
                let joiner = member(self.next_member);
                if voters.len() > 2 && self.rng.bool() {
                    let leaves = *self.rng.choice(&voters).expect("more than 2");
                    let steps = vec![Change::AddVoter(joiner), Change::Remove(leaves)];
                    ChangeEntry::joint(steps, ConfChangeTransition::Implicit)
                } else {
                    ChangeEntry::new(Change::AddLearner(joiner))
                }
            }
            None => return,
        };
        self.sim.change(id, change);
    }

    /// Starts a member that was added and does not run yet, if there is one.
    pub(crate) fn join(&mut self, via: u64) {
        let members = self.sim.node(via).core.configuration().ids();
        let joiner = members.into_iter().find(|id| !self.sim.cluster.members.contains_key(id));
        if let Some(joiner) = joiner
            && self.sim.node(via).core.cluster().member(joiner).is_some()
        {
            self.sim.join(joiner, via);
            let clock = Clock::new(&mut self.rng, self.now * 1000);
            self.clocks.insert(joiner, clock);
            self.choose_config(joiner);
        }
    }
}

/// The schedules have the largest allowed drift and miscount of ticks; lost, late and reordered messages; restarts with
/// and without leases; transfers; and conf changes.
#[test]
fn no_read_by_lease_is_ever_stale() {
    let usual = if std::env::var_os("OARLOCK_LONG").is_some() { SEEDS } else { SEEDS / 3 };
    let chosen = oarlock_sim::seeds::range(usual);
    let first = chosen.start;
    let seeds = chosen.end - chosen.start;
    let (mut leased, mut terms) = (0, 0);
    // A seed has about five elections. If the seeds fall short of that, a few more make up for it.
    for seed in first..first + seeds + seeds / 5 {
        if seed >= first + seeds && terms > 5 * seeds {
            break;
        }
        let run = Run::new(seed).run();
        (leased, terms) = (leased + run.0, terms + run.1);
    }
    assert!(leased > 50 * seeds, "{leased} reads tried it");
    assert!(terms > 5 * seeds, "{terms} elections");
}
