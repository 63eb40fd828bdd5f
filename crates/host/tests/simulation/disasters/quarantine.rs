//! Members that have lost entries or have diverged. Their hosts pass the check of H2, because the copies are of the
//! newest start.

use oarlock_host::raftnode::membership::Change;
use oarlock_host::raftnode::wal::testing::Unsynced;
use oarlock_host::{Error, Obstacle};

use super::cases::{backup, keys, lead, site};
use super::site::{Site, TIMEOUT};

fn is_quarantined(site: &Site, host: u32) -> bool {
    site.node(host, 1).is_some_and(|it| it.vitals().is_quarantined)
}

/// Runs group 1 on the first three of four hosts, and rolls the disks of `hosts` back to before the write of key 7.
fn reverted(hosts: &[u32]) -> Site {
    let mut site = site(4, 3);
    lead(&mut site, 1);
    let copies = Vec::from_iter(hosts.iter().map(|it| (*it, site.disks[it].after(Unsynced::Kept))));
    site.command(1, 1, &[7]);
    site.steps(10);
    for host in hosts {
        site.stop(*host);
    }
    site.disks.extend(copies);
    site.applied.lock().clear();
    site
}

fn diverged() -> Site {
    let mut site = reverted(&[1, 2]);
    site.partition(&[3]);
    for host in [1, 2] {
        site.start(host);
    }
    site.command(1, 1, &[8]);
    site.partition(&[]);
    site.until("it has diverged", |it| is_quarantined(it, 3));
    site.steps(10);
    site
}

#[test]
fn a_member_in_quarantine_does_not_count_towards_a_majority() {
    for restarts in [false, true] {
        let mut site = reverted(&[3]);
        site.start(3);
        site.until("it has lost entries", |it| is_quarantined(it, 3));
        site.steps(10);
        assert_eq!(site.host(3).status().short_of_copies, [1]);

        site.lose(&[2]);
        if restarts {
            site.start(3);
            let down = site.host(3).group(1).map(drop).expect_err("it has a verdict").to_string();
            assert!(down.contains("`Host::remove`") && !down.contains("restart"), "{down}");
        }
        let refused = site.plan(1).expect("all survivors answer").refused;
        assert_eq!(refused, [(1, Obstacle::Quarantined { host: 3 })], "(H17)");

        site.host(3).remove(1).expect("it exists");
        site.rescue(1).expect("nothing is in the way");
        site.command(1, 1, &[9]);
        assert_eq!(keys(&site, 1), [7, 9]);
    }
}

#[test]
fn a_rescue_lifts_the_verdict_of_the_only_survivor() {
    let mut site = diverged();
    site.lose(&[1, 2]);
    site.applied.lock().clear();
    site.rescue(3).expect("it survives");
    site.command(3, 1, &[9]);
    assert_eq!(keys(&site, 3), [7, 9]);
}

#[test]
fn only_the_program_destroys_a_member_that_has_diverged() {
    for restarts in [false, true] {
        let mut site = diverged();
        if restarts {
            site.start(3);
        }
        site.steps(200); // removals wait until the members have been connected for a while
        let leader = site.leader(1).expect("it has one");
        site.wait(leader.change_members(Change::Remove(3))).expect("a majority runs");
        site.wait(site.host(1).add_member(1, 3).expect("it runs")).expect("a majority runs");
        site.steps(400);
        let down = site.host(3).group(1).map(|it| it.id());
        assert!(matches!(down, Err(Error::Down { .. })), "{down:?} (M20)");
        assert!(format!("{down:?}").contains("only copy"), "{down:?}");
        site.host(3).remove(1).expect("it exists");
        site.until("its successor votes", |it| it.voters(1).contains(&3));
        assert_eq!(keys(&site, 3), [8]);
    }
}

#[test]
fn the_advice_for_a_member_with_a_verdict_works() {
    let mut site = diverged();
    site.start(3);
    site.host(3).remove(1).expect("it exists");
    site.wait(site.host(1).move_member(1, 3, 4, TIMEOUT)).expect("a majority runs");
    assert_eq!(site.voters(1), [1, 2, 4].into());
}

/// Host 4 is copied before it has had a leader, and so without a history id.
#[test]
fn a_copy_without_a_history_id_stays_down_until_it_is_replaced() {
    let mut site = Site::new(5, 1);
    site.stop(5);
    for host in 1..=4 {
        site.host(host).restore(1, 1..=5, 0, &mut backup(&[])).expect("a new group");
    }
    let copy = site.disks[&4].after(Unsynced::Kept);
    site.until("it has a leader", |it| it.leader(1).is_some());
    lead(&mut site, 1);
    site.steps(100);
    site.command(1, 1, &[7]);
    site.steps(10);

    site.stop(4);
    site.disks.insert(4, copy);
    site.applied.lock().clear();
    site.start(4);
    site.until("it has lost entries", |it| is_quarantined(it, 4));
    site.steps(10);

    site.start(4);
    let down = site.host(4).group(1).map(drop).expect_err("M19");
    let down = format!("{down:?}");
    assert!(down.contains("has lost entries"), "{down}");
    assert!(!down.contains("may hold the only copy"), "M22: {down}");

    site.steps(200); // removals wait until the members have been connected for a while
    let leader = site.leader(1).expect("it has one");
    site.wait(leader.change_members(Change::Remove(5))).expect("a majority runs");
    site.wait(leader.change_members(Change::Remove(4))).expect("a majority runs");
    site.wait(site.host(1).add_member(1, 4).expect("it runs")).expect("a majority runs");
    site.until("its successor votes", |it| it.voters(1).contains(&4));
    assert_eq!(keys(&site, 4), [7]);
}
