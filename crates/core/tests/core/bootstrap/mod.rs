//! Every kind of boot, on every store, through crashes, faults and damage.

mod admission;
mod backup;
mod checks;
mod life;
mod membership_check;
mod place;
mod replay;
mod rescue_snapshot;
mod restores;
mod secret;
mod standalone;
mod verdicts;

use std::assert_matches;
use std::time::Duration;

use oarlock_core::bootstrap::{Boot, BootError, Metadata, Recovered, boot, is_initialised};
use oarlock_logstore::{LogBatch, LogStore, MemSnapshots, MemStore};
use oarlock_membership::{Change, Cluster, Member};
use raft::eraftpb::EntryType;

use place::{LOSS_PATTERNS, Place, founders, on_every_store};

/// As in etcd's first start: one AddNode for each founder, of term 1, all committed.
#[test]
fn bootstrap_writes_one_entry_per_founder() {
    on_every_store(|place| {
        let cluster = founders(3);
        let id = cluster.members().next().expect("three").id;
        let first = place.boot(&Boot::New { id, cluster: cluster.clone() }).expect("empty");
        assert_eq!((first.id, first.incarnation, first.rescue_epoch), (id, 1, 0));
        assert_eq!((first.first_index, first.last_index, first.applied()), (1, 3, 0));
        let state = &first.hard_state;
        assert_eq!((state.term, state.vote, state.commit), (1, 0, 3));
        assert_eq!(first.cluster, Cluster::new(cluster.id()), "empty: a joiner replays the same");
        assert_eq!(first.contacts, cluster.members().cloned().collect::<Vec<_>>());
        assert_ne!(first.directory_id, 0);
        assert!(first.snapshot.is_none(), "{:?}", first.snapshot);

        let entries = place.entries();
        assert!(entries.iter().all(|e| e.get_entry_type() == EntryType::EntryConfChange));
        place.crash();
        let again = place.boot(&Boot::Restart).expect("all of it was synced");
        assert_eq!((again.id, again.incarnation, again.directory_id), (id, 2, first.directory_id));
        assert_eq!((again.hard_state.commit, again.last_index), (3, 3));
        assert_eq!(again.contacts, first.contacts);
        assert_eq!(place.entries(), entries);
    });
}

#[test]
fn joining_writes_only_whose_log_it_is() {
    on_every_store(|place| {
        let mut cluster = founders(3);
        let joiner = Member::joining(["http://127.0.0.1:4"], 1);
        cluster.apply(&Change::AddLearner(joiner.clone())).expect("new");
        let boot = Boot::Join { id: joiner.id, cluster: cluster.clone() };
        let first = place.boot(&boot).expect("empty");
        assert_eq!((first.first_index, first.last_index, first.hard_state.term), (1, 0, 0));
        assert_eq!(first.cluster.id(), cluster.id());
        assert_eq!(first.contacts.len(), 4, "whom to dial before the log tells");
        place.crash();
        let again = place.boot(&Boot::Restart).expect("it may crash before it hears of anything");
        assert_eq!((again.id, again.incarnation, again.contacts.len()), (joiner.id, 2, 4));
    });
}

#[test]
fn each_start_is_a_new_incarnation_of_the_same_directory_id() {
    on_every_store(|place| {
        let first = place.bootstrap(1);
        for incarnation in 2..6 {
            if incarnation % 2 == 0 {
                place.crash();
            }
            let next = place.boot(&Boot::Restart).expect("as it was");
            assert_eq!((next.incarnation, next.directory_id), (incarnation, first.directory_id));
        }
    });
    let directory_ids: std::collections::BTreeSet<_> =
        (0..50).map(|_| Place::memory().bootstrap(1).directory_id).collect();
    assert_eq!(directory_ids.len(), 50, "another directory has another id");
}

