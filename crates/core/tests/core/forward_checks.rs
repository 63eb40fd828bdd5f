//! How a leader judges and answers the proposals that others forward to it (O22, O29).

use oarlock_core::ProposeError;
use oarlock_membership::ProposalId;
use oarlock_wire::{Forward, ForwardKind, ForwardRefusal, ForwardReply, Payload};

use crate::support::sim::{Packet, Sim, elected};

/// A well-formed command of member `origin`, for the term of member 1.
pub(crate) fn command_of(sim: &Sim, origin: u64) -> Forward {
    let id = ProposalId { origin, incarnation: 1, sequence: 1 };
    let data = Payload::Application { id, data: "a".into() }.encode();
    Forward { id, kind: ForwardKind::Normal, data, term: sim.node(1).core.vitals().term }
}

/// Gives a forward to member 1, and returns its answer. Its other messages are lost.
fn answer(sim: &mut Sim, from: u64, forward: &Forward) -> Option<ForwardReply> {
    sim.deliver(from, 1, Packet::Forward(forward.clone()));
    sim.net.drain(..).find_map(|(_, to, packet)| match packet {
        Packet::Reply(reply) if to == from => Some(reply),
        _ => None,
    })
}

const fn refusal(forward: &Forward, reason: ForwardRefusal) -> ForwardReply {
    ForwardReply::Refused { id: forward.id, term: forward.term, reason }
}

/// A proposal under another member's id would make that member's own proposal look like a duplicate.
#[test]
fn only_a_member_may_forward_and_only_under_its_own_id() {
    for (from, origin) in [(9, 9), (2, 3)] {
        let mut sim = elected(3);
        let (forward, bounds) = (command_of(&sim, origin), sim.core(1).log_bounds());
        let refused = refusal(&forward, ForwardRefusal::NotMember);
        assert_eq!(answer(&mut sim, from, &forward), Some(refused), "from {from}");
        assert_eq!(sim.core(1).log_bounds(), bounds);
    }
}

/// The follower may have a higher limit. The header of a proposal does not count.
#[test]
fn the_leader_applies_its_own_size_limit_to_forwards() {
    const LIMIT: usize = 1024;
    let mut sim = Sim::new_with(3, 1, |config| config.max_request_bytes(LIMIT));
    sim.elect(1);
    let too_large = sim.propose(2, &"x".repeat(LIMIT + Payload::MAX_OVERHEAD));
    let largest = "y".repeat(LIMIT);
    sim.propose(2, &largest);
    sim.run_heartbeats();
    let refused = &sim.reports(2).refused;
    assert!(
        matches!(refused[..], [(id, ProposeError::TooLarge { .. })] if id == too_large),
        "{refused:?}"
    );
    assert_eq!(sim.lines(2), [largest]);
}

/// O29: the caller may have been told that the proposal failed.
#[test]
fn a_refused_forward_is_refused_again_when_the_reason_has_passed() {
    let mut sim = Sim::new_with(3, 1, |config| config.max_waiting_proposals(1));
    sim.elect(1);
    let forward = command_of(&sim, 2);
    let refused = Some(refusal(&forward, ForwardRefusal::Busy));
    sim.cut = vec![3];
    sim.core(1).handle_transfer(3).expect("a voter");
    sim.propose(1, "fills the queue");
    assert_eq!(answer(&mut sim, 2, &forward), refused);
    for _ in 0..3 {
        sim.run_heartbeats();
    }
    assert_eq!(answer(&mut sim, 2, &forward), refused);
    assert_eq!(sim.lines(1), ["fills the queue"]);
}

/// O29: if the late copy replaced the leader's record, an appended proposal would be refused.
#[test]
fn an_accepted_forward_is_accepted_again_even_after_a_copy_of_an_earlier_term() {
    let mut sim = elected(3);
    let forward = command_of(&sim, 2);
    let accepted = answer(&mut sim, 2, &forward);
    assert!(matches!(accepted, Some(ForwardReply::Accepted { .. })), "{accepted:?}");
    sim.core(1).handle_transfer(3).expect("a voter");
    let late = Forward { term: forward.term - 1, ..forward.clone() };
    let late_answer = answer(&mut sim, 2, &late);
    assert_eq!(answer(&mut sim, 2, &forward), accepted);
    assert_eq!(late_answer, Some(refusal(&late, ForwardRefusal::NotLeader { leader: 1 })));
}
