//! The appends in flight to a slow follower are bounded in bytes, and no append waits longer than necessary.

use std::collections::VecDeque;

use oarlock_core::{Config, Event, PeerState, PeerStatus};
use oarlock_logstore::SnapshotMark;
use oarlock_wire::{Forward, ForwardKind, Payload};
use raft::eraftpb::{Message, MessageType};

use crate::support::sim::{Packet, Sim};

/// The limit of one append in bytes.
const MESSAGE_BYTES: u64 = 1_000;

/// The usual size of a proposal in bytes, of which a message holds a few.
const ENTRY_LEN: usize = 300;

/// The limit of the bytes in flight to one follower.
const BUDGET: u64 = 4_000;

fn small(config: Config) -> Config {
    config.max_size_per_msg(MESSAGE_BYTES).max_inflight_bytes(BUDGET)
}

/// The bytes of a message, as the core counts them.
fn bytes(message: &Message) -> u64 {
    message.entries.iter().map(|entry| entry.data.len() as u64 + 64).sum()
}

/// Node 1 leads. Its appends to node 3 arrive only when the test delivers them.
struct SlowFollower {
    sim: Sim,
    seed: u64,
    /// The appends that wait, in order.
    lane: VecDeque<Message>,
    /// Whether all messages from and to node 3 are lost.
    cut: bool,
    proposed: usize,
}

impl SlowFollower {
    fn new(seed: u64, configure: impl FnOnce(Config) -> Config) -> Self {
        Self::of(Sim::new_with(3, seed, configure), seed)
    }

    fn of(mut sim: Sim, seed: u64) -> Self {
        sim.elect(1);
        sim.settle();
        let mut slow = Self { sim, seed, lane: VecDeque::new(), cut: false, proposed: 0 };
        slow.tick();
        slow.arrive_all();
        slow
    }

    /// Makes `count` proposals of about `len` bytes at once.
    fn propose(&mut self, count: usize, len: usize) {
        let vitals = self.sim.core(1).vitals();
        let forwards: Vec<Forward> = (0..count)
            .map(|_| {
                self.proposed += 1;
                let sequence = 1_000_000 + self.proposed as u64;
                let id = oarlock_membership::ProposalId { origin: 1, incarnation: 9, sequence };
                let text = format!("{:04}{}", self.proposed, "x".repeat(len));
                let data = Payload::Application { id, data: text.into() }.encode();
                Forward { id, kind: ForwardKind::Normal, data, term: vitals.term }
            })
            .collect();
        self.sim.core(1).handle_propose(forwards);
        self.sim.poll(1);
        self.work();
    }

    /// Does all pending work, except for the delivery of appends to node 3.
    fn work(&mut self) {
        for round in 0.. {
            assert!(round < 10_000, "seed {}: it never settles", self.seed);
            let mut busy = false;
            self.collect_and_check();

            for id in 1..=3 {
                self.sim.poll(id);
                while self.sim.write(id) {
                    busy = true;
                }
                busy |= self.sim.sync(id);
                busy |= self.sim.apply(id);
                self.collect_and_check();
            }

            for (from, to, packet) in std::mem::take(&mut self.sim.net) {
                busy = true;
                if self.cut && (from == 3 || to == 3) {
                    self.sim.cut = vec![3];
                    self.sim.deliver(from, to, packet); // a snapshot's sender hears that it is lost
                    self.sim.cut.clear();
                    continue;
                }
                self.sim.deliver(from, to, packet);
                self.collect_and_check();
            }

            if !busy {
                return;
            }
        }
    }

