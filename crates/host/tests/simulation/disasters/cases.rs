//! One directed test for each rule of restores and rescues.

use std::assert_matches;
use std::collections::BTreeSet;

use oarlock_host::raftnode::membership::record::ConfChangeTransition;
use oarlock_host::raftnode::membership::{Change, ChangeEntry};
use oarlock_host::raftnode::storage::LogStore;
use oarlock_host::raftnode::wal::testing::{SimDisk, Unsynced};
use oarlock_host::{Error, Obstacle, RescuePlan, host_of};

use super::shards::Shard;
use super::site::{Site, TIMEOUT};
use crate::world::log_options;

/// The joint configuration stays until it is left.
pub(super) fn enter_joint(changes: Vec<Change>) -> ChangeEntry {
    ChangeEntry::joint(changes, ConfChangeTransition::Explicit)
}

pub(super) fn backup(keys: &[u64]) -> Shard {
    Shard { range: 0..100, keys: keys.iter().copied().collect() }
}

/// Starts `hosts` hosts, with group 1 on the first `voters` of them.
pub(super) fn site(hosts: u32, voters: u32) -> Site {
    let mut site = Site::new(hosts, 1);
    site.bootstrap(1, &Vec::from_iter(1..=voters), &backup(&[]));
    site.steps(10);
    site
}

pub(super) fn lead(site: &mut Site, host: u32) {
    let to = site.node(host, 1).expect("it runs").id();
    site.wait(site.leader(1).expect("it has one").transfer_leader(to)).expect("both run");
    site.steps(10);
}

pub(super) fn keys(site: &Site, host: u32) -> Vec<u64> {
    site.host(host).machines().keys().into_iter().collect()
}

fn winners(plan: &RescuePlan) -> Vec<(u64, u32)> {
    plan.groups.iter().map(|it| (it.group, it.host)).collect()
}

/// Five voters, of which 3 to 5 are lost. Only host 2 has the key 7.
fn two_survivors() -> Site {
    let mut site = site(5, 5);
    lead(&mut site, 3);
    site.partition(&[1]);
    site.command(3, 1, &[7]);
    site.lose(&[3, 4, 5]);
    site.partition(&[]);
    site
}

/// Begins a rescue on host 1, and cuts its power as soon as the condition `holds`.
fn interrupt(site: &mut Site, holds: impl Fn(&Site) -> bool) {
    let plan = site.plan(1).expect("all survivors answer");
    let call = site.host(1).rescue(&plan, TIMEOUT);
    site.until("the rescue has come so far", holds);
    site.start(1);
    assert_matches!(call.wait(), Err(Error::Stopped));
}

#[test]
fn founders_with_different_backups_refuse_each_other() {
    let mut site = Site::new(3, 1);
    for (host, keys) in [(1, &[5, 6][..]), (2, &[5, 6]), (3, &[5])] {
        site.host(host).restore(1, 1..=3, 0, &mut backup(keys)).expect("it is bootstrapped");
    }
    site.command(1, 1, &[7]);
    site.steps(100);
    assert_eq!([2, 3].map(|host| keys(&site, host)), [vec![5, 6, 7], vec![5]], "(H16)");
    assert_eq!(site.node(3, 1).expect("it runs").leader(), 0);
    site.host(1).restore(1, 1..=3, 0, &mut backup(&[5, 6])).expect("it may be repeated");
    let other = site.host(1).restore(1, 1..=3, 0, &mut backup(&[5]));
    assert_matches!(other, Err(Error::OtherFounders { group: 1 }));
    assert_matches!(site.host(1).create(1, 1..=3), Err(Error::OtherFounders { group: 1 }));
}

#[test]
fn a_plan_changes_nothing_and_a_refused_rescue_has_no_later_effect() {
    let mut site = two_survivors();
    let plan = site.plan(1).expect("all survivors answer");
    assert_eq!((winners(&plan), &plan.groups[0].rejoining[..]), (vec![(1, 2)], &[1][..]));
    assert!(plan.to_string().contains("group 1 goes on from host 2"), "{plan}");
    site.partition(&[1]);
    site.lost.remove(&5);
    site.start(5); // only host 2 can reach host 5
    site.network.0.lock().cuts.retain(|pair| [pair.0, pair.1].contains(&5));
    site.steps(10);
    let refused = site.wait(site.host(1).rescue(&plan, TIMEOUT));
    assert!(matches!(refused, Err(Error::HostAnswers { host: 5 })), "{refused:?} (H17)");
    site.lose(&[5]);
    site.steps(200);
    assert_matches!(site.leader(1), None);
    assert!(!site.is_held(1, 1));
    assert!(!site.is_held(2, 1));
}

