//! Random schedules of three cores: late, duplicated and lost messages, crashes, slow disks and slow readers.
//!
//! Every proposal gets a true result, none takes effect twice, and every read sees all entries that were applied before
//! it (O22, O24, O29). The witness checks the invariants of Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use oarlock_core::{Config, ProposeError};
use oarlock_membership::ProposalId;
use oarlock_wire::Payload;

use crate::support::sim::{Packet, Sim};

const STEPS: u32 = 5000;
const SEEDS: u64 = 12;

struct Schedule {
    sim: Sim,
    rng: fastrand::Rng,
    lines: u64,
    /// The unresolved proposals of the present incarnations, with the member that made each.
    open: BTreeMap<ProposalId, u64>,
    /// The proposals that were refused for certain.
    failed: BTreeSet<ProposalId>,
    /// The proposals that count in only one term, with that term.
    bound: BTreeMap<ProposalId, u64>,
    /// The unanswered reads by token: the member, and the highest index that any member had applied at the time.
    reads: BTreeMap<u64, (u64, u64)>,
    tokens: u64,
}

impl Schedule {
    fn new(seed: u64, cache: u64, configure: impl FnOnce(Config) -> Config) -> Self {
        let mut sim = Sim::with_cache(3, seed, cache, configure);
        sim.slow_reads = true;
        let (open, failed, reads) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        let (rng, bound) = (fastrand::Rng::with_seed(seed), BTreeMap::new());
        Self { sim, rng, lines: 0, open, failed, bound, reads, tokens: 0 }
    }

    fn step(&mut self) {
        let id = self.rng.u64(1..=3);
        let other = self.rng.u64(1..=3);
        match self.rng.u32(..100) {
            0..8 => self.propose(id),
            8..35 => self.deliver(),
            35..50 => drop(self.sim.write(id)),
            50..62 => drop(self.sim.sync(id)),
            62..76 => drop(self.sim.apply_batch(id, 2 * other)),
            76..83 => self.sim.tick(id),
            83..85 => drop(self.sim.read(id, 0)),
            85..87 => drop(self.sim.report(id, 0)),
            87..90 => self.read(id),
            90 => self.crash(id),
            91 => self.sim.snapshot(id),
            92 => drop(self.sim.core(id).handle_transfer(other)),
            93 if self.sim.cut.is_empty() => self.sim.cut = vec![id],
            93 => self.sim.cut.clear(),
            94 if id != other => self.sim.core(id).handle_unreachable(other),
            95 => self.sim.core(id).handle_campaign(),
            96 => self.cancel(),
            _ => {}
        }
        self.sim.poll(id);
        self.check_results();
    }

    fn propose(&mut self, id: u64) {
        self.lines += 1;
        let line = self.lines.to_string();
        let term = self.sim.core(id).vitals().term;
        let proposal = if self.rng.bool() {
            self.sim.propose(id, &line)
        } else {
            let proposal = self.sim.propose_in_term(id, term, &line);
            self.bound.insert(proposal, term);
            proposal
        };
        self.open.insert(proposal, id);
    }

    /// Delivers a packet: mostly the oldest, sometimes a random one. A few are lost or duplicated.
    fn deliver(&mut self) {
        let Some(newest) = self.sim.net.len().checked_sub(1) else { return };
        let at = if self.rng.u32(..4) == 0 { self.rng.usize(..=newest) } else { 0 };
        let Some((from, to, packet)) = self.sim.net.remove(at) else { return };
        let is_snapshot = matches!(packet, Packet::Snapshot(..));
        match self.rng.u32(..40) {
            0 => return,
            1 if !is_snapshot => self.sim.net.push_back((from, to, packet.clone())),
            _ => {}
        }
        self.sim.deliver(from, to, packet);
    }

    fn read(&mut self, id: u64) {
        self.tokens += 1;
        let applied = self.sim.cluster.witness.applied();
        self.reads.insert(self.tokens, (id, applied));
        self.sim.core(id).handle_read(self.tokens);
    }

