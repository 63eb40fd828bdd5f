//! Rescues and returns of hosts that have missed several generations of splits.

use std::assert_matches;
use std::collections::BTreeSet;

use oarlock_host::raftnode::wal::testing::SimDisk;
use oarlock_host::{Error, Obstacle, host_of};

use super::cases::{keys, lead, site};
use super::shards::{CREATED, Shard};
use super::site::{Site, TIMEOUT};

/// The number of steps in an election timeout.
const ELECTION_TIMEOUT: u32 = 20;

/// Splits each group at the next key, from group 1 on. The last child has the id `generations + 1`.
fn split_chain(site: &mut Site, generations: u64) {
    for parent in 1..=generations {
        site.command(1, parent, &[parent, parent + 1]);
    }
}

fn move_member(site: &mut Site, on: u32, group: u64, from: u32, to: u32) {
    site.wait(site.host(on).move_member(group, from, to, TIMEOUT)).expect("a majority runs");
}

/// The second chain has more splits than a lineage records.
#[test]
fn an_ancestor_that_lacks_a_split_is_refused_however_many_splits_lie_between() {
    for generations in [2, 20] {
        let (mut site, last) = (site(4, 3), generations + 1);
        site.stop(3);
        split_chain(&mut site, generations);
        site.command(1, last, &[57]);
        move_member(&mut site, 1, last, 3, 4);
        site.lose(&[1, 2]);
        site.start(3);
        let (outcome, refused) =
            (site.rescue(4), [(1, Obstacle::LacksSplit { host: 3, child: last })]);
        assert!(
            matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
            "{outcome:?} (H18)"
        );
        assert_matches!(site.leader(1), None);
        assert_eq!(keys(&site, 4), [57]);
    }
}

#[test]
fn an_ancestor_that_has_the_split_is_rescued_beside_its_grandchild() {
    let mut site = site(4, 3);
    split_chain(&mut site, 2);
    site.wait(site.host(1).remove_everywhere(2, TIMEOUT)).expect("all run");
    move_member(&mut site, 1, 3, 3, 4);
    site.until("both are gone", |it| {
        it.host(3).groups() == [1] && it.host(3).status().removals == 0
    });
    site.lose(&[1, 2]);
    assert_eq!(site.rescue(4).expect("nothing is in the way").groups.len(), 2);
}

/// Three hosts have created a group everywhere, and split off group 2.
fn created_and_split() -> Site {
    let mut site = Site::new(4, 1);
    site.host(1).create_everywhere(CREATED, 1..=3).expect("it is a founder");
    site.until("all have it", |it| (1..=3).all(|host| it.node(host, CREATED).is_some()));
    site.command(1, CREATED, &[50, 2]);
    site.command(1, 2, &[57]);
    site.steps(10);
    site
}

fn restart_from_copies(site: &mut Site, empty: &[u32]) {
    for host in 1..=4 {
        site.stop(host);
    }
    site.disks.extend(empty.iter().map(|host| (*host, SimDisk::new())));
    site.restore = Some("first".into());
    for host in 1..=4 {
        site.start(host);
    }
}

#[test]
fn copies_rejoin_on_a_founder_that_the_first_ancestor_has_left() {
    let mut site = created_and_split();
    move_member(&mut site, 1, CREATED, 3, 4);
    site.until("it has left", |it| it.host(3).groups() == [2] && it.host(3).status().removals == 0);
    restart_from_copies(&mut site, &[]);
    site.rescue(1).expect("all answer (H19)");
    assert_eq!(site.voters(2), [1, 2, 3].into());
}

#[test]
fn empty_founders_do_not_bootstrap_an_ancestor_again_that_has_no_copy() {
    let mut site = created_and_split();
    site.host(1).remove(CREATED).expect("it exists");
    site.until("it is gone", |it| it.host(1).status().removals == 0);
    restart_from_copies(&mut site, &[2, 3]);
    site.rescue(1).expect("all answer");
    for host in [2, 3] {
        let again = site.host(host).create_everywhere(CREATED, 1..=3).map(drop);
        assert!(matches!(again, Err(Error::Removed { .. })), "{again:?} (H19)");
    }
}

