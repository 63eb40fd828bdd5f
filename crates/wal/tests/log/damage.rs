//! Rotten, lost and misplaced files: the log is refused with the place of the damage, or it is whole. It never opens
//! with less than was written.

use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Batch, Damage, Error, HardState, SnapshotMark, Vfs};

use crate::util::{
    BLOCK, DIR, FRAMES_START, HEADER_LEN, LOG_ID, MARK_SLOTS, Model, OwnedBatch, SECTOR,
    SEGMENT_SIZE, SLOT_LEN, append, end_of, options, reopen, segment, sized_entries, small_entries,
};

/// A log of three segments with a mark, and the model of its content.
fn sample() -> (SimDisk, Model) {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"me").expect("creates");
    let mut model = Model { metadata: "me".into(), released: 1, ..Model::default() };
    let state = |commit| Some(HardState { term: 1, vote: 1, commit });
    let batches = [
        OwnedBatch { hard_state: state(0), ..OwnedBatch::of(small_entries(1..=9, 1)) },
        OwnedBatch::of(sized_entries(10..=27, 1, 1000)),
        OwnedBatch { hard_state: state(20), ..OwnedBatch::of(sized_entries(28..=45, 1, 1000)) },
        OwnedBatch { compact: Some(SnapshotMark::new(12, 1, "conf")), ..OwnedBatch::default() },
        OwnedBatch::of(sized_entries(46..=56, 1, 1000)),
        OwnedBatch { hard_state: state(50), ..OwnedBatch::of(small_entries(57..=60, 1)) },
    ];
    for batch in &batches {
        append(&log, &batch.as_batch());
        model.apply(batch);
    }
    assert_eq!(log.stats().segments, 3);
    log.close().expect("closes");
    (disk.reboot(Unsynced::Lost), model)
}

/// Opens a log that was damaged at `at` in segment `number`, and reads everything: it is whole, or refused within two
/// kilobytes before that place. Returns whether it was refused. Opened by footers, the log is whole, or refused on
/// opening or on reading.
fn refused_or_whole(disk: &SimDisk, model: &Model, number: u32, at: usize, what: &str) -> bool {
    let context = format!("{what} at {at} of segment {number}");
    let in_place = |error: Error| match error {
        Error::Corrupt { segment, offset, .. } => {
            assert_eq!(segment.0, number, "{context}: reported in {segment}");
            let offset = offset as usize;
            assert!(offset <= at + SECTOR && at < offset + 2048, "{context}: reported at {offset}");
            true
        }
        other => panic!("{context}: {other}"),
    };

    let refused_by_default = match reopen(&disk.fork()) {
        Ok(log) => match log.entries(1..log.last_index() + 1, u64::MAX) {
            Ok(_) => {
                assert_eq!(model.difference(&log), None, "{context}: SILENT LOSS");
                false
            }
            Err(error) => in_place(error),
        },
        Err(error) => in_place(error),
    };

    match options(disk).verify(true).open(DIR) {
        Ok(log) => {
            assert_eq!(model.difference(&log), None, "{context}: SILENT LOSS");
            assert!(!refused_by_default, "{context}: refused without need");
            false
        }
        Err(error) => in_place(error),
    }
}

/// Where the frames of a segment end.
fn frames_end(disk: &SimDisk, number: u32) -> usize {
    let log = options(disk).open_read_only(DIR).expect("whole");
    log.segments()[number as usize - 1].end.expect("has frames") as usize
}

#[test]
fn a_flipped_bit_is_refused_at_its_place_or_harmless() {
    let (disk, model) = sample();
    for number in 1..=3 {
        let used = frames_end(&disk, number);
        // Many places among headers, slots and the first frames, few in the payloads.
        let [slot_0, slot_1] = MARK_SLOTS;
        let headers = (0..HEADER_LEN + 8).chain(BLOCK..BLOCK + HEADER_LEN);
        let slots = (slot_0 - 8..slot_0 + SLOT_LEN + 8).chain(slot_1 - 4..slot_1 + SLOT_LEN + 8);
        let first_frames = FRAMES_START..12_700;
        let payloads = (first_frames.end..used).step_by(61);
        let places = headers.chain(slots).chain(first_frames).chain(payloads).chain([used + 9]);

        let (mut tried, mut refused) = (0, 0);
        for at in places {
            let disk = disk.fork();
            disk.tamper(segment(number), |bytes| bytes[at] ^= 1 << (at % 8));
            let was_refused = refused_or_whole(&disk, &model, number, at, "a flipped bit");
            assert_eq!(
                was_refused,
                (FRAMES_START..used).contains(&at),
                "at {at} of segment {number}"
            );
            (tried, refused) = (tried + 1, refused + usize::from(was_refused));
        }
        assert!(tried > 800 && refused > 400, "{tried} tried, {refused} refused");
    }
}

