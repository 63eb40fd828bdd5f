//! Transfers of the leadership delay writes, and refuse none. Those to dead members stop writes for one election
//! timeout, however often they are requested (O53).

use std::assert_matches;

use oarlock_core::{Busy, Config, ProposeError, StepError, TransferError};
use oarlock_membership::ChangeRequest;
use raft::eraftpb::{Message, MessageType};

use crate::support::sim::{Sim, elected};

const ELECTION_TICKS: usize = 10;

fn tick_leader(sim: &mut Sim, ticks: usize) {
    for _ in 0..ticks {
        sim.tick(1);
        sim.settle();
    }
}

/// Member 1 has led five members for some time, and members 2 and 3 have just died.
fn two_have_died(check_quorum: bool) -> Sim {
    let mut sim = Sim::new_with(5, 1, |config| config.check_quorum(check_quorum));
    sim.elect(1);
    tick_leader(&mut sim, 2 * ELECTION_TICKS + 3);
    sim.cut = vec![2, 3];
    sim
}

/// Makes a `request` before each tick. After one election timeout, every write through a follower must succeed.
#[track_caller]
fn assert_writes_resume(mut sim: Sim, request: impl Fn(&mut Sim, usize)) {
    for tick in 0..4 * ELECTION_TICKS {
        request(&mut sim, tick);
        sim.settle();
        if tick < ELECTION_TICKS {
            assert!(sim.core(1).is_transferring(), "no transfer is under way at tick {tick}");
        } else {
            let line = tick.to_string();
            sim.propose(5, &line);
            sim.settle();
            assert_eq!(sim.lines(5).last(), Some(&line), "writes are stopped (O53)");
        }
        tick_leader(&mut sim, 1);
    }
}

fn alternate(sim: &mut Sim, tick: usize) {
    let _ = sim.core(1).handle_transfer([2, 3][tick % 2]);
}

#[test]
fn writes_resume_while_transfers_alternate_between_dead_members() {
    for check_quorum in [true, false] {
        assert_writes_resume(two_have_died(check_quorum), alternate);
    }
}

#[test]
fn writes_resume_while_a_transfer_to_a_dead_member_is_repeated() {
    for check_quorum in [true, false] {
        assert_writes_resume(two_have_died(check_quorum), |sim, _| {
            let _ = sim.core(1).handle_transfer(2);
        });
    }
}

#[test]
fn writes_resume_if_another_dead_member_is_tried_as_soon_as_a_transfer_ends() {
    for check_quorum in [true, false] {
        assert_writes_resume(two_have_died(check_quorum), |sim, tick| {
            alternate(sim, tick / ELECTION_TICKS);
        });
    }
}

#[test]
fn writes_resume_on_a_new_leader_that_has_never_heard_the_targets() {
    let mut sim = Sim::new(5, 1);
    sim.cut = vec![2, 3];
    sim.elect(1);
    assert_writes_resume(sim, alternate);
}

/// A host counts a dead peer as a supporter until it has not heard the peer's host for an election timeout.
#[test]
fn writes_resume_on_a_host_whose_peers_have_died() {
    assert_writes_resume(two_have_died(true), |sim, tick| {
        let (supporters, silent) = [4, 5, 2, 3].split_at(if tick < ELECTION_TICKS { 4 } else { 2 });
        sim.core(1).handle_support(supporters, silent);
        alternate(sim, tick);
    });
}

#[test]
fn a_repeated_demotion_of_the_leader_passes_over_all_dead_members() {
    for (caller, check_quorum) in [(1, true), (1, false), (5, true), (5, false)] {
        let mut sim = two_have_died(check_quorum);
        sim.change(caller, ChangeRequest::demote(1));
        sim.settle();
        assert_eq!(sim.core(1).status().transferee, 2);
        tick_leader(&mut sim, ELECTION_TICKS);
        sim.change(caller, ChangeRequest::demote(1));
        sim.settle();
        assert_eq!(sim.leader(), Some(4), "another dead member is tried (O53)");
    }
}

/// raft-rs would begin the transfer without the core's checks.
#[test]
fn a_transfer_that_a_follower_forwards_is_refused() {
    let mut sim = two_have_died(true);
    let term = sim.core(1).vitals().term;
    let mut request = Message { from: 2, to: 1, term, ..Message::default() };
    request.set_msg_type(MessageType::MsgTransferLeader);
    assert_matches!(sim.core(1).handle_message(2, request), Err(StepError::Refused(_)));
    assert!(!sim.core(1).is_transferring());
}

#[test]
fn a_living_member_replaces_a_dead_target_at_any_time() {
    for ticks in [0, ELECTION_TICKS - 1, ELECTION_TICKS] {
        let mut sim = two_have_died(true);
        assert_eq!(sim.core(1).handle_transfer(2), Ok(()));
        tick_leader(&mut sim, ticks);
        assert_eq!(sim.core(1).handle_transfer(4), Ok(()));
        sim.settle();
        assert_eq!(sim.leader(), Some(4), "after {ticks} ticks");
    }
}

