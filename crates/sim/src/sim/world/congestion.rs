//! The scenario of O54: an open-loop load at a follower uses 60 % of its lanes, which then stall without loss.
//!
//! It is no [`Fault`](crate::sim::case::Fault), so the seeds of users' simulations keep their meaning.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use oarlock_core::Config;
use oarlock_core::util::ids::with_seeded_ids;
use oarlock_core::util::random::Random;
use oarlock_linearizability::MapOperation;
use oarlock_membership::ProposalId;
use oarlock_transport::Lane;

use super::World;
use super::event::{ProcessId, SimEvent};
use super::lanes::{HEADER_BYTES, NarrowLanes};
use crate::sim::Map;
use crate::sim::member::process::Caller;
use crate::sim::workload::Setup;
use crate::sim::workload::history::Unchecked;

/// The millisecond of the run at which the load begins. A leader has been elected by then.
const LOAD_BEGINS: u64 = 10_000;
const STALL_BEGINS: u64 = 12_000;
/// The calls that count begin so many milliseconds after the end of the stall.
const JUDGED: Range<u64> = 30_000..60_000;
/// Milliseconds between two reads at a member.
const READ_INTERVAL: usize = 10;

/// Times are milliseconds.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    seed: u64,
    command_bytes: u64,
    /// The mean time between two calls.
    interval: u64,
    /// How long a caller waits.
    timeout: u64,
    stall: u64,
    election_ticks: u32,
    /// Whether heartbeats stall too, so that the follower loses its leader.
    stalls_heartbeats: bool,
    /// Whether the leader and the follower also serve reads.
    has_readers: bool,
}

impl Scenario {
    fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed).named("congestion");
        Self {
            seed,
            command_bytes: random.within(1_000..4_000),
            interval: random.within(50..150),
            timeout: 7_000,
            stall: random.within(2_000..5_000),
            election_ticks: 10,
            stalls_heartbeats: seed.is_multiple_of(2),
            has_readers: false,
        }
    }

    fn play(self) {
        let setup = Setup::new(Map::default, move || {
            Box::new(Unchecked { command: Rc::new(move |_| self.command()), calls: 0 })
        });
        let case = format!("--seed {} --members 3", self.seed).parse().expect("a case");
        let mut world = World::new(&setup, case, 0);
        world.config = Config::new().seed(self.seed).election_ticks(self.election_ticks);
        let offered = (self.command_bytes + HEADER_BYTES) * 1_000 / self.interval;
        world.network.narrow = Some(NarrowLanes::new(offered * 100 / 60));
        fastrand::seed(self.seed);
        with_seeded_ids(|| {
            world.bootstrap().expect("the founders agree");
            world.run_without_clients(LOAD_BEGINS);
            self.load_and_check(&mut world);
        });
    }

    fn command(self) -> Bytes {
        let write = MapOperation::Write(vec![(0_u8, Some(0_u64))]);
        let mut command = serde_json::to_vec(&write).expect("JSON");
        command.resize(self.command_bytes as usize, b' ');
        command.into()
    }

    fn load_and_check(self, world: &mut World<'_, Map>) {
        let leader = world.leader().expect("a leader");
        let follower = world.pid_of(leader % 3 + 1).expect("it runs");
        let (mut random, command) = (Random::new(self.seed).named("load"), self.command());
        let stall_ends = STALL_BEGINS + self.stall;
        let judged = stall_ends + JUDGED.start..stall_ends + JUDGED.end;
        let (mut open, mut results, mut calls) = (VecDeque::new(), Vec::new(), 0);
        let mut reads = 0;
        while world.env.trace.now < judged.end + self.timeout {
            let now = world.env.trace.now;
            if (STALL_BEGINS..stall_ends).contains(&now) {
                self.stall_lanes(world, follower.0, stall_ends);
            }
            let id = world.propose(follower, Caller::Command(calls), command.clone(), None);
            open.push_back((now, id.expect("it runs")));
            calls += 1;
            while let Some((begun, id)) = open.front().copied()
                && begun + self.timeout <= now
            {
                open.pop_front();
                let has_succeeded = world.end_call(follower, id);
                if judged.contains(&begun) {
                    results.push(has_succeeded);
                }
            }
            let next_call = now + random.within(1..2 * self.interval);
            if self.has_readers {
                for time in (now..next_call).step_by(READ_INTERVAL) {
                    world.run_without_clients(time);
                    world.read(world.pid_of(leader).expect("it runs"), 1);
                    world.read(follower, 1);
                    reads += 2;
                }
            }
            world.run_without_clients(next_call);
        }
        let served = world.outcome.reads;
        assert!(served * 100 >= reads * 98, "{served} of {reads} reads are served: {self:?}");
        let (succeeded, all) = (results.iter().filter(|ok| **ok).count(), results.len());
        assert!(
            all > 0 && succeeded * 10 >= all * 9,
            "{succeeded} of {all} calls succeed long after the stall (O54): {self:?}"
        );
        let lanes = world.network.narrow.as_ref().expect("narrow lanes");
        for link in [(follower.0, leader), (leader, follower.0)] {
            let offered = calls * (self.command_bytes + HEADER_BYTES);
            let copies = lanes.accepted_bytes(link, Lane::Append) as f64 / offered as f64;
            assert!(copies <= 1.5, "each byte crosses {link:?} {copies:.2} times (O54): {self:?}");
        }
    }

    fn stall_lanes(self, world: &mut World<'_, Map>, member: u64, until: u64) {
        let lanes = world.network.narrow.as_mut().expect("narrow lanes");
        for link in (1..=3).flat_map(|other| [(member, other), (other, member)]) {
            lanes.stall(link, Lane::Append, until);
            if self.stalls_heartbeats {
                lanes.stall(link, Lane::Message, until);
            }
        }
    }
}

impl World<'_, Map> {
    /// Runs until this millisecond. The usual clients make no calls.
    fn run_without_clients(&mut self, until: u64) {
        loop {
            if matches!(self.queue.peek(), Some((_, SimEvent::ClientCall))) {
                self.queue.pop();
            } else if !self.step(until).expect("no rule is broken") {
                break;
            }
        }
        self.env.trace.now = until;
    }

    /// Withdraws a proposal at its deadline, as the node's driver does. Returns whether it has succeeded before.
    fn end_call(&mut self, pid: ProcessId, id: ProposalId) -> bool {
        let is_answered = self.act(pid, |node, _| {
            let _ = node.core.cancel(&[id]);
            Ok(node.process.waiting.remove(&id).is_none())
        });
        is_answered == Some(true) && self.cluster.witness.has_taken_effect(id)
    }
}

fn scenarios() -> impl Iterator<Item = Scenario> {
    let seeds = if std::env::var_os("OARLOCK_LONG").is_some() { 100 } else { 2 };
    (0..seeds).map(Scenario::draw)
}

#[test]
fn calls_succeed_again_after_a_stall_under_load() {
    for scenario in scenarios() {
        scenario.play();
    }
}

#[test]
fn calls_succeed_again_after_a_stall_beside_readers() {
    for scenario in scenarios() {
        Scenario { has_readers: true, ..scenario }.play();
    }
}

/// The longest timeout is 4.8 s here, and the callers wait much longer. Backing off alone would repeat each forward.
#[test]
fn calls_succeed_again_after_a_queue_longer_than_the_longest_timeout() {
    for scenario in scenarios() {
        Scenario { election_ticks: 5, stall: 8_000, timeout: 15_000, ..scenario }.play();
    }
}
