//! Hosts 1 and 2 commit a split, and host 2 loses power before it learns of the commit. Nothing makes host 2 discard
//! that entry, so the child's keys survive the loss of host 1 (H13).

use std::assert_matches;
use std::time::Duration;

use oarlock_host::raftnode::membership::{Change, ChangeRequest, Member};
use oarlock_host::raftnode::wal::testing::Unsynced;
use oarlock_host::{Awaited, Error, Obstacle};

use super::cases::{keys, lead, site};
use super::shards::{Shard, encode};
use super::site::{Site, TIMEOUT};

pub(super) const PARENT: u64 = 1;
pub(super) const CHILD: u64 = 2;
/// The child gets the keys from `MIDDLE` on, and has `KEY` from its parent.
pub(super) const MIDDLE: u64 = 50;
const KEY: u64 = 57;
/// The number of steps in ten seconds.
pub(super) const LONG: u32 = 200;

/// Host 1 leads the parent, and all voters have `KEY`.
pub(super) fn with_key(hosts: u32, voters: u32) -> Site {
    let mut site = site(hosts, voters);
    lead(&mut site, 1);
    site.command(1, PARENT, &[KEY]);
    site.steps(10);
    site
}

/// Host 1 applies a command. The `followers` acknowledge it, and lose their power before they have stored its commit.
fn commit_and_stop(site: &mut Site, followers: &[u32], group: u64, command: &[u64]) {
    site.stalled.extend(followers);
    site.command(1, group, command);
    for host in followers {
        let disk = site.disks[host].after(Unsynced::Lost);
        site.stop(*host);
        site.disks.insert(*host, disk);
    }
    site.stalled.clear();
}

/// Stops a member, so that it sends neither invitations nor snapshots.
pub(super) fn silence(site: &mut Site, host: u32, group: u64) {
    let node = site.node(host, group).expect("it runs");
    site.wait(node.request_shutdown(Duration::ZERO)).expect("it stops");
}

fn compact(site: &mut Site, host: u32) {
    let node = site.node(host, PARENT).expect("it runs");
    site.wait(node.compact_log(node.vitals().applied, TIMEOUT)).expect("its disk works");
}

pub(super) fn delete(site: &mut Site, host: u32) {
    site.wait(site.host(host).remove_everywhere(PARENT, TIMEOUT)).expect("no host fails");
}

pub(super) fn awaited(site: &Site, host: u32) -> Vec<Awaited> {
    site.host(host).removed_members().into_iter().map(|member| member.waits_for).collect()
}

/// Only host 1 has the child, and only host 2 has the parent's state from before the split. Host 3 is down.
fn split_without_host_3(mut site: Site) -> Site {
    site.stop(3);
    commit_and_stop(&mut site, &[2], PARENT, &[MIDDLE, CHILD]);
    silence(&mut site, 1, CHILD);
    site
}

fn skip_split_on_host_3(site: &mut Site) {
    compact(site, 1);
    site.start(3);
    let node = site.node(3, PARENT).expect("it runs");
    site.until("it has restored a snapshot", |_| node.stats().snapshots_installed == 1);
}

/// Lets the silenced member on host 1 invite host 3, and silences it again before it sends a snapshot.
fn start_empty_on_host_3(site: &mut Site, group: u64) {
    site.host(1).restart(group).expect("it has stopped");
    site.until("it is invited", |it| it.node(3, group).is_some());
    silence(site, 1, group);
    assert_eq!(site.node(3, group).expect("it runs").vitals().applied, 0, "it is not empty");
}

/// As [`split_without_host_3`], and host 3 has skipped the split by a snapshot. It leads the parent in a later term
/// than the split's.
pub(super) fn skipped_by_host_3(site: Site) -> Site {
    let mut site = split_without_host_3(site);
    skip_split_on_host_3(&mut site);
    site.command(3, PARENT, &[7]);
    lead(&mut site, 3);
    site.command(3, PARENT, &[8]);
    site
}

#[track_caller]
pub(super) fn assert_child_serves(site: &mut Site, host: u32) {
    let has_key = |it: &Site| it.node(host, CHILD).is_some() && keys(it, host).contains(&KEY);
    site.until("the child has its key (H13)", has_key);
    site.until("the child has a leader (H13)", |it| it.leader(CHILD).is_some());
    site.command(host, CHILD, &[KEY + 1]);
}

#[test]
fn a_member_applies_its_split_before_it_installs_a_snapshot() {
    let mut site = skipped_by_host_3(with_key(3, 3));
    compact(&mut site, 3);
    site.lose(&[1]);
    site.start(2);
    assert_child_serves(&mut site, 3);
    site.until("the parent has caught up", |it| keys(it, 2).contains(&8));
    assert_eq!(site.node(2, PARENT).expect("it runs").stats().snapshots_installed, 1);
}