    /// Moves the appends for node 3 into the lane, and checks the bound: only the last message may exceed the budget.
    /// Entries that node 3 is known to have, from an earlier copy or a snapshot, do not count, because one answer may
    /// acknowledge all of them.
    fn collect_and_check(&mut self) {
        for (from, to, packet) in std::mem::take(&mut self.sim.net) {
            match packet {
                Packet::Raft(message)
                    if to == 3 && message.get_msg_type() == MessageType::MsgAppend =>
                {
                    if !self.cut {
                        self.lane.push_back(*message);
                    }
                }
                packet => self.sim.net.push_back((from, to, packet)),
            }
        }
        let Some(PeerStatus { matched, inflight_bytes, .. }) = self.peer() else { return };
        let unknown = |message: &&Message| message.entries.iter().any(|e| e.index > matched);
        let sent: Vec<u64> = self.lane.iter().filter(unknown).map(bytes).collect();
        let before: u64 = sent.iter().rev().skip(1).sum();
        assert!(before < BUDGET, "seed {}: {before} bytes, and it sends more", self.seed);
        let all: u64 = sent.iter().sum();
        assert!(
            all <= inflight_bytes,
            "seed {}: {all} bytes are under way, not {inflight_bytes}",
            self.seed
        );
    }

    fn bytes(&self) -> u64 {
        self.lane.iter().map(bytes).sum()
    }

    /// The leader's status of node 3.
    fn peer(&mut self) -> Option<PeerStatus> {
        self.sim.core(1).status().peers.into_iter().find(|peer| peer.id == 3)
    }

    /// Time passes; heartbeats arrive, and are answered.
    fn tick(&mut self) {
        self.sim.tick(1);
        self.work();
    }

    /// The oldest append arrives.
    fn arrive(&mut self) -> bool {
        let Some(message) = self.lane.pop_front() else { return false };
        self.sim.deliver(1, 3, Packet::Raft(message.into()));
        self.work();
        true
    }

    fn arrive_all(&mut self) {
        for round in 0.. {
            assert!(round < 10_000, "seed {}: it never ends", self.seed);
            if !self.arrive() {
                return;
            }
        }
    }

    fn catches_up_within(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.arrive_all();
            if self.sim.lines(3).len() == self.proposed {
                return;
            }
            self.tick();
        }
        let (have, peer) = (self.sim.lines(3).len(), self.peer());
        panic!("seed {}: it has {have} of {}: {peer:?}", self.seed, self.proposed);
    }
}

#[test]
fn what_is_under_way_to_a_slow_follower_is_bounded_in_bytes() {
    let mut slow = SlowFollower::new(1, small);
    for _ in 0..40 {
        slow.propose(1, ENTRY_LEN);
    }
    assert_eq!(slow.sim.lines(2).len(), 40, "the others do not wait for it");
    assert!(slow.bytes() >= BUDGET, "the budget is not used: {} bytes", slow.bytes());
    let peer = slow.peer().expect("a follower");
    let messages = slow.lane.iter().filter(|message| !message.entries.is_empty()).count();
    assert_eq!((peer.inflight_bytes, peer.inflight), (slow.bytes(), messages));
    assert_eq!(peer.state, PeerState::Replicate);
    assert!(slow.sim.core(1).inflight_pauses() > 0);
    slow.catches_up_within(1);
    assert_eq!(slow.peer().expect("a follower").inflight_bytes, 0);
}

/// Proposals that wait together become several messages before the core is polled for the first.
#[test]
fn many_proposals_at_once_keep_the_bound() {
    let mut slow = SlowFollower::new(2, small);
    slow.propose(100, ENTRY_LEN);
    assert_eq!(slow.sim.lines(2).len(), 100);
    assert!(slow.bytes() >= BUDGET);
    slow.catches_up_within(1);
}

/// If the entries are in memory, raft-rs would fill its whole window, 512 messages, in the step that ends the probing.
#[test]
fn a_follower_that_is_far_behind_gets_no_burst() {
    let mut slow = SlowFollower::of(Sim::with_cache(3, 3, 1 << 20, small), 3);
    slow.cut = true;
    slow.propose(100, ENTRY_LEN);
    let pauses = slow.sim.core(1).inflight_pauses();
    slow.sim.core(1).handle_unreachable(3);
    slow.cut = false;
    slow.tick();
    assert!(slow.arrive(), "it is asked what has become of what was sent");
    assert!(slow.arrive(), "it is probed");
    assert!(slow.bytes() >= BUDGET, "the budget is not used: {} bytes", slow.bytes());
    let paused = slow.sim.core(1).inflight_pauses() - pauses;
    assert_eq!(paused, 1, "its window is shut once and stays shut");
    slow.catches_up_within(1);
}

