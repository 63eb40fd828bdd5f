//! Bootstrapping from a backup: what is written, in which order, and what a crash leaves of it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use oarlock_core::SnapshotView;
use oarlock_core::bootstrap::{
    Boot, BootError, Recovered, Standalone, boot, bootstrap_from_backup, is_initialised,
};
use oarlock_logstore::{MemSnapshots, MemStore, SnapshotId, SnapshotStore};
use oarlock_membership::{Cluster, Levels, UncommittedTail};
use oarlock_wire::{SnapshotHead, Window};
use sha2::{Digest, Sha256};

use crate::bootstrap::life::{MAX_TICKS, PlainNode};
use crate::bootstrap::place::{LOSS_PATTERNS, Place, founders, on_every_store};

struct Backup(Vec<u8>);

impl SnapshotView for Backup {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        self.0.chunks(10_000).try_for_each(|piece| to.write_all(piece))
    }
}

fn backup() -> Backup {
    Backup((0..30_000u32).flat_map(u32::to_le_bytes).collect())
}

/// The head and the content of the snapshot from which a member starts.
fn content(place: &mut Place, recovered: &Recovered) -> (SnapshotHead, Vec<u8>) {
    let (_, snapshots) = place.open();
    let id = recovered.snapshot_id().expect("a snapshot to start from");
    let mut source = snapshots.open(id).expect("it is there");
    let head = SnapshotHead::read_from(&mut source.content).expect("its head");
    let mut content = Vec::new();
    source.content.read_to_end(&mut content).expect("undamaged");
    (head, content)
}

#[test]
fn a_founder_begins_with_the_backup_and_nothing_else() {
    let levels = Levels { library: 2, machine: 7 };
    for founders in [founders(3), founders(3).bootstrapped_at(levels)] {
        on_every_store(|place| {
            let first = place.try_bootstrap_from(&founders, &mut backup()).expect("an empty place");
            let (head, found) = content(place, &first);
            assert!(found == backup().0, "the content is the backup's");
            assert_eq!(head.cluster.members().len(), 3);
            assert!(head.cluster.members().eq(founders.members()));
            assert!(head.cluster.removed().is_empty(), "nobody counts as removed");
            assert_eq!((&head.window, &head.directory_ids), (&Window::new(), &BTreeMap::new()));
            assert_eq!(first.levels(), founders.levels());

            place.crash();
            let again = place.boot(&Boot::Restart).expect("all of it was synced");
            assert_eq!((first.incarnation, again.incarnation), (1, 2));
            let [again, expected] = [again, first].map(|it| {
                format!("{it:#?}")
                    .lines()
                    .filter(|line| !line.contains("nonce:") && !line.contains("incarnation:"))
                    .collect::<String>()
            });
            assert_eq!(again, expected, "as after any restart");
        });
    }
}

/// Every founder derives the same id, and another one from another backup, list, token or level.
#[test]
fn the_clusters_id_covers_the_backup() {
    let id = |cluster: &Cluster, member: usize, backup: &str| {
        let member = cluster.members().nth(member).expect("so many").id;
        let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
        let mut backup = Backup(backup.into());
        let bootstrapped =
            bootstrap_from_backup(&mut log, &snapshots, member, cluster, &mut backup);
        bootstrapped.expect("an empty place").cluster.id()
    };
    let plain = founders(3);
    assert_eq!(id(&plain, 0, "a"), id(&plain, 2, "a"), "one cluster");

    let leveled = plain.clone().bootstrapped_at(Levels { library: 1, machine: 1 });
    let ids = [
        plain.id(),
        id(&plain, 0, "a"),
        id(&plain, 0, "b"),
        id(&leveled, 0, "a"),
        id(&founders(2), 0, "a"),
    ];
    for (place, id) in ids.iter().enumerate() {
        assert!(!ids[..place].contains(id), "{ids:x?}");
    }
}

/// O5, for founders: a power cut after every single change to the disk, with several patterns of lost writes.
#[test]
fn a_crash_while_bootstrapping_from_a_backup_leaves_nothing_or_all_of_it() {
    let (founders, mut cuts, mut unfinished) = (founders(3), 0, 0);
    let id = founders.members().next().expect("three").id;

    for loss in 0..LOSS_PATTERNS {
        for cut in 0.. {
            let at = format!("cut {cut}, loss {loss}");
            let mut place = Place::disk();
            place.cut_power_after(cut);
            let first = place.try_bootstrap_from(&founders, &mut backup()).is_ok();
            let spared = place.untouched_by_the_cut();
            place.reboot(loss);

            let whole = place.log_is_initialised();
            assert!(whole || !first, "{at}: a bootstrap that returned is durable");
            if !whole {
                let (_, snapshots) = place.open();
                if snapshots.newest(&|_| true).expect("readable").is_some() {
                    // An empty cluster must not begin beside a backup.
                    let empty = place.boot(&Boot::New { id, cluster: founders.clone() });
                    assert!(matches!(empty, Err(BootError::Unfinished(_))), "{at}: {empty:?}");
                    unfinished += 1;
                }
                let again = place.try_bootstrap_from(&founders, &mut backup());
                again.unwrap_or_else(|error| panic!("{at}: the same call again: {error}"));
            }

            let recovered = place.boot(&Boot::Restart);
            let recovered = recovered.unwrap_or_else(|error| panic!("{at}: {error}"));
            assert!(content(&mut place, &recovered).1 == backup().0, "{at}: not the backup");
            assert_eq!((recovered.applied(), recovered.last_index), (1, 1), "{at}");

            if spared {
                break;
            }
            cuts += 1;
        }
    }

    assert!(
        cuts > 60 && unfinished > 6,
        "{cuts} cuts, {unfinished} with a snapshot alone: too few"
    );
}

