//! Future voters, expected members and demotions (M4 to M6, L10).

use std::assert_matches;

use oarlock_core::{Busy, ChangeMembersError, ProposeError, Role};
use oarlock_membership::{Change, ChangeError, ChangeRequest};

use crate::support::member;
use crate::support::sim::{Sim, elected};

/// The election timeout of a [`Sim`].
pub(crate) const ELECTION_TICKS: usize = 10;

/// Lets ticks pass on all members, and does what the driver does after each.
pub(crate) fn pass_ticks(sim: &mut Sim, ticks: usize) {
    for _ in 0..ticks {
        for id in sim.cluster.running() {
            sim.tick(id);
            let proposal = sim.node_mut(id).next_id();
            sim.core(id).propose_awaited_promotion(|| proposal);
            sim.settle();
        }
    }
}

fn voters(sim: &Sim, at: u64) -> Vec<u64> {
    sim.node(at).core.status().voters
}

fn refusal(sim: &mut Sim, request: ChangeRequest) -> Option<ChangeError> {
    sim.change(1, request);
    sim.settle();
    match sim.reports(1).changed.last() {
        Some((_, Err(ChangeMembersError::Refused(error)))) => Some(error.clone()),
        _ => None,
    }
}

#[test]
fn a_future_voter_is_promoted_under_a_later_leader_and_only_once_it_runs() {
    let mut sim = elected(3);
    sim.change(1, ChangeRequest::add_future_voter(member(4)));
    pass_ticks(&mut sim, 5 * ELECTION_TICKS);
    assert_eq!(voters(&sim, 1), [1, 2, 3]);
    for id in 1..=3 {
        sim.snapshot(id);
        sim.crash(id, 0);
    }
    sim.cut.push(1);
    sim.join(4, 2);
    pass_ticks(&mut sim, 10 * ELECTION_TICKS);
    assert_eq!(voters(&sim, 2), [1, 2, 3, 4], "the wish was forgotten");
    assert!(!sim.core(2).cluster().awaits_promotion(4));
}

#[test]
fn a_future_voter_that_has_the_log_and_does_not_apply_it_stays_a_learner() {
    let mut sim = elected(1);
    sim.change(1, ChangeRequest::add_future_voter(member(2)));
    sim.settle();
    sim.join(2, 1);
    sim.tick(1);
    sim.settle();
    assert!(sim.core(2).cluster().awaits_promotion(2));
    sim.propose(1, "never applied on the learner");
    for _ in 0..5 {
        sim.deliver_and_write();
    }
    for _ in 0..5 {
        sim.tick(2);
        sim.core(2).propose_awaited_promotion(|| panic!("promoted before it has applied its log"));
    }
    pass_ticks(&mut sim, 3);
    assert_eq!(voters(&sim, 1), [1, 2]);
}

#[test]
fn a_change_takes_effect_only_among_the_members_that_it_expects() {
    let mut sim = elected(3);
    let seen = sim.core(1).cluster().clone();
    assert_eq!(refusal(&mut sim, ChangeRequest::demote(3).expecting(&seen)), None);
    let outdated = ChangeRequest::new(Change::Remove(2)).expecting(&seen);
    assert_eq!(refusal(&mut sim, outdated), Some(ChangeError::OtherMembers));
    let late = refusal(&mut sim, ChangeRequest::promote_awaited(3));
    assert_eq!(late, Some(ChangeError::PromotionNotAwaited { id: 3 }));
    assert_eq!(refusal(&mut sim, ChangeRequest::demote(3)), Some(ChangeError::NotVoter { id: 3 }));
    assert_eq!(
        refusal(&mut sim, ChangeRequest::demote(1)),
        Some(ChangeError::TooManyLearners { max: 1 })
    );
    assert_eq!(
        refusal(&mut elected(1), ChangeRequest::demote(1)),
        Some(ChangeError::LastVoter { id: 1 })
    );
    assert_eq!(voters(&sim, 3), [1, 2]);
}

#[test]
fn a_leader_hands_over_before_it_becomes_a_learner() {
    for caller in 1..=3 {
        let mut sim = elected(3);
        let id = sim.change(caller, ChangeRequest::demote(1));
        sim.settle(); // no tick passes, so no election timeout either
        assert_eq!(sim.leader(), Some(2), "no successor");
        assert!(
            matches!(sim.reports(caller).changed[..], [(answered, Ok(()))] if answered == id),
            "through {caller}"
        );
        assert_eq!(voters(&sim, 1), [2, 3]);
    }
}

#[test]
fn a_leader_whose_successor_does_not_take_over_stays_a_voter() {
    let mut sim = elected(3);
    sim.cut.push(2);
    let id = sim.change(1, ChangeRequest::demote(1));
    pass_ticks(&mut sim, 3 * ELECTION_TICKS / 2);
    assert_eq!(sim.reports(1).refused, [(id, ProposeError::Busy(Busy::NoSuccessor))]);
    assert_eq!(voters(&sim, 1), [1, 2, 3]);
}

#[test]
fn a_member_that_is_elected_before_its_demotion_is_applied_steps_down() {
    let mut sim = elected(3);
    sim.cut.push(3);
    sim.change(1, ChangeRequest::demote(2));
    sim.deliver_and_write(); // only member 2 has the entry, so only it can follow member 1
    sim.cut = vec![1];
    for _ in 0..6 * ELECTION_TICKS {
        pass_ticks(&mut sim, 1);
        let status = sim.core(2).status();
        assert!(status.role != Role::Leader || status.voters.contains(&2), "a learner leads");
    }
    assert!(sim.reports(2).roles.iter().any(|(_, role)| *role == Role::Leader));
    assert_eq!(voters(&sim, 2), [1, 3]);

    sim.cut.clear();
    pass_ticks(&mut sim, 6 * ELECTION_TICKS);
    assert_matches!(sim.leader(), Some(1 | 3));
}