#[test]
fn a_lost_or_stale_sector_is_refused_at_its_place_or_harmless() {
    let (disk, model) = sample();
    let before = SimDisk::new();
    // The same segments as they were when prepared: a lost write leaves them like that.
    let log = options(&before).create(DIR, b"me").expect("creates");
    log.prepare().expect("prepares");

    for number in 1..=3 {
        let bytes = disk.contents(segment(number)).expect("a segment");
        let stale = before.contents(segment(number)).expect("a segment");
        let used = frames_end(&disk, number);

        let mut refused = 0;
        for sector in 0..bytes.len() / SECTOR {
            let range = sector * SECTOR..(sector + 1) * SECTOR;
            for (what, content) in [("zeros", None), ("a stale sector", Some(&stale))] {
                let disk = disk.fork();
                disk.tamper(segment(number), |bytes| match content {
                    None => bytes[range.clone()].fill(0),
                    Some(old) => bytes[range.clone()].copy_from_slice(&old[range.clone()]),
                });
                let changed = disk.contents(segment(number)) != Some(bytes.clone());
                let was_refused = refused_or_whole(&disk, &model, number, range.start, what);
                let proven = changed && range.start >= FRAMES_START && range.start < used;
                assert_eq!(was_refused, proven, "{what}, sector {sector} of segment {number}");
                refused += usize::from(was_refused);
            }
        }
        assert!(refused >= 20, "only {refused} refused in segment {number}");
    }
}

#[test]
fn a_missing_segment_is_refused_by_name() {
    let (disk, model) = sample();
    for number in 1..=3 {
        let disk = disk.fork();
        disk.remove(&segment(number)).expect("removes");
        match reopen(&disk) {
            Err(Error::Corrupt { segment, damage: Damage::Missing, .. }) => {
                assert_eq!(segment.0, number);
            }
            other => panic!("without segment {number}: {other:?}"),
        }
    }
    assert_eq!(model.difference(&reopen(&disk).expect("whole")), None);
}

#[test]
fn renamed_swapped_doubled_cut_grown_and_foreign_segments_are_refused() {
    let (disk, _) = sample();
    let refused = |what: &str, change: &dyn Fn(&SimDisk)| {
        let disk = disk.fork();
        change(&disk);
        match reopen(&disk) {
            Err(Error::Corrupt { segment, damage, .. }) => (segment.0, damage),
            other => panic!("{what}: {other:?}"),
        }
    };
    let get = |number| disk.contents(segment(number)).expect("a segment");
    let renamed = |found| Damage::Renamed { found: oarlock_wal::SegmentId(found) };

    let swapped = refused("swapped", &|disk| {
        disk.tamper(segment(1), |bytes| *bytes = get(2));
        disk.tamper(segment(2), |bytes| *bytes = get(1));
    });
    assert_eq!(swapped, (1, renamed(2)));

    let doubled = refused("doubled", &|disk| {
        let file = disk.create_new(&segment(4)).expect("creates");
        file.write_all_at(&get(3), 0).expect("writes");
    });
    assert_eq!(doubled, (4, renamed(3)));

    let cut = refused("cut", &|disk| {
        disk.tamper(segment(2), |bytes| bytes.truncate(20_000));
    });
    assert_eq!(cut, (2, Damage::Length { expected: SEGMENT_SIZE, found: 20_000 }));

    let grown = refused("grown", &|disk| {
        disk.tamper(segment(3), |bytes| bytes.push(0));
    });
    assert_eq!(grown, (3, Damage::Length { expected: SEGMENT_SIZE, found: SEGMENT_SIZE + 1 }));

    assert_eq!(
        refused("emptied", &|disk| {
            disk.tamper(segment(2), Vec::clear);
        }),
        (2, Damage::Header)
    );

    let other = SimDisk::new();
    let log = options(&other).log_id(LOG_ID + 1).create(DIR, b"me").expect("creates");
    log.prepare().expect("prepares");
    let foreign = refused("foreign", &|disk| {
        disk.tamper(segment(2), |bytes| *bytes = other.contents(segment(2)).expect("prepared"));
    });
    assert_eq!(foreign, (2, Damage::Foreign { expected: LOG_ID, found: LOG_ID + 1 }));
}

