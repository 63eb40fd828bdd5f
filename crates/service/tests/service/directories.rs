//! Starts from a directory that is not what it seems: an older copy, another member's, or one that was rescued.

use std::fs;
use std::path::Path;

use oarlock_service::Node;

use crate::start::{start_all, until_voters};
use crate::support::{BOUND, Sites, Tally, fails, started, total, wait_for};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy");
        }
    }
}

/// Proposes `number` twice. The second entry carries the commit of the first to every disk.
fn add_twice(nodes: &[Node<Tally>], number: u64) {
    for _ in 0..2 {
        nodes[0].propose(number).wait().expect("it is applied");
        for node in nodes {
            total(node);
        }
    }
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn of_two_diverged_survivors_neither_is_recommended_and_either_can_be_chosen() {
    let sites = Sites::new(2);
    let run = || start_all(&sites, 2, |site| sites.at(site));
    let shelf = |name: &str, site: usize| sites.root.path().join(format!("{name}-{site}"));
    add_twice(&run(), 1);
    for site in 0..2 {
        copy(&sites.dir(site), &shelf("old", site));
    }
    add_twice(&run(), 10);
    for site in 0..2 {
        fs::rename(sites.dir(site), shelf("first", site)).expect("moved");
        fs::rename(shelf("old", site), sites.dir(site)).expect("moved");
    }
    add_twice(&run(), 100);
    sites.wipe(0);
    fs::rename(shelf("first", 0), sites.dir(0)).expect("moved");

    for (own, other) in [(0, 1), (1, 0)] {
        let running = started(sites.at::<Tally>(other).start(&sites.urls));
        let handle = running.handle();
        wait_for("its replay", || {
            let vitals = handle.vitals();
            (vitals.commit > 0 && vitals.applied == vitals.commit).then_some(())
        });
        let (own_url, other_url) = (&sites.urls[own], &sites.urls[other]);
        let both = format!("at {own_url}, and the survivor at {other_url} have diverged");
        fails(sites.at::<Tally>(own).rescue().wait(), &both);
        fs::remove_file(sites.dir(own).join("rescued")).expect("the refusal has left it");
    }
    for (site, number) in [(0, 10), (1, 100)] {
        let rescued = started(sites.at::<Tally>(site).rescue());
        let counts = rescued.read(|tally| tally.counts.clone()).wait().expect("it is confirmed");
        assert_eq!(counts, [(1, 2), (number, 2)].into());
    }
}

/// A repair sets aside only what a majority has replaced (M22).
#[test]
fn the_old_majority_does_not_repair_a_rescued_member() {
    let sites = Sites::new(3);
    let repairing = |site| sites.at::<Tally>(site).repair_if_damaged();
    add_twice(&start_all(&sites, 3, repairing), 1);
    add_twice(&[started(sites.at(2).rescue())], 10);
    fs::write(sites.dir(2).join("wal/00000001.wal"), vec![7; 64 << 10]).expect("written");

    let old = [0, 1].map(|site| started(repairing(site).start(&sites.urls)));
    assert_eq!(total(&old[0]), 2);
    fails(repairing(2).start(&sites.urls).wait(), "does not repair itself");
    assert!(!sites.dir(2).join("set-aside").exists());
}

/// A repair sets aside only what a majority has replaced (M22).
#[test]
fn a_volume_that_was_missing_for_one_start_is_repaired() {
    let sites = Sites::new(3);
    let repairing = |site| sites.at::<Tally>(site).repair_if_damaged();
    let mut nodes = start_all(&sites, 3, repairing);
    wait_for("a history id", || nodes[2].handle().cluster().history());
    add_twice(&nodes, 1);
    nodes.truncate(2);
    let volume = sites.root.path().join("volume");
    fs::rename(sites.dir(2), &volume).expect("moved");
    until_voters(&started(repairing(2).start(&sites.urls)), 3);
    add_twice(&nodes, 10);
    sites.wipe(2);
    fs::rename(&volume, sites.dir(2)).expect("moved");

    assert_eq!(total(&started(repairing(2).start(&sites.urls))), 4);
    assert!(sites.dir(2).join("set-aside/wal").exists());
}

#[test]
fn the_start_call_itself_refuses_another_members_directory() {
    let sites = Sites::new(3);
    let mut nodes = start_all(&sites, 3, |site| sites.at(site));
    add_twice(&nodes, 1);
    nodes.truncate(1);
    sites.wipe(2);
    fs::rename(sites.dir(1), sites.dir(2)).expect("moved");
    // The time for the peers' answers follows the election timeout.
    let patient = sites.at::<Tally>(2).config(|config| config.election_ticks(1000));
    fails(patient.start(&sites.urls).wait(), "claims the peer URLs of member");
}

/// M20. The cluster dials only the founder's successor, so no leader greets the copy.
#[test]
fn a_copy_of_a_founder_that_was_replaced_ends_when_its_address_is_dialled() {
    let sites = Sites::new(4);
    let alone = sites.found::<Tally>(1);
    add_twice(&alone, 1);
    wait_for("a history id", || alone[0].handle().cluster().history());
    drop(alone);
    copy(&sites.dir(0), &sites.dir(3));
    let a = sites.found::<Tally>(1).remove(0);
    let [b, _c] = [1, 2].map(|site| sites.grow(&a, site));
    b.remove(&sites.urls[0]).wait().expect("it is removed");
    drop(a);

    sites.wipe(0);
    copy(&sites.dir(3), &sites.dir(0));
    let old = sites.found::<Tally>(1).remove(0);
    b.invite(&sites.urls[0]).wait().expect("the URL is free");
    assert!(old.handle().until_end().wait_timeout(BOUND / 3).is_ok(), "M20: it goes on alone");
    drop(old);
    fails(sites.at::<Tally>(0).found(&sites.urls[..1]).wait(), "has diverged");
    assert_eq!(total(&b), 2);
}
