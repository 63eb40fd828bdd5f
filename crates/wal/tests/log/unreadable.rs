//! Blocks that the disk cannot read, and disks that only look so (W16).

use std::io::Write;
use std::sync::Arc;

use oarlock_wal::repair::{ApplyOptions, Remedy, Severity};
use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use oarlock_wal::{Batch, Damage, Entry, Error, HardState, SegmentId, SnapshotMark, Vfs, snapshot};

use crate::util::{BLOCK, DIR, FRAMES_START, SEGMENT_LEN, append, end_of, options, segment};

const COVERED: u64 = 5;
const LAST: u64 = 8;

/// Zeros, so that a block which is taken for zeros would pass its checksum.
fn entry(index: u64) -> Entry {
    Entry::new(index, 1, 0, vec![0; 5000])
}

/// Three segments in use and two prepared ones. Returns the positions of the snapshot mark and of the end too.
fn written(is_closed: bool) -> (SimDisk, [(u32, usize); 2]) {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"me").expect("creates");
    let end = || (end_of(&log).segment().0, end_of(&log).offset() as usize);
    let mut mark = end();
    for index in 1..=LAST {
        append(&log, &Batch::of(&[entry(index)]));
        if index == COVERED {
            mark = end();
            let hard_state = Some(HardState { term: 1, vote: 1, commit: COVERED });
            let compact = Batch::compact(SnapshotMark::new(COVERED, 1, ""));
            append(&log, &Batch { metadata: Some("me".into()), hard_state, ..compact });
        }
    }
    log.finish_segment().and_then(|_| log.prepare()).expect("maintains");
    let end = end();
    if is_closed {
        log.clone().close().expect("closes");
    }
    (disk.reboot(Unsynced::Lost), [mark, end])
}

#[test]
fn any_unreadable_block_is_named_and_repaired_without_a_silent_loss() {
    for is_closed in [false, true] {
        let (whole, [mark, end]) = written(is_closed);
        for number in 1..=end.0 + 2 {
            for block in (0..SEGMENT_LEN).step_by(BLOCK) {
                let case = format!("W16: segment {number}, offset {block}, closed: {is_closed}");
                let disk = whole.fork();
                assert!(disk.make_unreadable(segment(number), block + 700));
                let options = options(&disk).verify(true);
                for refused in [options.open(DIR).err(), options.open_read_only(DIR).err()] {
                    let Some(Error::Corrupt { segment, offset, damage, .. }) = refused else {
                        panic!("{case}: {refused:?}");
                    };
                    assert_eq!(
                        (segment, offset, damage),
                        (SegmentId(number), block as u64, Damage::Unreadable)
                    );
                }

                let plan = options.plan_repair(DIR).expect(&case);
                let is_lossless = plan.severity() == Severity::Nothing;
                let is_unused = is_closed && (number, block) >= end;
                if block < FRAMES_START || (number, block + BLOCK) <= mark || is_unused {
                    assert!(is_lossless, "{case}: {plan}");
                } else if (number, block + BLOCK) > end {
                    assert!(!is_lossless, "{case}: it may hide the newest frames: {plan}");
                }
                let repaired = plan.apply(&ApplyOptions::new().accept_loss(true)).expect(&case);
                let list = disk.contents(repaired.copy.expect("a copy").join("PLAN.txt"));
                let line = format!("{}, 4 KiB at offset {block}\n", SegmentId(number));
                assert!(list.expect("there").ends_with(line.as_bytes()), "{case}");

                let log = options.open(DIR).expect(&case);
                assert!(log.last_index() == LAST || !is_lossless, "{case}: {plan}");
                for index in log.first_index()..=log.last_index() {
                    assert!(log.entry(index).expect(&case) == entry(index), "{case}");
                }
            }
        }
    }
}

#[test]
fn a_segment_without_any_readable_block_is_damage() {
    let (disk, _) = written(true);
    for offset in (0..SEGMENT_LEN).step_by(BLOCK) {
        disk.make_unreadable(segment(1), offset);
    }
    let plan = options(&disk).plan_repair(DIR).expect("the other files are readable");
    assert_eq!(plan.apply(&ApplyOptions::new()).expect("the snapshot covers it").last.index, LAST);
}

#[test]
fn an_outage_of_any_length_is_not_damage() {
    let (whole, _) = written(false);
    options(&whole).plan_repair(DIR).expect("reads");

    for first in 1..=whole.count(Op::Read) {
        for failures in [1, 2, 3, 4, 7, 20, 1000] {
            let disk = whole.fork();
            for nth in first..first + failures {
                disk.fail_nth(Op::Read, nth, Fault::Io);
            }

            match options(&disk).plan_repair(DIR) {
                Ok(plan) => {
                    assert_eq!(plan.remedy, Remedy::Nothing, "W16: reads fail from {first}");
                }
                Err(error) => {
                    assert!(matches!(error, Error::Io { .. }) && failures > 1, "W16: {error}");
                }
            }
        }
    }
}

