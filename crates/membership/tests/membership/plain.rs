//! The conf changes of a plain raft-rs loop, which promotes and demotes a member by adding it again.

use oarlock_membership::record::{ConfChangeTransition, ConfState};
use oarlock_membership::{
    Change, ChangeEntry, ChangeError, Cluster, Configuration, HardState, Member, PlannedEntry,
    StandalonePlan, Survivor, UncommittedTail,
};
use proptest::prelude::*;

fn member(id: u64) -> Member {
    Member { id, ..Member::default() }
}

fn entry() -> impl Strategy<Value = ChangeEntry> {
    let change = || {
        prop_oneof![
            3 => (1..5u64).prop_map(|id| Change::AddVoter(member(id))),
            3 => (1..5u64).prop_map(|id| Change::AddLearner(member(id))),
            1 => (1..5u64).prop_map(Change::Remove),
        ]
    };
    prop_oneof![
        5 => change().prop_map(ChangeEntry::new),
        1 => prop::collection::vec(change(), 1..4)
            .prop_map(|changes| ChangeEntry::joint(changes, ConfChangeTransition::Explicit)),
        2 => Just(ChangeEntry::leave_joint()),
    ]
}

#[test]
fn a_plain_entry_cannot_add_a_removed_id_or_take_the_last_voter() {
    let (mut cluster, mut configuration) = (Cluster::new(7), Configuration::default());
    for change in [Change::AddVoter(member(1)), Change::AddVoter(member(2)), Change::Remove(2)] {
        configuration =
            cluster.apply_plain_entry(&configuration, &ChangeEntry::new(change)).expect("valid");
    }
    for (change, error) in [
        (Change::AddVoter(member(2)), ChangeError::Removed { id: 2 }),
        (Change::Remove(1), ChangeError::LastVoter { id: 1 }),
        (Change::AddLearner(member(1)), ChangeError::LastVoter { id: 1 }),
    ] {
        assert_eq!(
            cluster.apply_plain_entry(&configuration, &ChangeEntry::new(change)),
            Err(error)
        );
    }
}

#[test]
fn a_member_keeps_its_urls_through_its_roles_and_only_plain_entries_change_them() {
    let first = Member { peer_urls: vec!["http://m2:1".into()], ..member(2) };
    let (mut cluster, mut configuration) = (Cluster::new(7), Configuration::default());
    for (change, voters) in [
        (Change::AddVoter(member(1)), 1),
        (Change::AddLearner(first.clone()), 1),
        (Change::AddVoter(member(2)), 2),
        (Change::AddVoter(member(2)), 2),
        (Change::AddLearner(member(2)), 1),
    ] {
        let (is_known, entry) = (cluster.member(change.id()).is_some(), ChangeEntry::new(change));
        assert_eq!(cluster.clone().apply_entry(&configuration, &entry).is_err(), is_known);
        configuration = cluster.apply_plain_entry(&configuration, &entry).expect("as raft-rs");
        assert_eq!((cluster.voters().count(), configuration.voters().len()), (voters, voters));
    }
    assert_eq!(cluster.member(2).expect("a learner").peer_urls, first.peer_urls);
    let last = ChangeEntry::new(Change::AddLearner(member(1)));
    cluster.apply_plain_entry(&configuration, &last).expect_err("the last voter");
}

proptest! {
    #[test]
    fn members_follow_the_configuration_and_a_rescue_leaves_the_survivor(
        entries in prop::collection::vec(entry(), 0..20),
        own in 1..5u64,
    ) {
        let (mut cluster, mut configuration) = (Cluster::new(7), Configuration::default());
        let mut apply = |entry: &PlannedEntry| {
            let change = ChangeEntry::read(&entry.view()).expect("readable").expect("a conf change");
            let before = cluster.clone();
            match cluster.apply_plain_entry(&configuration, &change) {
                Ok(next) => configuration = next,
                Err(_) => assert_eq!(cluster, before),
            }
            cluster.agrees_with(&configuration.to_conf_state()).expect("in step");
            configuration.to_conf_state()
        };
        let founder = ChangeEntry::new(Change::AddVoter(member(1)));
        let log: Vec<_> = (1..).zip([founder].iter().chain(&entries)).map(|(index, entry)| {
            let (kind, data) = entry.encode();
            PlannedEntry { index, term: 1, kind, data }
        }).collect();
        let before = log.iter().map(&mut apply).last();

        let survivor = Survivor {
            member: &member(own),
            cluster_id: 7,
            cluster: Some(&Cluster::new(7)),
            conf: &ConfState::default(),
            snapshot_index: 0,
            snapshot_term: 0,
            hard_state: HardState { term: 1, vote: 0, commit: log.len() as u64 },
        };
        let views = log.iter().map(PlannedEntry::view);
        let plan = StandalonePlan::of_plain_entries(&survivor, views, UncommittedTail::Keep, 1, |_, _| ());
        let after = plan.expect("a plan").appended.iter().map(apply).last().or(before);
        prop_assert_eq!(after, Some(ConfState { voters: vec![own], ..ConfState::default() }));
    }
}
