//! Backups, and the rescue of a cluster that has lost its majority.

use std::fs;

use oarlock_service::raftnode::WalOptions;
use oarlock_service::raftnode::bootstrap::{Boot, Standalone, ask_members, boot};
use oarlock_service::raftnode::membership::UncommittedTail;
use oarlock_service::{Error, Node};

use crate::support::{BOUND, Sites, Tally, fails, started, total, until};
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
    fails(restore(0).wait(), "holds a member: restart it with `found` or `join`");
    let mut nodes = sites.found(3);
    assert_eq!(total(&nodes[2]), 51);

    let id = nodes[0].handle().id();
    until("its directory is known", || {
        ask_members(&[sites.urls[1..2].to_vec()], BOUND)[0].as_ref()?.birth(id)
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
