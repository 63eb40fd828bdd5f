//! When a follower sends a forward again (O54). The base of the timeout is five ticks.

use std::collections::VecDeque;
use std::time::Duration;

use oarlock_core::Core;

use crate::support::sim::{Packet, Sim, elected};

/// Member 2 follows member 1. Its forwards stay in a queue until the test delivers or drops them.
struct Follower {
    sim: Sim,
    queued: Vec<(u64, u64, Packet)>,
}

impl Follower {
    fn new() -> Self {
        Self { sim: elected(3), queued: Vec::new() }
    }

    /// A follower whose timeout is the longest, and which awaits nothing.
    fn after_an_outage(time: Duration) -> Self {
        let mut follower = Self::new();
        follower.sim.core(2).set_time(time);
        let id = follower.sim.propose(2, "given up");
        assert_eq!(follower.repeats(80), [5, 15, 35, 75]);
        assert_eq!(follower.sim.core(2).cancel(&[id]), []);
        follower.queued.clear();
        follower
    }

    /// Moves new forwards to the queue, and returns their number.
    fn hold_forwards(&mut self) -> usize {
        let (forwards, others): (VecDeque<_>, _) =
            self.sim.net.drain(..).partition(|(.., packet)| matches!(packet, Packet::Forward(_)));
        self.sim.net = others;
        let count = forwards.len();
        self.queued.extend(forwards);
        count
    }

    /// As [`hold_forwards`](Self::hold_forwards), and delivers all other messages.
    fn settle(&mut self) -> usize {
        let count = self.hold_forwards();
        self.sim.settle();
        count
    }

    /// Lets ticks pass, and returns the tick of each repeated forward.
    fn repeats(&mut self, ticks: u32) -> Vec<u32> {
        self.settle();
        let mut repeats = Vec::new();
        for tick in 1..=ticks {
            self.sim.tick(self.sim.leader().expect("a leader"));
            self.sim.tick(2);
            repeats.extend(std::iter::repeat_n(tick, self.settle()));
        }
        repeats
    }

    /// Delivers the oldest forward in the queue, and its answer.
    fn deliver(&mut self) {
        self.settle();
        self.sim.net.push_back(self.queued.remove(0));
        self.sim.settle();
    }

    /// Hands the leadership to member 3. Only the forwards that follow are in the queue afterwards.
    fn change_leader(&mut self) {
        self.sim.core(1).handle_transfer(3).expect("a voter");
        self.sim.cut = vec![2];
        self.sim.settle();
        self.sim.cut.clear();
        self.queued.clear();
        self.sim.tick(3);
        for _ in 0..10 {
            self.sim.deliver_and_write();
            self.hold_forwards();
        }
    }

    /// The ticks until a new forward is repeated.
    fn timeout(mut self) -> u32 {
        self.sim.propose(2, "lost");
        self.repeats(80)[0]
    }
}

#[test]
fn the_timeout_of_forwards_doubles_up_to_a_limit() {
    let mut follower = Follower::new();
    follower.sim.propose(2, "a");
    follower.sim.propose(2, "b");
    let expected = [5, 15, 35, 75, 155, 235].map(|tick| [tick; 2]);
    assert_eq!(follower.repeats(240), expected.as_flattened(), "no backoff (O54)");
}

#[test]
fn only_the_answer_to_a_forward_that_was_sent_once_sets_the_timeout() {
    for (round_trip, timeout) in [(0, 5), (7, 14), (79, 80)] {
        let mut follower = Follower::after_an_outage(Duration::ZERO);
        follower.sim.propose(2, "answered");
        follower.repeats(round_trip);
        follower.deliver();
        assert_eq!(follower.timeout(), timeout, "after a round trip of {round_trip} ticks (O54)");
    }
    let mut follower = Follower::new();
    follower.sim.propose(2, "repeated");
    assert_eq!(follower.repeats(8), [5]);
    follower.deliver();
    assert_eq!(follower.timeout(), 10, "the answer may belong to either copy");
}

#[test]
fn a_loss_after_an_old_outage_is_repaired_without_backoff() {
    for (idle, timeout) in [(79, 80), (80, 5)] {
        let mut follower = Follower::after_an_outage(Duration::ZERO);
        follower.repeats(idle);
        assert_eq!(follower.timeout(), timeout, "after {idle} ticks");
    }
}

/// A sleeping member gets no ticks. Without a clock, it cannot tell a short sleep from a long one.
#[test]
fn a_long_sleep_ends_the_backoff() {
    for (from, until, timeout) in [(100, 107, 80), (100, 108, 5), (0, 0, 5)] {
        let mut follower = Follower::after_an_outage(Duration::from_secs(from));
        follower.sim.core(2).trim();
        follower.sim.core(2).set_time(Duration::from_secs(until));
        assert_eq!(follower.timeout(), timeout, "after a sleep from second {from} to {until}");
    }
}

