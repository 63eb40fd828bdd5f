//! Backups, and the rescue of a cluster that has lost its majority.

use std::fs;
use std::time::SystemTime;

use oarlock_service::raftnode::SnapshotView;
use oarlock_service::raftnode::bootstrap::{Boot, Standalone, ask_members_with, boot};
use oarlock_service::raftnode::membership::UncommittedTail;
use oarlock_service::raftnode::storage::WalOptions;
use oarlock_service::raftnode::transport::TcpOptions;
use oarlock_service::{Error, Node};

use crate::support::{BOUND, Sites, Tally, fails, leader, started, total, wait_for};
use crate::versions::{New, NewCommand, Old};

/// Of a `Tally` to which 7 was proposed, by a session that is still open.
const GOLDEN: &[u8] = include_bytes!("../golden/backup-1");

#[test]
fn three_founders_restore_one_backup_of_a_hash_map_and_restart() {
    let sites = Sites::new(4);
    let path = sites.root.path().join("the backup");
    let old = started(sites.at::<Tally>(3).found(&sites.urls[3..]));
    old.backup(&path).wait().expect("an empty state");
    for number in 0..50 {
        _ = old.propose(number).wait().expect("it is applied");
    }
    old.backup(&path).wait().expect("it replaces the first");
    drop(old);

    let restore = |site| sites.at::<Tally>(site).restore(&path, &sites.urls[..3]);
    let nodes = [0, 1, 2].map(restore).map(started);
    assert_eq!(nodes.each_ref().map(total), [50; 3]);
    assert_eq!(nodes[1].propose(0).wait().ok(), Some(51));
    drop(nodes);
    fails(restore(0).wait(), "holds a member: restart it with `start`");
    let mut nodes = sites.found(3);
    assert_eq!(total(&nodes[2]), 51);

    let id = nodes[0].handle().id();
    wait_for("its directory is known", || {
        ask_members_with(&TcpOptions::new(), &[sites.urls[1..2].to_vec()], BOUND)[0]
            .as_ref()?
            .directory_id(id)
    });
    drop(nodes.remove(0));
    sites.wipe(0);
    fails(restore(0).wait(), "a running cluster has a member at");
}

#[test]
fn a_backup_of_the_first_format_is_restored_and_no_damaged_one() {
    let sites = Sites::new(1);
    let path = sites.root.path().join("backup");
    let restore = |bytes: &[u8]| {
        fs::write(&path, bytes).expect("it is written");
        sites.at::<Tally>(0).restore(&path, &sites.urls).wait()
    };
    for at in 0..GOLDEN.len() {
        let mut changed = GOLDEN.to_vec();
        changed[at] ^= 1;
        let text = if at < 8 { "is not a backup of a service" } else { "damaged or cut off" };
        fails(restore(&changed), text);
        fails(restore(&GOLDEN[..at]), text);
    }
    assert!(!sites.dir(0).exists());
    let tally = restore(GOLDEN).expect("it is whole").read(Tally::clone).wait().expect("a read");
    assert_eq!(tally, Tally { counts: [(7, 1)].into(), total: 1 });
}

#[test]
fn each_restore_of_a_backup_of_an_earlier_release_leads_in_a_higher_term() {
    let mut highest = 1_000_000; // the cluster from which the backup comes had fewer elections
    for members in [3, 1] {
        let sites = Sites::new(members);
        let path = sites.root.path().join("backup");
        fs::write(&path, GOLDEN).expect("it is written");
        let calls: Vec<_> =
            (0..members).map(|at| sites.at::<Tally>(at).restore(&path, &sites.urls)).collect();
        let nodes: Vec<_> = calls.into_iter().map(started).collect();
        assert_eq!(nodes[0].propose(1).wait().ok(), Some(2));

        let term = nodes[leader(&nodes)].leadership().wait().expect("it leads").term;
        assert!(term > highest, "V11: {term} after {highest}");
        highest = nodes[0].handle().vitals().term.max(term);
        drop(nodes);

        assert_eq!(total(&sites.found::<Tally>(members)[0]), 2);
        wait_for("as many seconds as elections", || {
            (SystemTime::UNIX_EPOCH.elapsed().ok()?.as_secs() >= highest).then_some(())
        });
    }
}

#[test]
fn the_handle_writes_a_backup_that_restores_and_none_goes_into_the_members_directory() {
    let (sites, other) = (Sites::new(1), Sites::new(1));
    let node = sites.found::<Tally>(1).remove(0);
    node.propose(7).wait().expect("it is applied");
    for inside in ["backup", "wal/backup", "../0/backup"] {
        fails(node.backup(sites.dir(0).join(inside)).wait(), "name another place");
    }

    let path = sites.root.path().join("backup");
    let mut view = node.handle().backup(BOUND).wait().expect("a view");
    view.write_to(&mut fs::File::create(&path).expect("a file")).expect("room");
    assert_eq!(total(&started(other.at(0).restore(&path, &other.urls))), 1);
}

#[test]
fn a_backup_needs_a_directory_its_version_and_its_service() {
    let sites = Sites::new(2);
    let path = sites.root.path().join("backup");
    let new = &sites.found::<New>(1)[0];
    new.propose(NewCommand::Reset).wait().expect("it is applied");
    fails(new.backup(sites.dir(7).join("backup")).wait(), "cannot write the backup");
    fails(new.backup(sites.dir(0)).wait(), "cannot write the backup");
    new.backup(&path).wait().expect("it is written");
    assert_eq!(fs::read_dir(sites.root.path()).expect("it exists").count(), 2, "no part is left");

    let founders = &sites.urls[1..];
    let old = sites.at::<Old>(1).restore(&path, founders).wait();
    assert!(matches!(old, Err(Error::TooOld { needed: 1, own: 0 })), "{old:?}");
    fails(sites.at::<New>(1).max_version(0).restore(&path, founders).wait(), "only version 0");
    fs::write(sites.dir(8), GOLDEN).expect("it is written");
    fails(sites.at::<New>(1).restore(sites.dir(8), founders).wait(), "missing field `sum`");
    let restored: Node<New> = started(sites.at(1).restore(&path, founders));
    assert_eq!(restored.propose(NewCommand::Add { step: 2, twice: true }).wait().ok(), Some(4));
}

/// The steps of the guide.
#[test]
fn the_survivor_of_a_lost_majority_is_rescued_and_grows_again() {
    let sites = Sites::new(2);
    sites.found::<Tally>(2)[0].propose(1).wait().expect("it is on both");
    sites.wipe(1);
    let mut log = WalOptions::new(sites.dir(0)).open().expect("it is closed");
    let (snapshots, rescue) = (log.snapshots(), Standalone::new(UncommittedTail::Keep));
    boot(&mut log, &*snapshots, &Boot::Standalone(rescue)).expect("it is rescued");
    drop((log, snapshots));
    let a = started(sites.at::<Tally>(0).found(&sites.urls));
    assert_eq!(total(&a), 1);
    assert_eq!(sites.grow(&a, 1).propose(2).wait().ok(), Some(2));
}
