//! Descriptors and maps are bounded, and a log that has no maps reads with `pread` (W11).

use std::assert_matches;
use std::fs;

use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Batch, Entry, Error, Options, SnapshotMark, Wal};

use crate::util::{DIR, SEGMENT_SIZE, all_entries, append, full_segment, options, sized_entries};

/// Appends `segments` of entries without waiting, and returns them.
fn fill(log: &Wal, segments: u64) -> Vec<Entry> {
    let batch = |_| {
        let entries = full_segment(log.last_index() + 1, 1);
        let _ = log.append(&Batch::of(&entries)).expect("appends");
        entries
    };
    (0..segments).flat_map(batch).collect()
}

/// Compares one entry at a time, so that a failure prints one and not megabytes.
#[track_caller]
fn assert_same_entries<'a>(read: impl IntoIterator<Item = &'a Entry>, written: &[Entry]) {
    let mut read = read.into_iter();
    for entry in written {
        assert_eq!(read.next(), Some(entry));
    }
    assert_eq!(read.next(), None);
}

#[test]
fn many_segments_need_few_descriptors_and_maps() {
    let Some(()) = oarlock_ports::require_proc() else { return };
    let dir = tempfile::tempdir().expect("tempdir");
    let check = |when: &str| {
        let dir = dir.path().canonicalize().expect("there");
        let links = fs::read_dir("/proc/self/fd").expect("lists").flatten();
        let files =
            links.flat_map(|link| fs::read_link(link.path())).filter(|to| to.starts_with(&dir));
        let maps = fs::read_to_string("/proc/self/maps").expect("reads");
        let counts = (files.count(), maps.matches(&*dir.to_string_lossy()).count());
        assert!(counts.0 <= 41 && counts.1 <= 40, "W11: {when}: {counts:?} files and maps");
    };

    let options = Options::new().segment_size(SEGMENT_SIZE).unsafe_no_fsync(true);
    let log = options.create(&dir, b"").expect("creates");
    let written = fill(&log, 150);
    check("written");
    drop(log);

    for verify in [false, true] {
        let log = options.clone().verify(verify).open(&dir).expect("opens");
        let held = (
            all_entries(&log),
            Vec::from_iter((1..=1500).rev().flat_map(|index| log.entry(index))),
        );
        check("read, and all entries held");
        assert_same_entries(&held.0, &written);
        assert_same_entries(held.1.iter().rev(), &written);
    }

    let log = options.open_read_only(&dir).expect("opens");
    let held = log.entries(1..1501, u64::MAX).expect("reads");
    check("read-only");
    assert!(held == written);
}

#[test]
fn old_segments_get_their_footers_and_are_read_released_and_recovered() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    let mut written = fill(&log, 60);
    // At most 16 segments were never synced, and none of the others has a hole.
    let survived = options(&disk.after(Unsynced::Lost)).open(DIR).expect("opens").last_index();
    assert!((440..600).contains(&survived), "{survived}");
    log.sync().expect("syncs");
    assert_eq!(log.finish_segment().expect("finishes"), 59);
    assert!(all_entries(&log) == written);

    let _ = log.truncate(35).expect("truncates");
    written.truncate(34);
    written.extend(fill(&log, 2));
    append(&log, &Batch::compact(SnapshotMark::new(20, 1, "")));
    assert_eq!(log.release(21).expect("releases").segments, 2);
    written.extend(fill(&log, 3));
    log.sync().expect("syncs");
    assert_ne!(log.stats().recycled, 0);
    assert_same_entries(&all_entries(&log), &written[20..]);
    for verify in [false, true] {
        let log = options(&disk.after(Unsynced::Lost)).verify(verify).open(DIR).expect("opens");
        assert!(all_entries(&log) == written[20..]);
    }
}

#[test]
fn calls_read_entries_of_every_size_and_skip_overwritten_ones() {
    let disk = SimDisk::new();
    let log = options(&disk).segment_size(1 << 20).mmap(false).create(DIR, b"").expect("creates");
    let mut written = Vec::new();
    for len in [0, 1, 30_000, 65_520, 65_521, 200_000, 7].repeat(3) {
        let next = log.last_index() + 1;
        append(&log, &Batch::of(&sized_entries(next..next + 2, 1, len)));
        let _ = log.truncate(next + 1).expect("truncates");
        written.extend(sized_entries([next], 1, len));
    }
    for _ in ["offsets in memory", "offsets in footers"] {
        assert!(all_entries(&log) == written);
        assert!(
            written.iter().all(|entry| log.entry(entry.index).is_ok_and(|read| read == *entry))
        );
        assert!(log.entries(1..20, 30_001).expect("reads") == written[..3]);
        log.finish_segment().expect("finishes");
    }
}

/// Through a map, the same read would raise `SIGBUS`.
#[test]
fn without_maps_a_missing_block_is_an_error() {
    let dir = tempfile::tempdir().expect("tempdir");
    let log =
        Options::new().segment_size(SEGMENT_SIZE).mmap(false).create(&dir, b"").expect("creates");
    fill(&log, 2);
    log.entry(9).expect("reads");
    let file = fs::File::options().write(true).open(dir.path().join("00000001.wal"));
    file.and_then(|file| file.set_len(16 << 10)).expect("shortens");
    assert_matches!(log.entry(9), Err(Error::Io { .. }));
    log.entry(1).and(log.entry(11)).expect("other entries are not affected");
}