#[test]
fn reads_that_fail_at_random_are_not_damage() {
    let (whole, _) = written(false);
    for seed in 0..300 {
        let (disk, mut random) = (whole.fork(), fastrand::Rng::with_seed(seed));
        let percent = random.u8(2..70);
        for nth in (1..1000).filter(|_| random.u8(..100) < percent) {
            disk.fail_nth(Op::Read, nth, Fault::Io);
        }
        let opened = options(&disk).verify(true).open(DIR).map(drop);
        assert!(!matches!(opened, Err(Error::Corrupt { .. })), "W16: seed {seed}: {opened:?}");
    }
}

/// A file system reads reserved space without the disk.
#[test]
fn readable_zeros_do_not_show_that_the_disk_works() {
    let disk = SimDisk::new();
    options(&disk).create(DIR, b"").and_then(|log| log.close()).expect("creates");
    for offset in (0..=FRAMES_START).step_by(BLOCK) {
        disk.make_unreadable(segment(1), offset);
    }
    assert!(matches!(options(&disk).open(DIR), Err(Error::Io { .. })), "W16");
}

#[test]
fn a_read_without_maps_names_the_unreadable_block() {
    for has_maps in [false, true] {
        let (disk, _) = written(true);
        let log = options(&disk).mmap(has_maps).open(DIR).expect("opens");
        let log = if has_maps { log.without_maps() } else { log };
        disk.make_unreadable(segment(1), FRAMES_START);
        let error = log.entry(1).expect_err("unreadable").to_string();
        assert!(error.starts_with("00000001.wal, offset 12288: the disk cannot read"), "{error}");
        assert!(log.entry(2).expect("readable") == entry(2));
    }
}

fn snapshots(disk: &SimDisk) -> snapshot::SnapshotStore {
    snapshot::Options::new().vfs(Arc::new(disk.clone())).open("/snap").expect("opens")
}

/// Returns the path of the new snapshot.
fn save(store: &snapshot::SnapshotStore, index: u64, len: usize) -> String {
    let mut writer = store.create(index, 1).expect("creates");
    writer.write_all(&vec![1; len]).expect("writes");
    format!("/snap/{}.snap", writer.commit().expect("commits").id)
}

fn newest(store: &snapshot::SnapshotStore) -> Option<u64> {
    store.newest(|_, _| true).expect("W16").map(|id| id.index)
}

/// Makes a file readable again. The simulated disk heals only sectors that are overwritten as a whole.
fn heal(disk: &SimDisk, path: &str) {
    let bytes = disk.contents(path).expect("W16: the snapshot has lost its name");
    disk.remove(path.as_ref()).expect("removes");
    let file = disk.create_new(path.as_ref()).expect("creates");
    file.write_all_at(&bytes, 0).and_then(|()| file.sync_all()).expect("writes");
}

#[test]
fn a_snapshot_with_an_unreadable_block_is_skipped_until_the_disk_recovers() {
    for (len, offset) in [(10, 0), (20_000, 0), (20_000, 10_000), (20_000, 20_000)] {
        let disk = SimDisk::new();
        let store = snapshots(&disk);
        let path = save(&store, 7, len);
        assert!(disk.make_unreadable(&path, offset));
        assert_eq!(newest(&store), None);
        assert!(disk.contents(format!("{path}.tmp")).is_none());
        assert_eq!(store.purge(u64::MAX).expect("purges"), 0);
        heal(&disk, &path);
        assert_eq!(newest(&snapshots(&disk)), Some(7));
    }
}

#[test]
fn a_purge_does_not_take_a_skipped_snapshot_for_the_good_one() {
    // The disk recovers, the snapshot is written again, or a newer one is written.
    for written in [None, Some(4), Some(5)] {
        let disk = SimDisk::new();
        let store = snapshots(&disk);
        let purge = || {
            store.purge(u64::MAX).expect("purges");
            Vec::from_iter(store.list().iter().map(|id| id.index))
        };
        let [_, _, third, fourth] = [1, 2, 3, 4].map(|index| save(&store, index, 20_000));
        assert!(disk.make_unreadable(third, 0));
        assert!(disk.make_unreadable(&fourth, 10_000));
        assert_eq!(newest(&store), Some(2));
        assert_eq!(purge(), [4, 3, 2], "W16: a snapshot that may be needed is purged");

        if let Some(index) = written {
            save(&store, index, 20_000);
        } else {
            heal(&disk, &fourth);
            assert_eq!(newest(&store), Some(4));
            assert_eq!(purge(), [4, 3, 2], "a save of snapshot 4 would first set it aside");
            save(&store, 6, 20_000);
        }
        assert_eq!(purge(), [written.unwrap_or(6)]);
    }
}

