//! Requests about members that need a level, and the profiles of members.

use std::assert_matches;

use oarlock_raftnode::error::ChangeMembersError;
use oarlock_raftnode::membership::{Change, ChangeEntry, ChangeError, Profile};

use crate::support::{TestCluster, WAIT_TIMEOUT, config, member, wait_for};

/// The id of a member that joins a [`TestCluster`].
const JOINER: u64 = 9;

#[test]
fn a_new_cluster_takes_a_future_voter_at_once_but_no_order_of_a_rescue() {
    let mut cluster = TestCluster::new(1, config());
    let node = cluster.handle(cluster.ids()[0]).clone();
    let order = ChangeEntry::new(Change::Remove(JOINER)).ordered_by_rescue(1);
    assert_matches!(node.request_change(order).wait(), Err(ChangeMembersError::RescueOrder));

    node.add_voter(member(JOINER)).wait().expect("it is added");
    cluster.join(&member(JOINER));
    assert_eq!(cluster.handle(JOINER).until_voter(JOINER, WAIT_TIMEOUT).wait(), Ok(JOINER));
}

#[test]
fn a_profile_reaches_every_member_and_outlives_the_log() {
    let mut cluster = TestCluster::new(2, config());
    let [first, second] = cluster.ids()[..] else { panic!("two members") };
    cluster.elect(first);
    let profile = Profile::new().with_priority(5).with_label("zone", "north").expect("small");
    cluster.handle(second).publish_profile(profile.clone()).wait().expect("published");
    wait_for("the preferred leader", || {
        let _ = cluster.handle(first).transfer_to_preferred().wait(); // repeated until the leader has the profile
        (cluster.handle(first).leader() == second).then_some(())
    });
    cluster.handle(first).snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
    cluster.crash(first);
    cluster.restart(first);
    assert_eq!(cluster.handle(first).cluster().profile(second), &profile);
    let large = profile.with_label("rack", "x".repeat(Profile::MAX_LABEL_BYTES));
    assert_matches!(large, Err(ChangeError::LabelsTooLarge { .. }));
}