#[test]
fn damage_names_the_last_good_entry_and_the_first_after() {
    let (disk, _) = sample();
    disk.tamper(segment(1), |bytes| bytes[FRAMES_START + 212] ^= 1); // in the entries 1..=9
    let error = options(&disk).verify(true).open(DIR).expect_err("damaged");
    let Error::Corrupt { last_good, first_after, proven, .. } = &error else { panic!("{error}") };
    assert_eq!(*last_good, None, "nothing of the batch counts");
    assert_eq!(first_after.map(|id| id.index), Some(10));
    assert!(proven.segment().0 == 3, "{proven}");
    let text = error.to_string();
    assert!(text.starts_with("00000001.wal, offset 12") && text.contains("checksum"), "{text}");
}

#[test]
fn damage_changes_nothing_on_the_disk() {
    let (disk, _) = sample();
    let in_first_batch = 13_000;
    disk.tamper(segment(2), |bytes| bytes[in_first_batch] ^= 1);
    let before: Vec<_> = (1..=3).map(|n| disk.contents(segment(n))).collect();
    let names = disk.list(DIR.as_ref()).expect("lists");
    options(&disk).verify(true).open(DIR).expect_err("damaged");
    options(&disk).verify(true).open(DIR).expect_err("still");
    assert_eq!(before, (1..=3).map(|n| disk.contents(segment(n))).collect::<Vec<_>>());
    assert_eq!(names, disk.list(DIR.as_ref()).expect("lists"));
}

/// Later frames prove earlier ones even before the log is idle; the idle mark proves the last one.
#[test]
fn the_last_batch_is_proven_once_the_log_has_been_idle() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    for index in 1..=3 {
        append(&log, &Batch::of(&small_entries(index..=index, 1)));
    }
    let last = frames_end(&disk, 1) - 1;
    let flip = |disk: &SimDisk, at: usize| {
        let disk = disk.fork();
        disk.tamper(segment(1), |bytes| bytes[at] ^= 1);
        reopen(&disk).map(|log| log.last_index())
    };
    assert!(matches!(flip(&disk, 12_400), Err(Error::Corrupt { .. })), "proven by later frames");
    assert!(matches!(flip(&disk, last), Ok(2)), "the limit: a torn tail looks like this");
    assert!(log.idle().expect("marks"));
    assert!(!log.idle().expect("nothing to do"));
    assert!(matches!(flip(&disk, last), Err(Error::Corrupt { .. })), "proven by the slot");
}

#[test]
fn one_damaged_header_copy_is_reported_and_harmless() {
    let (disk, model) = sample();
    disk.tamper(segment(2), |bytes| bytes[..SECTOR].fill(0));
    let log = reopen(&disk).expect("two copies are left");
    assert_eq!(model.difference(&log), None);
    assert_eq!(log.recovery().damaged_headers, [(oarlock_wal::SegmentId(2), 0)]);
}

/// W8: no content of a file makes opening it panic, or allocate without bound.
#[test]
fn garbage_is_refused() {
    let (disk, _) = sample();
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let disk = disk.fork();
        disk.tamper(segment(1 + rng.u32(..3)), |bytes| {
            let start = rng.usize(..bytes.len());
            let end = rng.usize(start..bytes.len());
            rng.fill(&mut bytes[start..end]);
        });
        let _ = reopen(&disk);
        let _ = options(&disk).open_read_only(DIR);
    }
}

#[test]
fn torn_tails_at_one_offset_share_a_copy_only_if_they_are_equal() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    let end = end_of(&log).offset() as usize;
    let (mut disk, mut copies) = (disk.reboot(Unsynced::Lost), Vec::new());
    let tails: [&[u8]; 4] = [b"abcd", b"abc", b"wxyz", b"abcd"];
    for tail in tails {
        disk.tamper(segment(1), |bytes| bytes[end..][..tail.len()].copy_from_slice(tail));
        let log = reopen(&disk).expect("opens");
        copies.push(log.recovery().torn.as_ref().expect("torn").set_aside[0].clone());
        disk = disk.reboot(Unsynced::Lost);
    }
    for (copy, tail) in copies.iter().zip(tails) {
        assert_eq!(disk.contents(copy).expect("kept"), tail, "{}", copy.display());
    }
    assert_eq!(copies[0], copies[3]);
}
