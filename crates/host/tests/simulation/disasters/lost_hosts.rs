//! Which hosts a rescue may name as lost, and what becomes of their ids.

use std::assert_matches;

use oarlock_host::{Error, Obstacle, Stayed};

use super::cases::{backup, site};
use super::site::{Site, TIMEOUT, url};

/// Group 1 was on the hosts 1 to 3, and is rescued on host 1.
fn rescued() -> Site {
    let mut site = site(3, 3);
    site.lose(&[2, 3]);
    site.rescue(1).expect("it survives");
    site
}

/// Restarts host 1 with only itself in its list.
fn restart_alone(site: &mut Site) {
    site.unlisted = [2, 3].into();
    site.start(1);
    for lost in [2, 3] {
        site.network.hang_dial((1, lost));
    }
}

#[test]
fn a_host_that_the_caller_does_not_list_cannot_be_declared_lost() {
    let mut site = site(3, 3);
    site.lose(&[2, 3]);
    let plan = site.plan(1).expect("it survives");
    site.lost.clear();
    for host in [2, 3] {
        site.host(1).remove_host(host);
        site.start(host);
    }
    let refused = site.wait(site.host(1).rescue(&plan, TIMEOUT));
    assert!(matches!(refused, Err(Error::NotListed { host: 2 })), "{refused:?} (H17)");
    let never_was = site.wait(site.host(1).plan_rescue([9], TIMEOUT));
    assert!(matches!(never_was, Err(Error::NotListed { host: 9 })), "{never_was:?} (H17)");
    for host in [2, 3] {
        site.host(1).add_host(host, &url(host)).expect("a URL");
    }
    let refused = site.wait(site.host(1).rescue(&plan, TIMEOUT));
    assert!(matches!(refused, Err(Error::HostAnswers { host: 2 })), "{refused:?}");
}

#[test]
fn a_host_cannot_declare_itself_lost() {
    let mut site = site(2, 2);
    let refused = site.wait(site.host(2).plan_rescue([1, 2], TIMEOUT));
    assert!(matches!(refused, Err(Error::NamesItself { host: 2 })), "{refused:?}");
}

#[test]
fn a_later_rescue_accepts_a_lost_host_that_is_no_longer_listed() {
    let mut site = rescued();
    restart_alone(&mut site);
    assert_eq!(site.rescue(1).expect("both are recorded").lost, [2, 3]);
}

#[test]
fn lost_hosts_stop_even_if_the_survivor_does_not_list_them() {
    let mut site = rescued();
    restart_alone(&mut site);
    for host in [2, 3] {
        site.start(host);
    }
    for host in [2, 3] {
        site.until("it ends (H17)", |it| it.failure(host).is_some());
        assert_matches!(site.try_start(host), Err(Error::DeclaredLost { by: 1 }));
    }
}

#[test]
fn a_lost_host_gets_no_member_whether_it_is_listed_or_not() {
    let mut site = rescued();
    for _ in 0..2 {
        let host = site.host(1).clone();
        let drained = site.wait(host.drain(1, |_| vec![2], TIMEOUT));
        let Err(Error::NotDrained { mut stayed, .. }) = drained else { panic!("{drained:?}") };
        let Some((1, Stayed::Failed(drained))) = stayed.pop() else { panic!("it names no host") };
        let outcomes = [
            Err(drained),
            host.add_member(1, 2).map(drop),
            site.wait(host.move_member(1, 1, 2, TIMEOUT)),
            host.create(5, [1, 2]).map(drop),
            host.create_everywhere(6, [1, 2]).map(drop),
            host.restore(7, [1, 2], 0, &mut backup(&[])).map(drop),
            host.add_host(2, &url(2)),
        ];

        let is_refused = |it: &Result<(), Error>| matches!(it, Err(Error::LostHost { host: 2 }));
        assert!(outcomes.iter().all(is_refused), "{outcomes:?}");
        assert_eq!(host.groups(), [1]);

        drop(host);
        restart_alone(&mut site);
        site.command(1, 1, &[7]);
    }
}

#[test]
fn a_program_can_repeat_its_bootstrap_calls_after_a_rescue() {
    let mut site = rescued();
    site.start(1);
    let found = |site: &Site| site.host(1).restore(1, 1..=3, 0, &mut backup(&[])).map(drop);
    found(&site).expect("it exists");
    site.command(1, 1, &[7]);
    site.host(1).remove(1).expect("it exists");
    site.until("it is destroyed", |it| it.host(1).status().removals == 0);
    let again = found(&site);
    assert!(matches!(again, Err(Error::Removed { group: 1 })), "{again:?}");
}

/// The rescue leaves the group alone, because this founder completes its majority.
#[test]
fn a_founder_is_still_invited_when_another_one_is_lost() {
    let mut site = Site::new(3, 1);
    site.bootstrap(1, &[1, 3], &backup(&[]));
    site.lose(&[3]);
    site.host(1).create(2, 1..=3).expect("no host is recorded as lost");
    let (outcome, refused) = (site.rescue(1), [(2, Obstacle::NotStarted { host: 2 })]);
    assert!(
        matches!(&outcome, Err(Error::NotRescued { groups }) if *groups == refused),
        "{outcome:?}"
    );
    site.host(2).remove_host(3);
    site.host(1).create_everywhere(2, 1..=3).expect("it exists");
    site.until("it has a majority", |it| it.leader(2).is_some());
}

#[test]
fn a_plan_says_what_is_lost_and_a_held_member_advises_no_restart() {
    let mut site = site(1, 1);
    assert_eq!(site.plan(1).expect("it answers").to_string().lines().count(), 1);
    site.restore = Some("first".into());
    site.start(1);
    let held = format!("{:?}", site.host(1).group(1).map(drop).expect_err("it is held"));
    assert!(held.contains("`Host::rescue`") && !held.contains("`Host::restart`"), "{held}");
    let plan = site.plan(1).expect("it answers").to_string();
    assert!(plan.contains("these survivors lack are lost") && !plan.contains("rescued"), "{plan}");
}