/// Host 2 would make no child, because it is not a member at the split's entry.
#[test]
fn a_voter_that_is_being_replaced_does_not_commit_a_split_in_place_of_its_successor() {
    let mut site = with_key(4, 3);
    site.stop(3);
    site.stalled.insert(1);
    let leader = site.node(1, PARENT).expect("it runs");
    let successor = Member::new(1 << 32 | 4, ["http://4.host.invalid:1"]);
    let request = ChangeRequest::joint(vec![Change::AddVoter(successor), Change::Remove(2)]);
    let change = leader.request_change(request);
    site.steps(3);
    let split = leader.propose(encode(vec![MIDDLE, CHILD]));

    site.steps(3);
    site.stalled.clear();
    site.wait(split).expect("a majority runs");
    silence(&mut site, 1, CHILD);
    site.wait(change).expect("a majority runs");
    site.steps(LONG);
    site.lose(&[1]);
    site.start(3);
    assert_child_serves(&mut site, 4);
}

/// The parent has moved from host 2 to host 4, and host 1 is lost.
fn moved_off_host_2() -> Site {
    let mut site = skipped_by_host_3(with_key(4, 3));
    site.wait(site.host(3).move_member(PARENT, 2, 4, TIMEOUT)).expect("a majority runs");
    site.lose(&[1]);
    site
}

#[test]
fn a_member_applies_its_split_before_it_obeys_its_removal() {
    let mut site = moved_off_host_2();
    site.start(2);
    assert_child_serves(&mut site, 3);
    site.until("the parent has left", |it| it.host(2).groups() == [CHILD]);
}

#[test]
fn a_failed_member_with_an_unapplied_split_is_not_replaced_by_its_successor() {
    let mut site = moved_off_host_2();
    site.damage.lock().insert((2, PARENT));
    site.start(2);
    let moved = site.host(3).move_member(PARENT, 1, 2, TIMEOUT);
    site.steps(LONG);
    assert_eq!(site.host(2).status().down, [PARENT], "(H13)");
    site.damage.lock().clear();
    site.host(2).restart(PARENT).expect("it is mended");
    assert_child_serves(&mut site, 3);
    site.wait(moved).expect("the successor starts");
}

#[test]
fn a_deletion_keeps_failed_members_until_they_have_split() {
    let mut site = with_key(3, 3);
    commit_and_stop(&mut site, &[2, 3], PARENT, &[MIDDLE, CHILD]);
    for host in [2, 3] {
        site.damage.lock().insert((host, PARENT));
        site.start(host);
    }

    site.until("all are linked", |it| it.host(1).status().linked == [2, 3]);
    delete(&mut site, 1);
    site.steps(LONG);
    assert_eq!(
        [2, 3].map(|host| awaited(&site, host)),
        [[Awaited::Restart], [Awaited::Restart]],
        "(H13)"
    );
    assert_eq!(site.host(2).status().down, [PARENT]);

    site.lose(&[1]);
    assert_eq!(
        site.plan(2).expect("both answer").refused,
        [(PARENT, Obstacle::Down { host: 2 })],
        "(H18)"
    );

    site.damage.lock().clear();
    for host in [2, 3] {
        site.host(host).restart(PARENT).expect("it is kept");
    }
    assert_child_serves(&mut site, 3);
}

/// Host 1 is lost, and host 3, which lacks the split, has deleted the parent.
fn deleted_by_host_3() -> Site {
    let mut site = split_without_host_3(with_key(3, 3));
    site.lose(&[1]);
    site.start(3);
    site.steps(10);
    delete(&mut site, 3);
    site.steps(LONG);
    site
}

#[test]
fn a_removed_voter_stays_for_a_silent_member_that_needs_its_vote() {
    // Host 3 is only cut off, because a power cut would leave it with entries to apply.
    let mut site = with_key(3, 3);
    site.partition(&[3]);
    commit_and_stop(&mut site, &[2], PARENT, &[MIDDLE, CHILD]);
    site.lose(&[1]);
    site.partition(&[]);
    delete(&mut site, 3);
    site.host(3).remove(PARENT).expect("a repeated call discards nothing");
    site.steps(LONG);
    assert_eq!(awaited(&site, 3), [Awaited::Majority { hosts: vec![1, 2] }], "(H13)");
    assert_eq!(site.host(3).removed_members()[0].unapplied, Some(0));
    site.start(2);
    assert_child_serves(&mut site, 3);
    site.until("both have left", |it| {
        [2, 3].iter().all(|host| it.host(*host).status().removals == 0)
    });
}