#[test]
fn room_is_used_as_soon_as_there_is_some() {
    let mut slow = SlowFollower::new(4, small);
    slow.propose(100, ENTRY_LEN);
    let waits = slow.lane.len();
    for _ in 0..20 {
        assert!(slow.arrive());
        assert!(slow.lane.len() >= waits, "nothing took its place");
    }
    slow.catches_up_within(1);
}

#[test]
fn an_entry_beyond_the_budget_goes_alone() {
    let mut slow = SlowFollower::new(5, small);
    slow.propose(5, 3 * BUDGET as usize);
    for _ in 0..5 {
        let full = slow.lane.iter().filter(|message| !message.entries.is_empty()).count();
        assert_eq!(full, 1);
        assert!(slow.arrive());
    }
    slow.catches_up_within(1);
}

/// With every answered heartbeat, raft-rs treats the oldest message as lost, and sends another one.
#[test]
fn answered_heartbeats_do_not_let_more_through() {
    for (seed, unreachable) in [(6, false), (7, true)] {
        let mut slow = SlowFollower::new(seed, small);
        slow.propose(100, ENTRY_LEN);
        if unreachable {
            slow.sim.core(1).handle_unreachable(3); // then it repeats its probe
        }
        let before = slow.bytes();
        for _ in 0..300 {
            slow.tick();
        }
        assert!(slow.bytes() < 2 * before, "seed {seed}: {} bytes", slow.bytes());
        let peer = slow.peer().expect("a follower");
        assert_eq!(peer.inflight_bytes, slow.bytes(), "seed {seed}");
        assert_eq!(slow.sim.lines(2).len(), 100);
        slow.catches_up_within(2);
    }
}

/// B2: raft-rs repeats a probe with all its entries whenever a heartbeat is answered, and each read is a round of
/// heartbeats. Whether the probe arrives or is lost silently, the follower gets its missing entries as early as with
/// raft-rs alone.
#[test]
fn a_probe_takes_its_entries_along_once() {
    for seed in 30..34 {
        let lost = seed % 2 == 0;
        let mut slow = SlowFollower::new(seed, |config| config.max_size_per_msg(MESSAGE_BYTES));
        slow.propose(10, ENTRY_LEN);
        slow.lane.clear();
        slow.sim.core(1).handle_unreachable(3);
        for _ in 0..50 {
            slow.tick();
        }
        let sent = slow.bytes();
        assert!(
            (1..=1_400).contains(&sent),
            "seed {seed}: {sent} bytes for one probe and the empty appends after it"
        );

        if lost {
            slow.lane.clear();
            slow.tick();
        }
        slow.arrive_all();
        assert_eq!(slow.sim.lines(3).len(), 10, "seed {seed}: it waits for a heartbeat");
    }
}

/// Several empty appends are in flight when a probe is lost. Only the first answer makes the leader send the probe
/// again.
#[test]
fn many_late_answers_repeat_a_lost_probe_once() {
    let mut slow = SlowFollower::new(34, |config| config.max_size_per_msg(MESSAGE_BYTES));
    slow.propose(10, ENTRY_LEN);
    slow.lane.clear();
    slow.sim.core(1).handle_unreachable(3);
    slow.tick();
    slow.lane.clear(); // the probe
    for _ in 0..5 {
        slow.tick();
    }
    let empty_appends = slow.lane.len();

    assert!(
        empty_appends > 1 && slow.bytes() == 0,
        "{empty_appends} empty appends, {} bytes",
        slow.bytes()
    );

    for _ in 0..empty_appends {
        assert!(slow.arrive());
        let full = slow.lane.iter().filter(|message| !message.entries.is_empty()).count();
        assert_eq!(full, 1, "the probe was repeated for each empty append");
    }
    slow.catches_up_within(1);
}

/// Lost appends are neither answered nor reported, so the window would stay full for ever.
#[test]
fn what_was_lost_is_sent_again_though_the_window_is_full() {
    for seed in 10..14 {
        let mut slow = SlowFollower::new(seed, small);
        slow.propose(100, ENTRY_LEN);
        slow.lane.clear();
        slow.catches_up_within(4);
    }
}