#[test]
fn a_rescue_also_surveys_a_survivor_that_the_callers_log_does_not_list() {
    let mut site = site(4, 3);
    lead(&mut site, 2);
    site.stop(1);
    site.wait(site.host(2).move_member(1, 1, 4, TIMEOUT)).expect("a majority runs");
    site.command(4, 1, &[7]);
    site.lose(&[2, 3]);
    site.start(1);
    site.stop(4);
    let refused = site.plan(1);
    assert!(matches!(refused, Err(Error::HostSilent { host: 4 })), "{refused:?} (H17)");
    site.start(4);
    assert_eq!(winners(&site.rescue(1).expect("all survivors answer")), [(1, 4)]);
    assert_eq!((keys(&site, 4), site.voters(1)), (vec![7], [4].into()));
}

#[test]
fn a_rescue_prefers_a_later_term_to_a_longer_log() {
    let mut site = site(5, 5);
    lead(&mut site, 1);
    site.partition(&[1]);
    let cut_off = site.node(1, 1).expect("it runs");
    for key in 10..20 {
        drop(cut_off.propose(super::encode([key])));
    }
    site.command(3, 1, &[7]);
    site.lose(&[3, 4, 5]);
    site.partition(&[]);
    assert_eq!(winners(&site.rescue(1).expect("all survivors answer")), [(1, 2)], "(H18)");
    assert_eq!((keys(&site, 1), site.voters(1)), (vec![7], [1, 2].into()));
}

#[test]
fn a_write_that_the_survivor_does_not_know_to_be_committed_is_kept() {
    let mut site = site(3, 3);
    lead(&mut site, 2);
    site.stop(3);
    site.command(2, 1, &[7]);
    site.lose(&[2, 3]);
    assert_eq!(site.rescue(1).expect("it survives").groups[0].uncommitted, 1);
    assert_eq!(keys(&site, 1), [7], "(H18)");
}

#[test]
fn survivors_stay_held_across_crashes_until_the_rescue_is_resumed() {
    let mut site = two_survivors();
    interrupt(&mut site, |it| it.is_held(1, 1));
    site.steps(200);
    assert!(site.is_held(1, 1) && site.leader(1).is_none(), "(H18)");
    assert_matches!(site.host(1).restart(1), Err(_));
    assert!(site.is_held(1, 1));
    interrupt(&mut site, |it| it.leader(1).is_some());
    site.command(2, 1, &[8]);
    // The rescued member restarts, and does not get to apply its log.
    site.stalled.insert(2);
    site.start(2);
    assert_eq!(site.plan(1).expect("both answer").refused, [(1, Obstacle::Busy { host: 2 })]);
    site.stalled.clear();
    assert_eq!(winners(&site.rescue(1).expect("both answer")), []);
    assert_eq!((keys(&site, 1), site.voters(1)), (vec![7, 8], [1, 2].into()));
}

#[test]
fn the_other_survivor_keeps_its_data_for_a_disaster_in_the_middle_of_a_rescue() {
    let mut site = two_survivors();
    interrupt(&mut site, |it| it.leader(1).is_some());
    site.lose(&[2]);
    site.applied.lock().clear();
    assert_eq!(winners(&site.rescue(1).expect("it survives")), [(1, 1)]);
    site.command(1, 1, &[9]);
    site.start(2);
    site.until("the first winner ends", |it| it.failure(2).is_some());
    assert_eq!(keys(&site, 1), [9]);
}

#[test]
fn held_members_restart_unchanged_if_a_host_named_as_lost_returns_in_time() {
    let mut site = two_survivors();
    interrupt(&mut site, |it| it.is_held(1, 1));
    site.lost.remove(&3);
    site.start(3);
    assert_eq!(winners(&site.rescue(1).expect("all three answer")), []);
    site.command(1, 1, &[8]);
    assert_eq!((keys(&site, 1), site.voters(1).len()), (vec![7, 8], 5));
}