#[test]
fn a_new_leader_ends_the_backoff() {
    let mut follower = Follower::after_an_outage(Duration::ZERO);
    follower.sim.elect(3);
    assert_eq!(follower.timeout(), 5);
}

/// After 40 ticks, the follower knows no leader, and a repeat is overdue.
#[test]
fn a_new_leader_gets_a_lost_forward_once_and_has_a_whole_timeout_to_answer() {
    for ticks in [4, 40] {
        let mut follower = Follower::new();
        follower.sim.propose(2, "lost");
        for _ in 0..ticks {
            follower.sim.tick(2);
        }
        follower.sim.net.clear();
        follower.change_leader();
        let (term, queued) = (follower.sim.core(3).vitals().term, &follower.queued);
        assert!(
            matches!(&queued[..], [(2, 3, Packet::Forward(forward))] if forward.term == term),
            "after {ticks} ticks: {queued:?}"
        );
        assert_eq!(follower.repeats(5), [5], "after {ticks} ticks");
    }
}

/// A full queue is reported like a broken connection, so the report itself must repeat nothing.
#[test]
fn forwards_that_a_broken_connection_lost_follow_the_first_answer() {
    let mut follower = Follower::new();
    follower.sim.propose(2, "lost");
    follower.sim.core(2).handle_unreachable(1);
    assert_eq!(follower.repeats(40), [5, 15, 35]);
    follower.queued.clear();
    follower.sim.propose(2, "reconnected");
    follower.deliver();
    assert_eq!(follower.repeats(1), [1]);
    follower.deliver();
    assert_eq!(follower.sim.lines(2), ["reconnected", "lost"]);
}

#[test]
fn a_loss_and_a_new_connection_repeat_the_earlier_forwards_once_and_keep_the_backoff() {
    let loss: fn(&mut Core) = |core| core.handle_unreachable(1);
    let connection: fn(&mut Core) = Core::handle_leader_connection;
    for [first, second] in [[loss, connection], [connection, loss]] {
        let mut follower = Follower::new();
        follower.sim.propose(2, "lost");
        assert_eq!(follower.repeats(16), [5, 15]);
        first(follower.sim.core(2));
        follower.sim.propose(2, "queued");
        assert_eq!(follower.settle(), 1, "one report repeats a forward (O54)");

        for expected in [1, 0] {
            second(follower.sim.core(2));
            follower.sim.poll(2);
            assert_eq!(follower.settle(), expected);
        }
        assert_eq!(follower.repeats(20), [20, 20], "the backoff has changed (O54)");
    }
}

#[test]
fn a_loss_on_the_way_to_another_member_repeats_no_forward() {
    let mut follower = Follower::new();
    follower.sim.propose(2, "queued");
    follower.sim.core(2).handle_unreachable(3);
    follower.sim.core(2).handle_leader_connection();
    assert_eq!(follower.repeats(5), [5]);
}

#[test]
fn forwards_that_a_full_inbox_dropped_are_repeated_while_later_ones_are_answered() {
    let mut follower = Follower::new();
    for line in ["taken", "dropped", "dropped too"] {
        follower.sim.propose(2, line);
    }
    follower.deliver();
    follower.queued.clear();
    for _ in 0..4 {
        assert_eq!(follower.repeats(1).len(), 0);
        follower.sim.propose(2, "later");
        follower.deliver();
    }
    assert_eq!(follower.repeats(1), [1, 1]);
}

#[test]
fn a_forward_is_not_repeated_while_those_before_it_are_being_answered() {
    let mut follower = Follower::new();
    let given_up: Vec<_> = (0..30).map(|_| follower.sim.propose(2, "given up")).collect();
    follower.sim.propose(2, "last");
    assert_eq!(follower.sim.core(2).cancel(&given_up), []);
    for _ in given_up {
        assert_eq!(follower.repeats(4).len(), 0, "a queued forward is repeated (O54)");
        follower.deliver();
    }
    assert_eq!(follower.repeats(5), [5]);
}

/// A tick is 100 ms.
#[test]
fn the_timeout_allows_a_second_for_each_mib_that_is_awaited() {
    const MIB: usize = 1 << 20;
    for (sizes, timeout) in [(&[MIB / 2][..], 10), (&[MIB; 3], 35), (&[3 * MIB; 3], 80)] {
        let mut follower = Follower::new();
        for size in sizes {
            follower.sim.propose(2, &"x".repeat(*size));
        }
        assert_eq!(follower.repeats(timeout), vec![timeout; sizes.len()], "for {sizes:?} (O54)");
    }

    let mut follower = Follower::new();
    follower.sim.propose(2, &"x".repeat(MIB));
    follower.deliver();
    assert_eq!(follower.timeout(), 5, "an answered forward counts");
}