    /// Crashes a member. Its callers no longer wait for their proposals and reads.
    fn crash(&mut self, id: u64) {
        let kept = self.rng.usize(..4);
        self.sim.crash(id, kept);
        self.open.retain(|_, at| *at != id);
        self.reads.retain(|_, (at, _)| *at != id);
    }

    /// Withdraws a proposal, as when its deadline passes.
    fn cancel(&mut self) {
        let Some((proposal, id)) = self.open.pop_first() else { return };
        self.failed.extend(self.sim.core(id).cancel(&[proposal]));
    }

    fn check_results(&mut self) {
        for id in &self.sim.cluster.running() {
            let node = &mut self.sim.node_mut(*id).process;
            for (proposal, error) in node.refused.drain(..) {
                assert_eq!(
                    self.open.remove(&proposal),
                    Some(*id),
                    "{proposal:?} is resolved twice"
                );
                if !matches!(error, ProposeError::OutcomeUnknown(_)) {
                    self.failed.insert(proposal);
                }
            }
            for (token, index) in node.reads.drain(..) {
                let (_, applied) = self.reads.remove(&token).expect("it is answered once");
                assert!(index >= applied, "{id} reads at {index}, {applied} was applied before");
            }
            assert!(!node.quarantined, "{id} lost entries");
        }
    }

    /// Heals the network, changes the leader a few times, and checks that every request has its true result.
    fn end(mut self) {
        self.sim.cut.clear();
        for round in 0..160 {
            self.sim.settle();
            for id in 1..=3 {
                self.sim.tick(id);
            }
            self.sim.settle();
            if round % 40 == 39
                && let Some(leader) = self.sim.leader()
            {
                let _ = self.sim.core(leader).handle_transfer(leader % 3 + 1);
            }
        }
        self.check_results();

        let mut applied = BTreeSet::new();
        for entry in self.sim.history() {
            let (term, payload) = (&entry.term, Payload::of(entry));
            let Some(id) = payload.ok().and_then(|payload| payload.id()) else { continue };
            let bound = self.bound.get(&id);
            assert!(bound.is_none_or(|bound| bound == term), "{id:?} counts in {term}: {bound:?}");
            applied.insert(id);
        }

        self.open.retain(|proposal, _| !applied.contains(proposal));
        assert_eq!(self.open, BTreeMap::new(), "these never resolve");
        assert_eq!(self.reads, BTreeMap::new(), "these are never answered");
        let wrongly_refused: Vec<_> = self.failed.intersection(&applied).collect();
        assert!(
            wrongly_refused.is_empty(),
            "refused for certain, and applied: {wrongly_refused:?}"
        );

        let lines = self.sim.lines(1);
        assert_eq!(
            lines.iter().collect::<BTreeSet<_>>().len(),
            lines.len(),
            "some took effect twice"
        );
        assert!((2..=3).all(|id| self.sim.lines(id) == lines), "somebody is behind");
    }
}

fn run(cache: u64, configure: impl Fn(Config) -> Config) {
    for seed in 0..SEEDS {
        let run = AssertUnwindSafe(|| {
            let mut schedule = Schedule::new(seed, cache, &configure);
            for _ in 0..STEPS {
                schedule.step();
            }
            schedule.end();
        });
        assert!(catch_unwind(run).is_ok(), "seed {seed}: see above");
    }
}

#[test]
fn any_schedule_resolves_what_was_asked_truthfully() {
    run(1024, |config| config);
}

/// One entry in each message, one message in flight, and no entries in memory.
#[test]
fn so_it_does_within_the_smallest_limits() {
    run(0, |config| {
        config.max_size_per_msg(1).max_inflight_bytes(1).max_inflight_msgs(1).election_ticks(5)
    });
}

/// Without pre-vote and check-quorum, which keep leaders in place.
#[test]
fn so_it_does_when_anybody_may_campaign() {
    run(300, |config| config.pre_vote(false).check_quorum(false));
}