#[test]
fn a_host_that_was_added_after_a_rescue_refuses_the_lost_ones_too() {
    let mut site = site(3, 3);
    site.lose(&[2, 3]);
    site.rescue(1).expect("it survives");
    let new = site.add_host();
    site.until("they have met", |it| it.host(new).status().linked == [1]);
    site.stop(1);
    site.start(2);
    site.until("it ends (H17)", |it| it.failure(2).is_some());
    assert_matches!(site.try_start(2), Err(Error::DeclaredLost { by: 4 }));
}

#[test]
fn a_joint_configuration_needs_a_majority_of_both_halves() {
    let mut site = site(3, 3);
    site.bootstrap(2, &[1], &Shard { range: 100..200, keys: BTreeSet::new() });
    lead(&mut site, 1);
    let leader = site.leader(1).expect("it has one");
    site.steps(200); // removals wait until the members have been connected for a while
    let removals = enter_joint(vec![Change::Remove(2), Change::Remove(3)]);
    site.wait(leader.request_change(removals)).expect("all run");
    site.lose(&[2, 3]);
    assert_eq!(winners(&site.rescue(1).expect("it survives (H17)")), [(1, 1)], "(H17)");
    site.command(1, 1, &[7]);
}

#[test]
fn an_empty_survivor_is_refused_by_name_and_other_groups_are_rescued() {
    let mut site = site(3, 2);
    site.bootstrap(2, &[1, 2, 3], &Shard { range: 100..200, keys: BTreeSet::new() });
    site.partition(&[3]);
    site.wait(site.host(1).add_member(1, 3).expect("it runs")).expect("both voters run");
    site.stalled.extend([1, 2]); // so that they take no snapshot for the new member
    site.partition(&[]);
    site.until("it has joined", |it| it.node(3, 1).is_some());
    site.lose(&[1, 2]);
    let refused = [(1, Obstacle::Empty { host: 3 })];
    assert_eq!(site.plan(3).expect("it survives").refused, refused, "(H18)");
    assert_matches!(site.rescue(3), Err(Error::NotRescued { groups }) if groups == refused);
    site.command(3, 2, &[107]);
}

#[test]
fn a_parent_that_lacks_the_split_of_its_child_is_refused_by_name() {
    let mut site = site(4, 3);
    lead(&mut site, 2);
    site.partition(&[1]);
    site.command(2, 1, &[50, 2]);
    site.command(2, 2, &[57]);
    site.wait(site.host(2).move_member(2, 1, 4, TIMEOUT)).expect("a majority runs");
    site.lose(&[2, 3]);
    site.partition(&[]);
    let refused = [(1, Obstacle::LacksSplit { host: 1, child: 2 })];
    let outcome = site.rescue(1);
    assert!(
        matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
        "{outcome:?} (H18)"
    );
    assert_matches!(site.leader(1), None);
    assert!(site.node(1, 1).is_some());
    assert_eq!(keys(&site, 4), [57]);
}

/// This is the limit of H10: the old voter is gone, and the new voter does not know that the removal was committed.
#[test]
fn a_group_whose_other_voter_was_removed_is_rescued_without_a_lost_host() {
    let mut site = site(2, 2);
    site.command(1, 1, &[7]);
    site.host(1).remove(1).expect("it exists");
    site.until("it is gone", |it| it.host(1).status().removals == 0);
    site.steps(60);
    let done = site.rescue(1).expect("both answer");
    assert_eq!((winners(&done), done.lost), (vec![(1, 2)], vec![]));
    site.command(2, 1, &[8]);
    assert_eq!((keys(&site, 2), site.voters(1)), (vec![7, 8], [2].into()));
}

#[test]
fn a_founder_that_has_yet_to_start_counts_for_the_majority() {
    let mut site = Site::new(3, 1);
    site.host(1).restore(1, 1..=3, 0, &mut backup(&[5])).expect("it is bootstrapped");
    assert_eq!(winners(&site.plan(1).expect("all answer")), [], "(H17)");
    let (outcome, refused) = (site.rescue(1), [(1, Obstacle::NotStarted { host: 2 })]);
    assert!(
        matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
        "{outcome:?} (H17)"
    );
    site.host(2).restore(1, 1..=3, 0, &mut backup(&[5])).expect("it is bootstrapped");
    assert_eq!(winners(&site.rescue(1).expect("all answer")), []);
    assert!(site.leader(1).is_some());
}

