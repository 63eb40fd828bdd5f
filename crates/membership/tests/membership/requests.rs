//! Conditions, demotions, later promotions and limits of learners, each on its way through a log entry.

use std::assert_matches;

use oarlock_membership::record::{ConfChangeTransition, ConfChangeV2};
use oarlock_membership::{
    Change, ChangeError, ChangeRequest, Cluster, Configuration, EntryKind, EntryView, Member,
    ReadFault,
};
use prost::Message;

type State = (Cluster, Configuration);

fn member(id: u64) -> Member {
    Member::new(id, [format!("http://m{id}:1")])
}

fn read(kind: EntryKind, data: &[u8]) -> Result<ChangeRequest, ReadFault> {
    let read = ChangeRequest::read(&EntryView { index: 1, term: 1, kind, data });
    Ok(read.map_err(|error| error.fault)?.expect("a conf change"))
}

fn apply((cluster, configuration): &mut State, request: ChangeRequest) -> Result<(), ChangeError> {
    let (kind, data) = request.encode();
    *configuration = cluster.apply_request(configuration, &read(kind, &data).expect("readable"))?;
    Ok(())
}

/// The voters 1 to `count`.
pub(crate) fn voters(count: u64) -> State {
    let mut state = (Cluster::new(7), Configuration::default());
    for id in 1..=count {
        apply(&mut state, ChangeRequest::new(Change::AddVoter(member(id)))).expect("new");
    }
    state
}

#[test]
fn a_plain_request_has_the_bytes_of_its_entry() {
    let request = ChangeRequest::new(Change::Remove(1));
    assert_eq!(request.encode(), request.entry().encode());
    assert!(!request.entry().leaves_joint());
}

#[test]
fn a_change_without_a_context_is_a_plain_request() {
    let request = read(EntryKind::ConfChangeV2, b"").expect("raft-rs proposes this");
    assert!(request.is_plain(), "{request:?}");
    assert!(request.entry().leaves_joint(), "{request:?}");
}

#[test]
fn a_request_that_expects_other_members_is_refused() {
    let mut state = voters(3);
    let [first, second] =
        [2, 3].map(|id| ChangeRequest::new(Change::Remove(id)).expecting(&state.0));
    assert_eq!(apply(&mut state, first), Ok(()));
    assert_eq!(apply(&mut state, second), Err(ChangeError::OtherMembers));
}

#[test]
fn a_late_promotion_undoes_neither_a_demotion_nor_a_removal() {
    let (promote, remove) =
        (ChangeRequest::promote_awaited(2), ChangeRequest::new(Change::Remove(2)));
    for requests in [vec![promote.clone(), ChangeRequest::demote(2)], vec![remove]] {
        let mut state = voters(1);
        apply(&mut state, ChangeRequest::add_future_voter(member(2))).expect("new");
        for request in requests {
            apply(&mut state, request).expect("valid");
        }
        assert_eq!(
            apply(&mut state, promote.clone()),
            Err(ChangeError::PromotionNotAwaited { id: 2 })
        );
    }
}

#[test]
fn a_demotion_needs_a_voter_another_voter_and_room_within_the_limit_of_its_request() {
    let mut state = voters(3);
    let own_limit = state.0.max_learners();
    for (id, limit, result) in [
        (3, 0, Err(ChangeError::TooManyLearners { max: 0 })),
        (3, 1, Ok(())),
        (3, 2, Err(ChangeError::NotVoter { id: 3 })),
        (2, 2, Ok(())),
        (1, 3, Err(ChangeError::LastVoter { id: 1 })),
    ] {
        assert_eq!(apply(&mut state, ChangeRequest::demote(id).with_max_learners(limit)), result);
        assert_eq!(state.0.max_learners(), own_limit);
    }
}

#[test]
fn a_demotion_inside_a_joint_change_is_unreadable() {
    let (kind, data) = ChangeRequest::demote(2).encode();
    let mut change = ConfChangeV2::decode(data).expect("decodes");
    change.transition = ConfChangeTransition::Explicit as i32;
    assert_matches!(read(kind, &change.encode_to_vec()), Err(ReadFault::Intent));
}