#[test]
fn an_unreadable_snapshot_refuses_a_bootstrap_and_a_join() {
    let (mut place, cluster) = (Place::disk(), founders(1));
    let id = cluster.members().next().expect("one").id;
    let snapshots = place.open().1;
    let mut sink = snapshots.create(SnapshotId::new(1, 1)).expect("no fault");
    backup().write_to(&mut sink).expect("no fault");
    sink.commit().expect("no fault");
    let Place::Disk { disk, .. } = &place else { unreachable!() };
    assert!(disk.make_unreadable("/data/snap/0000000000000001-0000000000000001.snap", 10_000));
    assert_eq!(snapshots.newest(&|_| true).expect("it is skipped"), None);

    for how in
        [Boot::New { id, cluster: cluster.clone() }, Boot::Join { id, cluster: cluster.clone() }]
    {
        let refused = place.boot(&how);
        let is_refused = matches!(refused, Err(BootError::Unfinished(_)));
        assert!(is_refused, "it began beside a backup: {refused:?}");
    }

    place.try_bootstrap_from(&cluster, &mut backup()).expect("the advice works");
    place.crash();
    assert!(place.boot(&Boot::Restart).expect("whole").snapshot.is_some());
}

/// The process fails between the snapshot and the log.
#[test]
fn what_is_left_of_an_unfinished_bootstrap_is_not_taken_for_a_new_member() {
    let (mut log, snapshots, cluster) = (MemStore::new(), MemSnapshots::new(), founders(1));
    let id = cluster.members().next().expect("one").id;
    log.set_full(true);
    let failed = bootstrap_from_backup(&mut log, &snapshots, id, &cluster, &mut backup());
    assert!(matches!(failed, Err(BootError::Log(_))), "{failed:?}");
    log.set_full(false);
    assert!(!is_initialised(&log).expect("readable"));

    for how in
        [Boot::New { id, cluster: cluster.clone() }, Boot::Join { id, cluster: cluster.clone() }]
    {
        let refused = boot(&mut log, &snapshots, &how);
        let is_refused = matches!(refused, Err(BootError::Unfinished(_)));
        assert!(is_refused, "it began beside a backup: {refused:?}");
    }

    // Another backup may replace the unfinished one.
    let mut other = Backup(b"another".to_vec());
    let bootstrapped = bootstrap_from_backup(&mut log, &snapshots, id, &cluster, &mut other);
    let expected = bootstrapped.expect("there is room now").cluster.clone();
    let restarted = boot(&mut log, &snapshots, &Boot::Restart).expect("whole");
    assert_eq!(restarted.cluster, expected);
    let twice = bootstrap_from_backup(&mut log, &snapshots, id, &cluster, &mut other);
    assert!(matches!(twice, Err(BootError::AlreadyInitialised { .. })), "{twice:?}");
}

#[test]
fn a_backup_that_cannot_be_written_twice_alike_is_refused() {
    struct Clock(u8);
    impl SnapshotView for Clock {
        fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
            self.0 += 1;
            to.write_all(&[self.0])
        }
    }

    struct Broken;
    impl SnapshotView for Broken {
        fn write_to(&mut self, _: &mut dyn Write) -> io::Result<()> {
            Err(io::Error::other("the backup is cut off"))
        }
    }
    let (mut log, snapshots, cluster) = (MemStore::new(), MemSnapshots::new(), founders(1));
    let id = cluster.members().next().expect("one").id;
    let refused = bootstrap_from_backup(&mut log, &snapshots, id, &cluster, &mut Clock(0));
    assert!(matches!(refused, Err(BootError::BackupChanges)), "{refused:?}");

    let refused = bootstrap_from_backup(&mut log, &snapshots, id, &cluster, &mut Broken);
    assert!(matches!(refused, Err(BootError::Backup(_))), "{refused:?}");
    boot(&mut log, &snapshots, &Boot::New { id, cluster }).expect("nothing was written");
}

#[test]
fn a_backup_may_be_written_in_other_pieces_the_second_time() {
    struct Pieces(usize);
    impl SnapshotView for Pieces {
        fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
            self.0 *= 16;
            backup().0.chunks(self.0 / 16).try_for_each(|piece| to.write_all(piece))
        }
    }
    for first in [1, 15, 64, 257, 10_000] {
        let (mut log, snapshots, cluster) = (MemStore::new(), MemSnapshots::new(), founders(1));
        let id = cluster.members().next().expect("one").id;
        let bootstrapped =
            bootstrap_from_backup(&mut log, &snapshots, id, &cluster, &mut Pieces(first));
        // Founders of different releases must derive the same id.
        let expected = cluster.bootstrapped_with(&Sha256::digest(backup().0).into());
        assert_eq!(bootstrapped.expect("the same bytes").cluster.id(), expected.id());
    }
}

#[test]
fn a_founder_from_a_backup_can_be_rescued() {
    on_every_store(|place| {
        let bootstrapped =
            place.try_bootstrap_from(&founders(3), &mut backup()).expect("an empty place");
        let rescue = Standalone::new(UncommittedTail::Keep);
        let rescued = place.boot(&Boot::Standalone(rescue)).expect("it can be rescued");
        assert_ne!(rescued.cluster.id(), bootstrapped.cluster.id());
        place.crash();
        let recovered = place.boot(&Boot::Restart).expect("the rescue was durable");
        assert!(content(place, &recovered).1 == backup().0, "with everything that it had");
        let reader = place.open().0.reader();
        let mut node = PlainNode::begin(&recovered, reader);
        assert!(node.run(place, MAX_TICKS), "it leads alone");
        assert_eq!(node.cluster.removed().len(), 2);
    });
}