#[test]
fn messages_in_flight_are_bounded_too() {
    let mut slow = SlowFollower::new(20, |config| small(config).max_inflight_msgs(3));
    for _ in 0..50 {
        slow.propose(1, 10);
        slow.tick();
    }
    let full = slow.lane.iter().filter(|message| !message.entries.is_empty()).count();
    assert_eq!(full, 3);
    assert_eq!(slow.peer().expect("a follower").inflight, 3);
    slow.catches_up_within(1);
}

/// When the loss of appends is noticed, the log may have been compacted beyond them.
#[test]
fn a_follower_whose_messages_are_lost_and_compacted_gets_a_snapshot() {
    let mut slow = SlowFollower::new(21, small);
    slow.propose(100, ENTRY_LEN);
    slow.lane.clear();
    slow.sim.snapshot(1);
    let snapshot = slow.sim.core(1).status().snapshot_index;
    assert!(slow.peer().expect("a follower").next < slow.sim.core(1).log_bounds().0, "{snapshot}");
    slow.catches_up_within(4);
}

/// The follower's next entry is compacted, and no snapshot helps it. The core requests one for each answer of the
/// follower, not for each poll. Otherwise a driver that polls until `None` would never finish.
#[test]
fn a_snapshot_that_is_not_there_yet_is_asked_for_once_with_each_answer() {
    let mut slow = SlowFollower::new(22, small);
    slow.cut = true;
    slow.propose(100, ENTRY_LEN);
    slow.sim.core(1).handle_unreachable(3);
    slow.cut = false;
    slow.tick();
    assert!(slow.arrive(), "it is asked what has become of what was sent, and then probed");

    let index = slow.sim.core(1).applied() - 1;
    let mark = SnapshotMark { index, ..SnapshotMark::default() }; // its configuration lacks node 3
    slow.sim.core(1).handle_snapshot_ready(mark, Default::default());
    slow.sim.core(1).handle_compact(index).expect("it reads");
    slow.arrive_all();
    let peer = slow.peer().expect("a follower");
    assert!(peer.state == PeerState::Replicate && peer.next <= index, "{peer:?}");

    let mut wanted_snapshots = 0;
    for round in 0..10 {
        for _ in 0..10 {
            let core = slow.sim.core(1);
            assert!(core.poll_effects().expect("it reads").is_none());
            while let Some(event) = core.poll_event() {
                wanted_snapshots += usize::from(matches!(event, Event::SnapshotWanted(_)));
            }
        }
        assert!(
            wanted_snapshots <= round,
            "{wanted_snapshots} snapshots are wanted after {round} answers"
        );

        slow.sim.tick(1);
        slow.sim.poll(1);
        let lanes = std::mem::take(&mut slow.sim.net);
        for (from, to, packet) in lanes {
            slow.sim.deliver(from, to, packet);
        }
    }

    slow.sim.snapshot(1);
    slow.catches_up_within(2);
}

/// With any losses and in any order of events, the bound holds, and the follower finally has all entries.
#[test]
fn any_schedule_keeps_the_bound_and_ends() {
    for seed in 100..160 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let messages = rng.usize(1..20);
        let mut slow = SlowFollower::new(seed, |config| small(config).max_inflight_msgs(messages));

        for _ in 0..120 {
            match rng.u8(..12) {
                0..=3 => slow.propose(rng.usize(1..6), rng.usize(1..600)),
                4 => slow.propose(1, rng.usize(1..9_000)),
                5 | 6 => {
                    for _ in 0..rng.usize(1..5) {
                        slow.arrive();
                    }
                }
                7 => slow.lane.truncate(rng.usize(..=slow.lane.len())),
                8 => drop(slow.lane.pop_front()),
                9 => slow.sim.core(1).handle_unreachable(3),
                10 if rng.u8(..4) == 0 => slow.sim.snapshot(1),
                11 if rng.u8(..4) == 0 => slow.cut = !slow.cut,
                _ => slow.tick(),
            }
            slow.work();
        }

        slow.cut = false;
        slow.catches_up_within(40);
    }
}