/// A quiescent group sends no heartbeats, so on a host the member's support has to be enough.
#[test]
fn a_member_that_returns_after_a_failed_transfer_can_take_over() {
    let signs_of_life: [fn(&mut Sim); 2] =
        [|sim| tick_leader(sim, 1), |sim| sim.core(1).handle_support(&[2, 4, 5], &[3])];
    for hear in signs_of_life {
        let mut sim = two_have_died(true);
        assert_eq!(sim.core(1).handle_transfer(2), Ok(()));
        tick_leader(&mut sim, ELECTION_TICKS);
        assert_eq!(sim.core(1).handle_transfer(2), Err(TransferError::Unreachable { to: 2 }));
        sim.cut = vec![3];
        hear(&mut sim);
        assert_eq!(sim.core(1).handle_transfer(2), Ok(()));
        sim.settle();
        assert_eq!(sim.leader(), Some(2));
    }
}

#[test]
fn a_new_leader_tries_a_second_member_that_it_has_not_heard_yet() {
    let mut sim = Sim::new(5, 1);
    sim.cut = vec![2, 3];
    sim.elect(1);
    assert_eq!(sim.core(1).handle_transfer(2), Ok(()));
    assert_eq!(sim.core(1).handle_transfer(3), Ok(()));
    sim.cut = vec![2];
    tick_leader(&mut sim, ELECTION_TICKS - 1);
    assert_eq!(sim.leader(), Some(3));
}

#[test]
fn a_member_that_leads_again_within_a_tick_forgets_who_was_silent() {
    let mut sim = elected(3);
    sim.cut = vec![3];
    assert_eq!(sim.core(1).handle_transfer(3), Ok(()));
    tick_leader(&mut sim, 3 * ELECTION_TICKS);
    assert_eq!(sim.core(1).handle_transfer(3), Err(TransferError::Unreachable { to: 3 }));
    sim.elect(2);
    sim.elect(1);
    assert_eq!(sim.core(1).handle_transfer(3), Ok(()), "it is judged by an earlier term");
}

/// Member 1 transfers its leadership to member 3, which is cut off.
fn transferring(configure: fn(Config) -> Config) -> Sim {
    let mut sim = Sim::new_with(3, 1, configure);
    sim.elect(1);
    sim.settle();
    sim.cut = vec![3];
    sim.core(1).handle_transfer(3).expect("a voter");
    sim
}

/// Lets time pass on the leader and on member 2, which repeats its forwards after five ticks.
fn tick_both(sim: &mut Sim, ticks: usize) {
    for _ in 0..ticks {
        sim.tick(2);
        tick_leader(sim, 1);
    }
}

#[test]
fn a_followers_proposals_wait_for_the_next_leader() {
    for ticks in [0, ELECTION_TICKS - 2] {
        let mut sim = transferring(|config| config);
        sim.propose(2, "a");
        sim.propose(2, "b");
        let change = sim.change(2, ChangeRequest::demote(1));
        sim.settle();
        tick_both(&mut sim, ticks);
        assert_eq!(sim.reports(2).refused, [], "a forward is refused (O53)");

        sim.cut.clear();
        tick_leader(&mut sim, 1);
        assert_eq!(sim.leader(), Some(3));
        sim.run_heartbeats();
        assert_eq!(sim.lines(2), ["a", "b"], "after {ticks} ticks");
        assert_matches!(sim.reports(2).changed[..], [(id, Ok(()))] if id == change);
    }
}

#[test]
fn a_followers_proposal_is_appended_once_when_the_transfer_times_out() {
    let mut sim = transferring(|config| config);
    let (_, last_index) = sim.core(1).log_bounds();
    sim.propose(2, "a");
    tick_both(&mut sim, ELECTION_TICKS - 1);
    assert_eq!(sim.reports(2).refused, [], "a forward is refused (O53)");
    assert_eq!(sim.reports(2).forwards, 2);
    assert_eq!(sim.core(1).log_bounds().1, last_index);

    tick_both(&mut sim, 1);
    assert_eq!(sim.lines(2), ["a"]);
    assert_eq!(sim.core(1).log_bounds().1, last_index + 1);
}

#[test]
fn a_followers_proposal_survives_a_leader_that_steps_down_or_crashes_during_a_transfer() {
    let endings: [fn(&mut Sim); 2] =
        [|sim| sim.core(1).advance_ticks(2 * ELECTION_TICKS as u32), |sim| sim.crash(1, 0)];
    for end in endings {
        let mut sim = transferring(|config| config);
        sim.propose(2, "a");
        sim.settle();
        end(&mut sim);
        sim.settle();
        assert_eq!(sim.leader(), None);

        sim.elect(2);
        sim.run_heartbeats();
        assert_eq!(sim.lines(2), ["a"], "{:?}", sim.reports(2).refused);
    }
}

/// The follower's own limits are the same, but the harness does not apply them.
#[test]
fn the_forwards_that_wait_for_a_transfer_are_bounded_in_number_and_size() {
    let limits: [fn(Config) -> Config; 2] = [
        |config| config.max_waiting_proposals(2),
        |config| config.max_size_per_msg(2500).max_uncommitted_bytes(2500),
    ];
    for limit in limits {
        let mut sim = transferring(limit);
        let line = "x".repeat(1000);
        for round in 1..=2 {
            sim.propose(2, &line);
            sim.propose(2, &line);
            let excess = sim.propose(2, &line);
            sim.settle();
            let refused = &sim.reports(2).refused[round - 1..];
            assert_eq!(refused, [(excess, ProposeError::Busy(Busy::Leader))], "no bound (O53)");

            tick_leader(&mut sim, ELECTION_TICKS);
            assert_eq!(sim.lines(2).len(), 2 * round);
            sim.cut.clear();
            tick_leader(&mut sim, 1);
            sim.cut = vec![3];
            sim.core(1).handle_transfer(3).expect("it has answered");
        }
    }
}
