//! Records with valid checksums that contradict the log before them. The API cannot write these.

use std::sync::Arc;

use crate::format::{Checkpoint, ChecksumKey, Encoder, FRAMES_START, Staging, read_frame};
use crate::testing::{SimDisk, Unsynced};
use crate::{
    Batch, Damage, Entry, EntryId, Error, HardState, Lsn, Options, SegmentId, SnapshotMark,
};

const LOG_ID: u64 = 7;

fn options(disk: &SimDisk) -> Options {
    Options::new().segment_size(32 << 10).log_id(LOG_ID).vfs(Arc::new(disk.clone()))
}

/// Writes `record` at `at`, as the successor of a frame with the checksum `chain`.
fn overwrite(disk: &SimDisk, at: Lsn, chain: u32, record: impl FnOnce(&mut Encoder<'_>)) {
    let mut staging = Staging::default();
    record(&mut Encoder::new(&mut staging, ChecksumKey(LOG_ID), at, chain, at));
    let frames = staging.whole().expect("nothing is shared");

    let exists = disk.tamper(format!("/wal/{}", at.segment()), |bytes| {
        bytes[at.offset() as usize..][..frames.len()].copy_from_slice(frames);
    });
    assert!(exists);
}

/// Whether a log opens if `record` follows the entries 1 to 5 of term 1, of which a snapshot covers two.
fn opens_with(record: impl FnOnce(&mut Encoder<'_>)) -> bool {
    opens_after(&Batch::compact(SnapshotMark::new(2, 1, "")), record)
}

/// Whether a log opens if `record` follows the entries 1 to 5 of term 1, and a batch with a snapshot `mark`.
fn opens_after(mark: &Batch<'_>, record: impl FnOnce(&mut Encoder<'_>)) -> bool {
    let disk = SimDisk::new();
    let log = options(&disk).create("/wal", b"").expect("creates");
    let entries = [1, 2, 3, 4, 5].map(|index| Entry::new(index, 1, 0, "data"));
    let last_frame = log.append(&Batch::of(&entries)).expect("appends").lsn();
    let end = log.append(mark).expect("appends").lsn();
    log.sync().expect("syncs");

    let disk = disk.reboot(Unsynced::Lost);
    let bytes = disk.contents(format!("/wal/{}", end.segment())).expect("it exists");
    let last_frame = read_frame(&bytes, ChecksumKey(LOG_ID), end.segment(), last_frame.offset());
    overwrite(&disk, end, last_frame.expect("intact").crc, record);

    match options(&disk).open("/wal") {
        Ok(_) => true,
        Err(Error::Corrupt { offset, damage: Damage::Contradiction, .. }) => {
            assert_eq!(offset, u64::from(end.offset()));
            false
        }
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn replay_refuses_a_gap_in_the_indexes() {
    for (index, is_valid) in [(0, false), (5, true), (6, true), (7, false), (u64::MAX, false)] {
        let entries = [Entry::new(index, 2, 0, "data")];
        let opens = opens_with(|encoder| encoder.batch(&Batch::of(&entries), false));
        assert_eq!(opens, is_valid, "entry {index}");
    }
}

#[test]
fn replay_refuses_a_truncation_of_covered_or_missing_entries() {
    for (index, term, is_valid) in
        [(1, 1, false), (2, 1, true), (4, 1, true), (4, 2, false), (5, 1, false), (6, 1, false)]
    {
        let opens = opens_with(|encoder| encoder.truncation(EntryId::new(index, term)));
        assert_eq!(opens, is_valid, "after entry {index} of term {term}");
    }
}

#[test]
fn replay_refuses_a_snapshot_mark_that_goes_back_or_compacts_missing_entries() {
    for (index, may_compact, may_install) in [
        (1, false, false),
        (2, true, true),
        (5, true, true),
        (6, false, true),
        (u64::MAX, false, false),
    ] {
        let mark = SnapshotMark::new(index, 1, "");
        let batches = [Batch::compact(mark.clone()), Batch::install(mark)];
        let opens = batches.map(|batch| opens_with(|encoder| encoder.batch(&batch, false)));
        assert_eq!(opens, [may_compact, may_install], "index {index}");
    }
}

#[test]
fn replay_refuses_a_checkpoint_inside_a_segment() {
    let (last, mark) = (EntryId::new(5, 1), SnapshotMark::new(2, 1, ""));
    let current = Checkpoint::new("".into(), HardState::default(), last, Some(&mark));
    assert!(!opens_with(|encoder| encoder.checkpoint(&current)));
}

#[test]
fn replay_refuses_an_entry_at_the_highest_index() {
    let highest = u64::MAX - 1;
    for (last, is_valid) in [(highest, true), (u64::MAX, false)] {
        let entries: Vec<_> = (highest..=last).map(|index| Entry::new(index, 1, 0, "")).collect();
        let install = Batch::install(SnapshotMark::new(highest - 1, 1, ""));
        let opens = opens_after(&install, |encoder| encoder.batch(&Batch::of(&entries), false));
        assert_eq!(opens, is_valid, "entry {last}");
    }
}

#[test]
fn the_oldest_checkpoint_cannot_name_the_highest_index() {
    let highest = u64::MAX - 1;
    for (last, covered, is_valid) in
        [(highest, highest, true), (u64::MAX, highest, false), (highest, u64::MAX, false)]
    {
        let disk = SimDisk::new();
        let log = options(&disk).create("/wal", b"").expect("creates");
        let start = Lsn::new(SegmentId(1), FRAMES_START);
        let mark = SnapshotMark::new(covered, 1, "");
        let checkpoint =
            Checkpoint::new("".into(), HardState::default(), EntryId::new(last, 1), Some(&mark));

        let disk = disk.reboot(Unsynced::Lost);
        drop(log);
        overwrite(&disk, start, 0, |encoder| encoder.checkpoint(&checkpoint));

        match options(&disk).open("/wal") {
            Ok(log) => assert!(is_valid && log.last_index() == last, "{last}, {covered}"),
            Err(error) => assert!(!is_valid, "{last}, {covered}: {error}"),
        }
        _ = options(&disk).plan_repair("/wal");
    }
}