#[test]
fn a_rescue_names_and_keeps_a_removed_member_that_has_the_last_copy() {
    let mut site = deleted_by_host_3();
    site.host(3).discard_unapplied(PARENT).expect("it waits");
    site.start(2);

    // The rescue of this group records host 1 as lost.
    let mut other = Shard { range: 200..300, keys: [].into() };
    site.host(2).restore(9, [1, 2], 0, &mut other).expect("it is new");
    assert_matches!(site.host(2).discard_unapplied(9), Err(Error::NotRemoved { group: 9 }));

    site.steps(LONG);
    let (outcome, refused) = (site.rescue(2), [(PARENT, Obstacle::Leaving { host: 2 })]);
    assert!(
        matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
        "{outcome:?} (H18)"
    );

    site.steps(LONG);
    let [waiting] = &site.host(2).removed_members()[..] else {
        panic!("the last copy is gone (H18)")
    };
    assert!(waiting.unapplied > Some(0), "{waiting:?}");
    assert!(site.leader(9).is_some());
    assert_eq!(keys(&site, 2), [KEY]);
    site.host(2).discard_unapplied(PARENT).expect("it waits");
    site.until("it is destroyed", |it| it.host(2).status().removals == 0);
}

#[test]
fn a_removed_member_without_unapplied_entries_stops_waiting_for_hosts_that_are_declared_lost() {
    let mut site = with_key(3, 3);
    site.bootstrap(9, &[1, 2, 3], &Shard { range: 200..300, keys: [].into() });
    site.lose(&[2, 3]);
    site.host(1).remove(PARENT).expect("it exists");
    site.steps(LONG);
    assert_eq!(awaited(&site, 1), [Awaited::Majority { hosts: vec![2, 3] }]);
    site.rescue(1).expect("the member has nothing to lose");
    site.until("it has left (H13)", |it| it.host(1).status().removals == 0);
}

#[test]
fn a_returning_member_learns_of_its_split_from_a_host_that_has_left_and_restarted() {
    let mut site = skipped_by_host_3(with_key(3, 3));
    site.command(3, PARENT, &[25, CHILD + 1]);
    delete(&mut site, 3);
    site.until("both have left", |it| {
        [1, 3].iter().all(|host| it.host(*host).status().removals == 0)
    });
    site.lose(&[1]);
    site.start(3);
    site.start(2);
    assert_child_serves(&mut site, 3);
    site.until("the parent has left", |it| it.host(2).status().removals == 0);
}

/// Host 4 has the split's entry, and host 5 lacks it. The child needs both hosts for a majority.
#[test]
fn no_removed_member_waits_for_a_child() {
    let mut site = with_key(5, 5);
    site.stop(5);
    commit_and_stop(&mut site, &[4], PARENT, &[MIDDLE, CHILD]);
    delete(&mut site, 1);
    site.until("three have left", |it| (1..=3).all(|host| it.host(host).status().removals == 0));
    site.stop(1);
    site.stop(2);
    site.start(4);
    site.start(5);
    assert_child_serves(&mut site, 5);
}

/// Host 5 leaves long before the deletion. Its proof of commit decides every entry in the log of host 4, which lags.
#[test]
fn a_member_of_a_deleted_group_stays_despite_the_proof_of_an_earlier_removal() {
    let mut site = with_key(5, 5);
    site.stop(4);
    site.host(5).remove(PARENT).expect("it exists");
    site.until("it has left", |it| it.host(5).status().removals == 0);
    commit_and_stop(&mut site, &[2, 3], PARENT, &[MIDDLE, CHILD]);
    silence(&mut site, 1, CHILD);
    delete(&mut site, 1);
    site.lose(&[1]);
    site.start(4);
    site.steps(LONG);
    assert_eq!(awaited(&site, 4), [Awaited::Majority { hosts: vec![1, 2, 3] }], "(H13)");
    site.start(2);
    site.start(3);
    assert_child_serves(&mut site, 2);
}

/// Host 3 has an empty member of the grandchild, whose keys overlap those of the unsplit child on host 2.
#[test]
fn a_host_that_refuses_a_parent_overlapping_its_child_reports_the_split_to_the_parent() {
    const GRANDCHILD: u64 = CHILD + 1;
    for has_empty_parent in [false, true] {
        let mut site = with_key(3, 3);
        site.stop(3);
        site.command(1, PARENT, &[MIDDLE, CHILD]);
        site.command(1, CHILD, &[KEY + 2]);
        commit_and_stop(&mut site, &[2], CHILD, &[75, GRANDCHILD]);

        silence(&mut site, 1, CHILD);
        silence(&mut site, 1, GRANDCHILD);
        skip_split_on_host_3(&mut site);
        start_empty_on_host_3(&mut site, GRANDCHILD);
        if has_empty_parent {
            start_empty_on_host_3(&mut site, CHILD);
        }

        site.lose(&[1]);
        site.start(2);
        assert_child_serves(&mut site, 3);
    }
}

