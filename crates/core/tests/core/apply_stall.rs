//! A leader whose state machine hangs (O45).

use oarlock_core::Busy;
use oarlock_membership::{Change, ChangeRequest};
use raft::eraftpb::MessageType;

use crate::support::sim::{Packet, Sim, elected};

/// Lets ticks pass in which everything is written and delivered, and only the `healthy` members apply.
fn pass_ticks(sim: &mut Sim, ticks: usize, healthy: &[u64]) {
    for _ in 0..ticks {
        for id in 1..=3 {
            sim.tick(id);
        }
        for _ in 0..8 {
            sim.deliver_and_write();
            for id in healthy {
                while sim.apply(*id) {}
            }
        }
    }
}

/// Member 1 leads, and hangs at an entry that only the `healthy` members get past.
fn stalled(healthy: &[u64]) -> Sim {
    let mut sim = elected(3);
    sim.propose(1, "hangs");
    pass_ticks(&mut sim, 1, healthy);
    sim.core(1).handle_apply_stall(true);
    sim
}

#[test]
fn a_stalled_state_machine_hands_over_only_to_a_voter_that_has_applied_further() {
    let mut sim = stalled(&[]);
    pass_ticks(&mut sim, 30, &[]);
    assert_eq!(sim.leader(), Some(1), "handed over to a member that hangs as well");
    pass_ticks(&mut sim, 3, &[3]);
    assert_eq!(sim.leader(), Some(3), "the stalled member leads on");
}

/// Members end their batches at different entries, so a higher applied index alone proves nothing.
#[test]
fn a_voter_that_hangs_later_in_the_leaders_batch_is_no_successor() {
    let mut sim = elected(3);
    sim.propose(1, "applied by the followers");
    pass_ticks(&mut sim, 1, &[2, 3]);
    sim.propose(1, "hangs everywhere");
    pass_ticks(&mut sim, 1, &[]);
    sim.core(1).handle_apply_stall(true);
    pass_ticks(&mut sim, 5, &[]);
    assert_eq!(sim.leader(), Some(1));
}

#[test]
fn a_follower_whose_state_machine_is_stalled_is_no_successor() {
    let mut sim = elected(3);
    sim.core(2).handle_apply_stall(true);
    pass_ticks(&mut sim, 1, &[]);
    assert_eq!(sim.core(1).successor(), Some(3));
}

#[test]
fn a_follower_whose_state_differs_is_no_successor_until_it_is_equal_again() {
    let mut sim = elected(3);
    sim.core(2).set_state_differs(true);
    pass_ticks(&mut sim, 1, &[]);
    assert!(!sim.core(1).hand_over_to(|id| id == 2), "V13");
    assert_eq!(sim.core(1).successor(), Some(3), "V13");

    sim.core(2).set_state_differs(false);
    pass_ticks(&mut sim, 1, &[]);
    assert_eq!(sim.core(1).successor(), Some(2));
}

#[test]
fn a_successor_that_does_not_take_over_is_followed_by_the_next() {
    let mut sim = stalled(&[2, 3]);
    sim.core(1).handle_apply_stall(false);
    pass_ticks(&mut sim, 1, &[2, 3]); // both report that they are further
    sim.core(1).handle_apply_stall(true);
    sim.cut.push(2);
    pass_ticks(&mut sim, 13, &[3]);
    assert_eq!(sim.leader(), Some(3));
}

/// The remaining voter could not be elected without the stalled member's vote.
#[test]
fn a_leader_that_has_a_change_to_apply_leads_on_while_it_takes_proposals() {
    let mut sim = elected(3);
    sim.change(1, ChangeRequest::new(Change::Remove(2)));
    pass_ticks(&mut sim, 2, &[3]);
    sim.core(1).handle_apply_stall(true);
    pass_ticks(&mut sim, 5, &[3]);
    assert_eq!(sim.leader(), Some(1));
    sim.core(1).set_backpressure(Some(Busy::Requests));
    pass_ticks(&mut sim, 3, &[3]);
    assert_ne!(sim.leader(), Some(1));
}

/// The releases refuse an answer whose `index` is beyond the leader's log, and otherwise ignore that field.
#[test]
fn an_answer_to_a_heartbeat_names_the_applied_index() {
    let mut sim = elected(2);
    sim.tick(1);
    sim.deliver_and_write();
    let [(2, 1, Packet::Raft(answer))] = &Vec::from(sim.net.clone())[..] else {
        panic!("{:?}", sim.net)
    };
    assert_eq!(answer.get_msg_type(), MessageType::MsgHeartbeatResponse);
    assert_eq!((answer.index, answer.commit), (sim.core(2).applied(), sim.core(1).applied()));
}