#[test]
fn a_power_cut_leaves_a_snapshot_while_one_that_has_recovered_is_saved_again() {
    for step in 0.. {
        let disk = SimDisk::new();
        let store = snapshots(&disk);
        let [_, skipped] = [4, 5].map(|index| save(&store, index, 20_000));
        assert!(disk.make_unreadable(&skipped, 10_000));
        assert_eq!(newest(&store), Some(4));
        heal(&disk, &skipped);
        assert_eq!(newest(&store), Some(5));
        store.purge(5).expect("purges");

        disk.cut_power_after(step);
        let saved = store.create(5, 1).and_then(snapshot::SnapshotWriter::commit);
        let found = newest(&snapshots(&disk.reboot(Unsynced::Lost)));
        assert!(found.is_some(), "W16: no snapshot is left after step {step}");
        if saved.is_ok() {
            return;
        }
    }
}

/// A crash has left snapshot 12 without its mark.
#[test]
fn a_snapshot_without_a_mark_does_not_stand_in_for_a_skipped_one() {
    let disk = SimDisk::new();
    let store = snapshots(&disk);
    let [_, marked, _] = [5, 10, 12].map(|index| save(&store, index, 20_000));
    assert!(disk.make_unreadable(marked, 10_000));
    let usable = store.newest(|index, _| index <= 10).expect("reads");
    assert_eq!(usable.map(|id| id.index), Some(5));
    assert_eq!(store.purge(10).expect("purges"), 0, "W16: the only usable snapshot is purged");
    assert_eq!(store.purge(12).expect("purges"), 2);
}

/// A program without Raft continues from the snapshot that it was given.
#[test]
fn a_skipped_snapshot_neither_hides_a_later_save_nor_is_overwritten() {
    let meanwhile: [fn(&SimDisk, &snapshot::SnapshotStore, &str); 4] = [
        |_, _, _| {},
        |disk, store, skipped| {
            heal(disk, skipped);
            assert_eq!(newest(store), Some(10));
        },
        |disk, store, _| {
            let writer = store.create(6, 1).expect("creates");
            disk.fail_nth(Op::Rename, 1, Fault::Io);
            writer.commit().expect_err("the skipped snapshot still has its name");
            store.purge(5).expect("purges");
        },
        |_, store, _| {
            let _abandoned = store.create(10, 1).expect("creates");
            let refused = store.create(6, 1).expect("creates").commit();
            assert!(matches!(refused, Err(snapshot::Error::Busy { .. })), "{refused:?}");
        },
    ];
    for (meanwhile, next) in meanwhile.into_iter().flat_map(|step| [(step, 7), (step, 10)]) {
        let disk = SimDisk::new();
        let store = snapshots(&disk);
        let [_, skipped] = [5, 10].map(|index| save(&store, index, 20_000));
        let bytes = disk.contents(&skipped);
        assert!(disk.make_unreadable(&skipped, 10_000));
        assert_eq!(newest(&store), Some(5));
        meanwhile(&disk, &store, &skipped);
        save(&store, next, 10);

        let disk = disk.reboot(Unsynced::Lost);
        if disk.contents(&skipped).is_some() {
            heal(&disk, &skipped);
        }
        assert_eq!(newest(&snapshots(&disk)), Some(next), "W16: an acknowledged save is hidden");
        assert!(disk.contents(format!("{skipped}.broken")) == bytes, "W16: it is overwritten");
    }
}

#[test]
fn a_lower_save_succeeds_after_the_skipped_snapshot_was_removed_by_hand() {
    let disk = SimDisk::new();
    let store = snapshots(&disk);
    let skipped = save(&store, 10, 20_000);
    assert!(disk.make_unreadable(&skipped, 10_000));
    assert_eq!(newest(&store), None);
    disk.remove(skipped.as_ref()).expect("removes");
    save(&store, 1, 10);
    assert_eq!(Vec::from_iter(store.list().iter().map(|id| id.index)), [1]);
}

#[cfg(target_os = "linux")]
#[test]
fn an_uncached_read_of_a_real_file_needs_no_alignment() {
    use oarlock_wal::RealVfs;

    let Some(()) = oarlock_ports::require_proc() else { return };
    // An older tmpfs, as in `/tmp`, has no `O_DIRECT`.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let file = RealVfs.create_new(&dir.path().join("file")).expect("creates");
    let bytes: Vec<u8> = (0..10_000).map(|at| (at % 251) as u8).collect();
    file.write_all_at(&bytes, 0).expect("writes");
    for range in [0..4096, 5..9, 4000..8200, 9000..10_000] {
        let mut read = vec![0; range.len()];
        file.read_uncached_at(&mut read, range.start as u64).expect("reads");
        assert!(read == bytes[range]);
    }
    file.read_uncached_at(&mut [0; 2], 9999).expect_err("beyond the end");
}