#[test]
fn copies_are_rescued_under_a_new_history_and_the_hosts_they_came_from_are_refused() {
    let mut site = site(3, 3);
    let history = site.node(1, 1).expect("it runs").cluster().history();
    let mut copies = Vec::new();
    for host in [1, 3, 2] {
        site.start(host);
        site.command(host, 1, &[host.into()]);
        copies.push((host, site.disks[&host].after(Unsynced::Kept)));
    }
    for host in 1..=3 {
        site.stop(host);
    }
    let original = site.disks[&3].after(Unsynced::Kept);
    site.disks.extend(copies);
    site.restore = Some("first".into());
    for host in 1..=3 {
        site.start(host);
    }
    site.steps(100);
    assert!(site.leader(1).is_none(), "copies have elected a leader (H19)");
    assert_matches!(site.host(1).create(2, [1]), Err(Error::Restoring));
    assert_eq!(winners(&site.rescue(1).expect("all answer")), [(1, 2)]);
    let leader = site.leader(1).expect("it has one");
    assert_ne!(leader.cluster().history(), history);
    assert_eq!(host_of(leader.id()), 2);
    assert_eq!((keys(&site, 1), site.voters(1)), (vec![1, 2, 3], [1, 2, 3].into()));
    site.host(1).create(2, [1]).expect("the restore is complete");
    site.start(1);
    assert!(site.node(1, 1).is_some(), "the same name restores once");

    site.stop(3);
    site.disks.insert(3, original);
    site.lost.insert(3); // so that it starts without the setting
    site.start(3);
    site.steps(100);
    assert!(site.host(3).status().linked.is_empty(), "an original is heard (H19)");
    site.command(1, 1, &[4]);
}

/// The parent's copies are equal, but only host 3 has applied the split. Host 1 applies it after its rescue.
#[test]
fn a_newer_copy_of_a_child_supersedes_the_child_forked_by_a_rescued_parent() {
    let mut site = site(3, 3);
    lead(&mut site, 3);
    site.stalled.insert(1);
    site.command(3, 1, &[50, 2]);
    site.command(3, 2, &[57]);
    site.lose(&[2]);
    let copies = [1, 3].map(|host| (host, site.disks[&host].after(Unsynced::Kept)));
    for host in [1, 3] {
        site.stop(host);
    }
    site.disks.extend(copies);
    site.restore = Some("first".into());
    for host in [1, 3] {
        site.start(host);
    }
    interrupt(&mut site, |it| it.node(1, 1).is_some() && it.node(3, 2).is_some());
    site.stalled.clear();
    site.until("it has split", |it| it.host(1).groups() == [1, 2]);

    assert!(site.is_held(1, 2), "a second child runs (H19)");
    site.rescue(1).expect("both answer");
    assert_eq!((keys(&site, 1), site.voters(2)), (vec![57], [1, 3].into()));
}

#[test]
fn a_rescue_is_interrupted_when_another_rescue_reaches_a_host() {
    let mut site = two_survivors();
    let plan = site.plan(1).expect("both answer");
    let first = site.host(1).rescue(&plan, TIMEOUT);
    site.steps(4);
    let second = site.host(2).rescue(&plan, TIMEOUT);
    let first = site.wait(first);
    assert!(matches!(first, Err(Error::RescueInterrupted)), "{first:?} (H18)");
    assert_eq!(winners(&site.wait(second).expect("both answer")), [(1, 2)]);
}

#[test]
fn a_child_that_is_split_off_after_its_rescue_elsewhere_is_replaced() {
    let mut site = site(5, 5);
    lead(&mut site, 1);
    site.steps(200); // removals wait until the members have been connected for a while
    site.stalled.insert(2);
    site.command(1, 1, &[50, 2]);
    site.command(1, 2, &[57]);

    for member in [4, 5] {
        let parent = site.node(1, 1).expect("it runs");
        site.wait(parent.change_members(Change::Remove(member))).expect("all run");
    }

    site.lose(&[3, 4, 5]);
    let plan = site.plan(1).expect("both answer");
    assert_eq!(winners(&plan), [(2, 1)]);

    let call = site.host(1).rescue(&plan, TIMEOUT);
    site.until("the child is rescued", |it| it.voters(2) == [1].into());
    site.stalled.clear();
    site.wait(call).expect("both answer");
    assert_eq!((keys(&site, 2), site.voters(2)), (vec![57], [1, 2].into()));
}

/// The version of a host's record, as it would be after a power cut.
fn record_version(site: &Site, host: u32) -> u8 {
    let disk = site.disks[&host].after(Unsynced::Random(0));
    let log = log_options(&disk, None).open_or_create("/data/log").expect("it opens");
    log.open_group(0).expect("it has a record").state().expect("it is read").metadata[1]
}