#[test]
fn survivors_are_replaced_one_at_a_time_and_a_second_rescue_waits_for_them() {
    let mut site = site(3, 3);
    site.command(1, 1, &[7]);
    site.steps(10);
    for host in 1..=3 {
        site.stop(host);
    }
    site.restore = Some("first".into());
    for host in 1..=3 {
        site.start(host);
    }
    let plan = site.plan(1).expect("all answer");
    let call = site.host(1).rescue(&plan, TIMEOUT);
    let copies =
        |site: &Site| (1..=3).filter(|it| site.is_held(*it, 1) || keys(site, *it) == [7]).count();

    let mut has_retired = BTreeSet::new();
    while has_retired.len() < 2 {
        site.step();
        assert!(copies(&site) >= 2 && !call.is_ready(), "(H18)");
        has_retired.extend((1..=3).filter(|it| site.host(*it).groups().is_empty()));
    }
    site.rescue(1).expect("all answer");
    assert_eq!(site.voters(1), [1, 2, 3].into(), "(H18)");
}

#[test]
fn a_refused_group_does_not_block_other_groups_from_rejoining() {
    let mut site = site(3, 3);
    site.bootstrap(2, &[1], &Shard { range: 100..200, keys: BTreeSet::new() });
    site.damage.lock().insert((1, 2));
    site.restore = Some("first".into());
    for host in 1..=3 {
        site.stop(host);
    }
    for host in 1..=3 {
        site.start(host);
    }
    assert_matches!(site.rescue(1), Err(Error::NotRescued { groups }) if groups.len() == 1);
    assert_eq!(site.voters(1), [1, 2, 3].into());
}

#[test]
fn a_group_whose_majority_needs_a_member_that_is_down_is_refused_by_name() {
    let mut site = site(3, 3);
    site.lose(&[1]);
    site.damage.lock().insert((2, 1));
    site.start(2);
    let refused = [(1, Obstacle::Down { host: 2 })];
    assert_eq!(site.plan(3).expect("both answer").refused, refused, "(H17)");
    assert_matches!(site.rescue(3), Err(Error::NotRescued { groups }) if groups == refused);
    site.host(2).remove(1).expect("it exists");
    site.rescue(3).expect("nothing is in the way");
    site.command(3, 1, &[7]);
}

/// While host 3 is down, every second group among the first seven moves to hosts 4 to 6, away from all its old hosts.
#[test]
fn a_returning_host_catches_up_on_its_groups_within_ten_election_timeouts() {
    for (seed, generations) in [(1, 2), (2, 7), (3, 24)] {
        let mut site = Site::new(6, seed);
        site.bootstrap(1, &[1, 2, 3], &super::cases::backup(&[]));
        lead(&mut site, 1);
        site.stop(3);
        split_chain(&mut site, generations);
        for group in (seed % 2..=generations).step_by(2).filter(|it| (1..8).contains(it)) {
            for (on, from, to) in [(1, 3, 4), (4, 1, 5), (4, 2, 6)] {
                move_member(&mut site, on, group, from, to);
            }
        }
        site.steps(5 * ELECTION_TIMEOUT);
        site.start(3);
        let shards = |site: &Site, host| site.host(host).machines().shards.lock().clone();
        let is_back = site.within(10 * ELECTION_TIMEOUT, |it| shards(it, 3) == shards(it, 1));
        assert!(is_back, "after {generations} splits (H13):\n{}", site.describe());
    }
}

#[test]
fn a_replaying_member_can_add_a_member_on_a_former_host() {
    let mut site = site(3, 3);
    site.steps(200); // removals wait until the members have been connected for a while
    lead(&mut site, 1);
    let removal = oarlock_host::raftnode::membership::Change::Remove(3);
    site.wait(site.node(1, 1).expect("it runs").change_members(removal)).expect("all run");
    site.command(1, 1, &[7]);
    site.start(1);
    let added = site.host(1).add_member(1, 3).expect("only its snapshot lists that host");
    let cluster = site.wait(added).expect("a majority runs");
    assert!(cluster.learners().any(|it| host_of(it.id) == 3));
}