/// A power cut after every single change to the disk, with several patterns of lost writes.
#[test]
fn a_crash_at_any_step_of_a_boot_leaves_a_log_that_boots() {
    let mut cuts = 0;
    for loss in 0..LOSS_PATTERNS {
        for cut in 0.. {
            let mut place = Place::disk();
            let bootstrap = Boot::New {
                id: founders(3).members().next().expect("three").id,
                cluster: founders(3),
            };
            place.cut_power_after(cut);
            let first = place.try_boot(&bootstrap).ok();
            let mut spared = place.untouched_by_the_cut();
            place.reboot(loss);
            let whole = place.log_is_initialised();
            assert!(
                first.is_none() || whole,
                "cut {cut}, loss {loss}: a boot that returned is durable"
            );
            if !whole {
                place
                    .boot(&bootstrap)
                    .unwrap_or_else(|error| panic!("cut {cut}, loss {loss}: {error}"));
            }
            let before = place.metadata().incarnation;

            // Cuts the power during the next start, too.
            place.cut_power_after(cut);
            let second = place.try_boot(&Boot::Restart).ok();
            spared &= place.untouched_by_the_cut();
            place.reboot(loss);
            let third = place.boot(&Boot::Restart);
            let third = third.unwrap_or_else(|error| panic!("cut {cut}, loss {loss}: {error}"));
            assert!(
                third.incarnation > before,
                "cut {cut}, loss {loss}: an incarnation was used twice"
            );
            assert!(second.is_none_or(|second| second.incarnation < third.incarnation));
            assert_eq!(
                (third.last_index, third.hard_state.commit),
                (3, 3),
                "cut {cut}, loss {loss}"
            );
            if spared {
                break;
            }
            cuts += 1;
        }
    }
    assert!(cuts > 30, "only {cuts} cuts: nothing was tested");
}

/// The process dies between write and sync, so the disk may or may not keep the batch.
#[test]
fn an_unsynced_boot_is_there_whole_or_not_at_all() {
    for kept in 0..=1 {
        let mut log = MemStore::new();
        let snapshots = MemSnapshots::new();
        let cluster = founders(3);
        let id = cluster.members().next().expect("three").id;
        log.fail_next_sync();
        let bootstrap = Boot::New { id, cluster };
        assert_matches!(boot(&mut log, &snapshots, &bootstrap), Err(BootError::Log(_)));
        let mut log = log.crash_keeping(kept);
        let kept = kept == 1;
        assert_eq!(is_initialised(&log).expect("readable"), kept);
        let next = if kept { Boot::Restart } else { bootstrap };
        let recovered = boot(&mut log, &snapshots, &next).expect("as before, or as after");
        assert_eq!(recovered.last_index, 3);
    }
}

#[test]
fn metadata_reads_back_or_is_an_error() {
    let metadata = Metadata {
        id: 1,
        cluster_id: 2,
        directory_id: 3,
        incarnation: 4,
        rescue_epoch: 5,
        contacts: founders(2).members().cloned().collect(),
        promised: Duration::from_millis(500),
    };
    assert_eq!(Metadata::decode(metadata.encode()), Ok(metadata.clone()));

    let encoded = metadata.encode();
    for len in 0..encoded.len() {
        // A record that is cut off between two fields may still decode, but never as another member's.
        if let Ok(shorter) = Metadata::decode(encoded.slice(..len)) {
            assert_eq!((shorter.id, shorter.directory_id), (1, 3));
        }
    }

    for broken in [
        Metadata { id: 0, ..metadata.clone() },
        Metadata { cluster_id: 0, ..metadata.clone() },
        Metadata { directory_id: 0, ..metadata.clone() },
        Metadata { incarnation: 0, ..metadata },
    ] {
        assert!(Metadata::decode(broken.encode()).is_err(), "{broken:?}");
    }
}

/// The store's error is returned unchanged, and nothing is written.
#[test]
fn a_full_disk_is_told_as_such() {
    let mut log = MemStore::new();
    log.set_full(true);
    let cluster = founders(1);
    let id = cluster.members().next().expect("one").id;
    let bootstrap = Boot::New { id, cluster };
    let result: Result<Recovered, _> = boot(&mut log, &MemSnapshots::new(), &bootstrap);
    assert_matches!(result, Err(BootError::Log(oarlock_logstore::LogError::NoSpace { .. })));
    assert_eq!(log.state().expect("readable").metadata, "");
    log.set_full(false);
    boot(&mut log, &MemSnapshots::new(), &bootstrap).expect("there is room now");
}

#[test]
fn the_limit_of_learners_keeps_its_bytes_in_the_metadata() {
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let metadata = Some(Metadata::new(1, 2, 3).encode());
    log.append(&LogBatch { metadata, ..LogBatch::default() }).expect("written");
    let mut recovered = boot(&mut log, &snapshots, &Boot::Restart).expect("as cebf256 left it");
    recovered.set_max_learners(4);
    recovered.record_max_learners(&mut log).expect("the first limit of this log");
    let again = boot(&mut log, &snapshots, &Boot::Restart).expect("it boots");
    assert_eq!(again.cluster.max_learners(), 4);
    let written = log.state().expect("readable").metadata;
    let golden = include_str!("../../golden/metadata-learners.hex");
    assert_eq!(format!("{written:x}"), golden.trim(), "the form has changed");
}