#[test]
fn earlier_releases_cannot_open_a_directory_with_rescue_state() {
    let mut site = two_survivors();
    interrupt(&mut site, |it| it.is_held(1, 1));
    assert_eq!(record_version(&site, 1), 2, "with a mark (H17)");
    site.lost.remove(&3);
    site.start(3);
    site.rescue(1).expect("all three answer");
    assert_eq!(record_version(&site, 1), 1, "without marks and lost hosts");
    site.lose(&[3]);
    site.rescue(1).expect("both answer");
    assert_eq!(record_version(&site, 1), 2, "with lost hosts (H17)");
    site.start(3);
    site.until("it ends", |it| it.failure(3).is_some());
    assert_eq!(record_version(&site, 3), 2, "as a lost host (H17)");
}

/// Group 1 is bootstrapped on three hosts. Then host 1 restarts from a copy, and the others have empty directories.
fn one_copy() -> Site {
    let mut site = site(3, 3);
    site.command(1, 1, &[7]);
    site.steps(10);
    for host in 1..=3 {
        site.stop(host);
    }
    site.disks.extend([2, 3].map(|host| (host, SimDisk::new())));
    site.restore = Some("first".into());
    site
}

#[test]
fn hosts_with_empty_directories_bootstrap_nothing_during_a_restore() {
    let mut site = one_copy();
    let is_refused =
        |site: &Site, host| matches!(site.host(host).create(1, 1..=3), Err(Error::Restoring));
    site.start(2);
    assert!(is_refused(&site, 2), "with the setting (H19)");

    site.start(1);
    let name = site.restore.take();
    site.start(3);
    site.until("it has probed", |it| it.host(3).status().linked == [1, 2]);
    assert!(is_refused(&site, 3), "without the setting (H19)");

    site.rescue(1).expect("all answer");
    assert_eq!(site.voters(1), [1, 2, 3].into());
    site.restore = name;
    let new = site.add_host();
    site.until("it has met all", |it| it.host(new).status().linked == [1, 2, 3]);
    for host in [1, 2, new] {
        site.host(host).create(2, [1, 2, new]).expect("the restore is complete");
    }
    site.rescue(1).expect("all answer");
    site.host(3).create(3, [3]).expect("it has heard of the end");
}

#[test]
fn absent_founders_do_not_bootstrap_a_group_again_after_a_resumed_rescue() {
    let mut site = one_copy();
    for host in 1..=3 {
        site.start(host);
    }
    interrupt(&mut site, |it| it.leader(1).is_some());
    site.rescue(1).expect("all answer");
    for host in [2, 3] {
        site.start(host);
        let again = site.host(host).restore(1, 1..=3, 0, &mut backup(&[])).map(|it| it.id());
        assert!(matches!(again, Err(Error::Removed { group: 1 })), "{again:?} (H18)");
    }
}

#[test]
fn a_survivor_that_was_removed_keeps_its_data_until_the_rescued_one_leads() {
    let mut site = site(4, 4);
    lead(&mut site, 1);
    site.steps(200); // removals wait until the members have been connected for a while
    site.stop(2);
    let leader = site.leader(1).expect("it has one");

    site.wait(leader.change_members(Change::Remove(2))).expect("a majority runs");
    site.command(1, 1, &[7]);
    for host in 1..=4 {
        site.stop(host);
    }
    site.lose(&[3, 4]);
    site.restore = Some("first".into());
    for host in [1, 2] {
        site.start(host);
    }
    let plan = site.plan(2).expect("both answer");

    site.stalled.insert(1);
    let call = site.host(2).rescue(&plan, TIMEOUT);
    site.until("it is forced", |it| it.node(1, 1).is_some());
    assert!(site.is_held(2, 1), "(H18)");

    site.stalled.clear();
    site.wait(call).expect("both answer");
    assert_eq!((site.host(2).groups(), site.voters(1)), (vec![], [1].into()));
}