/// The child's member on host 3 is empty or has yet to start. Host 2 needs that member's vote to commit a split.
#[test]
fn a_voter_without_entries_votes_although_its_group_is_deleted() {
    const GRANDCHILD: u64 = CHILD + 1;
    for has_started in [false, true] {
        let mut site = with_key(3, 3);
        site.stop(3);
        site.command(1, PARENT, &[MIDDLE - 10, CHILD]);
        site.command(1, CHILD, &[KEY + 2]);
        commit_and_stop(&mut site, &[2], CHILD, &[MIDDLE, GRANDCHILD]);
        silence(&mut site, 1, CHILD);
        silence(&mut site, 1, GRANDCHILD);
        skip_split_on_host_3(&mut site);
        if has_started {
            start_empty_on_host_3(&mut site, CHILD);
        }
        site.wait(site.host(1).remove_everywhere(CHILD, TIMEOUT)).expect("both run");
        site.lose(&[1]);
        site.steps(LONG);
        assert_eq!(site.host(3).status().removals, usize::from(has_started), "(H13)");

        site.start(2);
        site.until("the grandchild has its key (H13)", |it| {
            assert!(it.node(3, CHILD).is_none(), "the deleted group is back (H15)");
            it.node(3, GRANDCHILD).is_some() && keys(it, 3).contains(&KEY)
        });
        site.until("both have left", |it| {
            [2, 3].iter().all(|host| it.host(*host).status().removals == 0)
        });
    }
}

#[test]
fn the_deletion_of_a_renamed_child_reaches_a_host_that_has_it_under_its_first_id() {
    let mut site = with_key(3, 3);
    // Another child takes the id on hosts 1 and 2.
    site.bootstrap(8, &[1, 2], &Shard { range: 200..300, keys: [].into() });
    site.command(1, 8, &[250, CHILD]);
    site.command(1, CHILD, &[251]);
    lead(&mut site, 3);
    site.command(3, PARENT, &[MIDDLE, CHILD]);
    let is_paused =
        |it: &Site, host| it.node(host, PARENT).is_some_and(|node| node.end().is_some());
    site.until("both pause", |it| is_paused(it, 1) && is_paused(it, 2));
    site.steps(10);
    site.stop(3);
    let [renamed, _] =
        [1, 2].map(|host| site.host(host).rename_child(PARENT).expect("it is paused"));

    site.until("it splits", |it| it.node(1, renamed).is_some());
    site.command(1, renamed, &[KEY + 1]);
    site.wait(site.host(1).remove_everywhere(renamed, TIMEOUT)).expect("both run");
    site.until("both have left", |it| {
        [1, 2].iter().all(|host| it.host(*host).status().removals == 0)
    });
    site.start(3);
    assert!(site.node(3, CHILD).is_some());
    site.until("the first id is gone (H14)", |it| it.host(3).groups() == [PARENT]);
    site.command(1, CHILD, &[252]);
}

#[test]
fn a_deleted_id_is_refused_with_other_founders() {
    let mut site = with_key(4, 3);
    delete(&mut site, 1);
    site.steps(LONG);
    let created = site.host(4).create_everywhere(PARENT, [1, 2, 4]).map(drop);
    assert!(matches!(created, Err(Error::Removed { group: PARENT })), "{created:?} (H15)");
    site.host(4).create(PARENT, [4]).expect("it needs no other founder");
}

#[test]
fn a_deleted_id_can_be_reused_if_most_founders_never_had_it() {
    for founders in [&[4, 5][..], &[3, 4, 5]] {
        let mut site = with_key(5, 3);
        delete(&mut site, 1);
        site.steps(LONG);
        site.host(4).create_everywhere(PARENT, founders.to_vec()).expect("most can start (H15)");
        site.until("it has a leader", |it| it.leader(PARENT).is_some());
        site.wait(site.node(4, PARENT).expect("it runs").read_index()).expect("it serves");
    }
}

#[test]
fn a_host_that_was_away_learns_all_hosts_that_a_deleted_group_has_had() {
    let mut site = with_key(5, 3);
    site.stop(5);
    site.wait(site.host(1).move_member(PARENT, 3, 4, TIMEOUT)).expect("both hosts run");
    delete(&mut site, 1);
    for host in [1, 5, 5] {
        site.steps(LONG);
        site.start(host);
    }
    site.steps(LONG);
    for former in 1..=4 {
        let created = site.host(5).create(PARENT, [former, 5]).map(drop);
        assert!(matches!(created, Err(Error::Removed { .. })), "{former}: {created:?} (H15)");
    }
}