#[test]
fn a_removed_member_with_entries_left_to_apply_is_refused_by_name() {
    let mut site = site(3, 3);
    lead(&mut site, 2);
    site.stop(3);
    site.command(2, 1, &[7]); // the host cannot tell an unapplied command from a split
    site.lose(&[2, 3]);
    site.host(1).remove(1).expect("it exists");
    let refused = [(1, Obstacle::Leaving { host: 1 })];
    assert_eq!(site.plan(1).expect("it survives").refused, refused, "(H18)");

    site.restore = Some("first".into());
    site.start(1);
    site.steps(200);
    let outcome = site.rescue(1);
    assert!(
        matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
        "{outcome:?} (H18)"
    );
    site.host(1).remove(1).expect("it is given up");
    site.rescue(1).expect("nothing is left");
}

#[test]
fn a_plan_leaves_a_member_alone_that_was_restarted_after_a_rescue_had_stopped_it() {
    let mut site = two_survivors();
    let (plan, node) = (site.plan(1).expect("both answer"), site.node(2, 1).expect("it runs"));
    drop(site.host(1).rescue(&plan, TIMEOUT));
    site.until("it has stopped", |_| node.end().is_some());
    site.start(1);
    site.steps(10);
    let node = site.host(2).restart(1).expect("it has no mark yet");
    site.plan(1).expect("both answer");
    assert_matches!(node.end(), None);
    assert!(!site.is_held(2, 1));
}

/// The orders and reports for these groups do not fit into one message.
#[test]
fn a_rescue_of_many_groups_batches_its_messages_and_syncs() {
    let mut site = Site::new(2, 1);
    for (host, group) in (1..=2).flat_map(|host| (1..=300).map(move |group| (host, group))) {
        let mut backup = Shard { range: group..group + 1, keys: [group].into() };
        site.host(host).restore(group, 1..=2, 0, &mut backup).expect("it is bootstrapped");
    }
    site.until("all have a leader", |it| it.host(1).status().leaderless == 0);
    site.steps(20);
    site.lose(&[2]);
    let syncs = |site: &Site| site.processes[&1].log().wal().stats().syncs;
    let before = syncs(&site);
    assert_eq!(site.rescue(1).expect("it survives").groups.len(), 300);
    assert_eq!(site.host(1).status().leading, 300);
    assert!(syncs(&site) - before < 100, "{} syncs", syncs(&site) - before);
}

/// A group splits at key 50, with a child id for which host 1 has a tombstone. Host 1 pauses, host 2 splits and goes
/// on, and the others are lost before they have split.
fn a_paused_survivor(voters: u32) -> Site {
    let (mut site, others) = (site(voters, voters), Vec::from_iter(3..=voters));
    site.bootstrap(8, &[1], &Shard { range: 200..300, keys: [].into() });
    site.command(1, 8, &[250, 9]);
    site.host(1).remove(9).expect("it exists");
    site.until("it is destroyed", |it| it.host(1).status().removals == 0);
    lead(&mut site, 2);
    site.command(2, 1, &[70]);
    site.applied.lock().clear();
    site.stalled.extend(&others);
    site.command(2, 1, &[50, 9]);
    site.until("it pauses", |it| it.node(1, 1).is_some_and(|node| node.end().is_some()));
    site.command(2, 1, &[7]);
    site.lose(&others);
    site
}

#[test]
fn a_paused_survivor_with_the_only_copy_of_a_child_is_refused_by_name() {
    let mut site = a_paused_survivor(5);
    site.host(2).remove(9).expect("it exists");
    site.host(2).discard_unapplied(9).expect("it waits for a majority");
    site.until("it is destroyed", |it| it.host(2).status().removals == 0);
    let plan = site.plan(1).expect("all survivors answer");
    assert_eq!(plan.refused, [(1, Obstacle::Paused { host: 1 })], "(H18)");
    let child = site.host(1).rename_child(1).expect("it is paused");
    site.until("it splits", |it| it.node(1, child).is_some());
    site.rescue(1).expect("nothing is in the way");
    site.command(1, child, &[71]);
    assert_eq!(keys(&site, 1), [7, 70, 71]);
}

#[test]
fn a_child_that_survives_under_both_its_ids_is_rescued_under_one() {
    for voters in [3, 5] {
        let mut site = a_paused_survivor(voters);
        let second = site.host(1).rename_child(1).expect("it is paused");
        site.until("it splits", |it| it.node(1, second).is_some());
        let plan = site.plan(1).expect("all survivors answer");
        assert_eq!(plan.refused, [(9, Obstacle::SameChild { other: second })], "(H18)");
        site.host(2).remove(9).expect("it exists");
        site.rescue(1).expect("nothing is in the way");
        site.command(1, second, &[71]);
        assert!(site.leader(9).is_none());
    }
}
