//! Footers: with them, segments need not be read when the log opens, and their entries take no heap. A footer that
//! contradicts the frames is not believed.

use std::assert_matches;

use oarlock_wal::testing::{Event, Op, SimDisk, Unsynced};
use oarlock_wal::{Batch, Entry, Error, SegmentId, SnapshotMark, Wal};

use crate::util::{
    BLOCK, DIR, FRAMES_START, MARK_SLOTS, Model, OwnedBatch, SEGMENT_SIZE, all_entries, append,
    end_of, full_segment, options, reopen, segment, sized_entries, small_entries,
};

/// Where the trailer of a segment begins, from the end of its file.
const TRAILER: usize = 64;

/// The length of a footer with one run of terms: four bytes for each entry, padding, the run, and the trailer.
fn footer_len(entries: usize) -> usize {
    const TERM_RUN: usize = 16;
    (4 * entries).next_multiple_of(8) + TERM_RUN + TRAILER
}

/// A closed log of three segments, of which the second overwrites the end of the first.
fn sample() -> (SimDisk, Model) {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"me").expect("creates");
    let mut model = Model { metadata: "me".into(), released: 1, ..Model::default() };
    let batches = [
        OwnedBatch::of(sized_entries(1..=17, 1, 1000)),
        OwnedBatch::of(sized_entries(18..=30, 1, 1000)),
        OwnedBatch::of(sized_entries(15..=18, 2, 1000)),
        OwnedBatch { compact: Some(SnapshotMark::new(3, 1, "conf")), ..OwnedBatch::default() },
        OwnedBatch::of(sized_entries(19..=30, 3, 1000)),
    ];
    for batch in &batches {
        append(&log, &batch.as_batch());
        model.apply(batch);
    }
    assert_eq!(log.stats().segments, 3);
    log.close().expect("closes");
    (disk.reboot(Unsynced::Lost), model)
}

fn verified(disk: &SimDisk) -> Result<Wal, Error> {
    options(disk).verify(true).open(DIR)
}

#[test]
fn opening_skips_the_frames_of_a_segment_with_a_footer() {
    let (disk, model) = sample();
    assert_eq!(model.difference(&reopen(&disk).expect("opens")), None);
    disk.tamper(segment(1), |bytes| bytes[13_000] ^= 1); // in entry 1
    assert_matches!(verified(&disk), Err(Error::Corrupt { segment: SegmentId(1), .. }));
    let log = reopen(&disk).expect("the footers are good");
    assert!(matches!(log.entry(1), Err(Error::Corrupt { segment: SegmentId(1), .. })), "W3");
    assert_eq!(log.entries(2..31, u64::MAX).expect("the others are good").len(), 29);
    assert_eq!((log.term(14).expect("known"), log.term(15).expect("known")), (1, 2));
}

#[test]
fn entries_of_a_sealed_segment_take_no_heap() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    for first in (1..=3000).step_by(100) {
        append(&log, &Batch::of(&small_entries(first..first + 100, 1)));
    }
    assert!(log.stats().segments > 3);
    let before = log.stats().index_bytes;
    assert!(log.finish_segment().expect("finishes") > 3);
    let after = log.stats().index_bytes;
    assert!(after + 4 * 2000 < before, "{before} bytes before, {after} after");
    assert_eq!(all_entries(&log), small_entries(1..=3000, 1), "read by the footers' tables");
    assert_eq!(log.entry(1).expect("reads"), small_entries(1..=1, 1)[0]);
    log.close().expect("closes");
    let log = reopen(&disk).expect("opens");
    assert!(log.stats().index_bytes <= after);
    assert_eq!(all_entries(&log), small_entries(1..=3000, 1));
}

/// The footer is written long after the log has moved on to the next segment. If the footer left out what a later
/// segment overwrote, and the frames there were not durable yet, a crash would lose acknowledged entries.
#[test]
fn a_footer_keeps_entries_that_were_overwritten_after_sealing() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&sized_entries(1..=17, 1, 1000)));
    append(&log, &Batch::of(&sized_entries(18..=20, 1, 1000))); // in the next segment: acknowledged
    let _ = log.append(&Batch::of(&small_entries(10..=10, 2))).expect("appends");
    assert_eq!(log.finish_segment().expect("finishes"), 1);
    assert_eq!(log.last_index(), 10);
    let kept = disk.kill();
    let log = reopen(&disk.reboot(Unsynced::Lost)).expect("opens");
    assert_eq!(all_entries(&log), sized_entries(1..=20, 1, 1000), "acknowledged");
    let log = reopen(&kept).expect("opens");
    assert_eq!((log.last_index(), log.term(10).expect("overwritten")), (10, 2));
}

#[test]
fn a_footer_that_does_not_read_back_costs_nothing() {
    let (disk, model) = sample();
    for (number, entries) in [(1, 17_usize), (2, 4)] {
        let bytes = disk.contents(segment(number)).expect("a segment");
        let table = bytes.len() - footer_len(entries);
        for at in table..bytes.len() {
            let disk = disk.fork();
            disk.tamper(segment(number), |bytes| bytes[at] ^= 1 << (at % 8));
            let context = format!("a flipped bit at {at} of segment {number}");
            let log = verified(&disk.fork()).unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(model.difference(&log), None, "{context}, everything read");
            let log = reopen(&disk).unwrap_or_else(|e| panic!("{context}: {e}"));
            assert_eq!(model.difference(&log), None, "{context}");

            // The last footer may have been torn. Without magic and number it looks like the old bytes of a recycled
            // file.
            let magic = bytes.len() - TRAILER + 8;
            let reported = number == 1 && !(magic..magic + 8).contains(&at);
            let found = &log.recovery().damaged_footers;
            assert_eq!(found, reported.then_some(SegmentId(1)).as_slice(), "{context}");
            log.close().expect("closes, and writes it anew");
            assert_eq!(disk.contents(segment(number)).expect("a segment")[table..], bytes[table..]);
        }

        let disk = disk.fork();
        disk.tamper(segment(number), |bytes| bytes[table..].fill(0));
        assert_eq!(model.difference(&reopen(&disk).expect("opens")), None);
    }
}

/// A footer with the right checksums and the wrong contents: that of another log with the same identity, and as many
/// entries.
#[test]
fn a_footer_that_contradicts_the_frames_is_not_believed() {
    let (disk, model) = sample();
    let other = SimDisk::new();
    let log = options(&other).create(DIR, b"me").expect("creates");
    append(&log, &Batch::of(&sized_entries(1..=17, 1, 990)));
    append(&log, &Batch::of(&sized_entries(18..=30, 1, 990)));
    log.close().expect("closes");
    let foreign = other.contents(segment(1)).expect("a segment");
    disk.tamper(segment(1), |bytes| {
        let start = bytes.len() - footer_len(17);
        bytes[start..].copy_from_slice(&foreign[start..]);
    });

    for log in [verified(&disk.fork()), reopen(&disk.fork())] {
        let log = log.expect("opens");
        assert_eq!(log.recovery().damaged_footers, [SegmentId(1)]);
        assert_eq!(model.difference(&log), None);
    }
    let read = options(&disk).open_read_only(DIR).expect("opens");
    assert_eq!(read.recovery().damaged_footers, [SegmentId(1)]);
}

/// Segments with installs, with entries that a later segment overwrites, and with a history that was released.
#[test]
fn footers_agree_with_the_frames() {
    let mut skipped = 0;
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"me").expect("creates");
        let mut model = Model { metadata: "me".into(), released: 1, ..Model::default() };

        for term in 1..40 {
            let covered = model.mark.as_ref().map_or(0, |mark| mark.index);
            let first = rng.u64(model.last.saturating_sub(30).max(covered)..=model.last) + 1;
            let len = rng.usize(0..900);
            let batch = match rng.u8(0..10) {
                0 => OwnedBatch {
                    install: Some(SnapshotMark::new(covered.max(first) + rng.u64(0..9), term, "")),
                    ..OwnedBatch::default()
                },
                1 | 2 if model.last > covered => {
                    let index = rng.u64(covered + 1..=model.last);
                    let held = model.entries.get(&index).map_or(term, |entry| entry.term);
                    OwnedBatch {
                        compact: Some(SnapshotMark::new(index, held, "")),
                        ..OwnedBatch::default()
                    }
                }
                _ => OwnedBatch::of(sized_entries(first..first + rng.u64(1..14), term, len)),
            };

            append(&log, &batch.as_batch());
            model.apply(&batch);
            if rng.u8(0..4) == 0 {
                log.finish_segment().expect("finishes");
            }
            if rng.u8(0..6) == 0 {
                let covered = model.mark.as_ref().map_or(0, |mark| mark.index);
                let before = rng.u64(0..=covered) + 1;
                log.release(before).expect("covered");
                model.released = model.released.max(before);
            }

            assert_eq!(model.difference(&log), None, "seed {seed}, term {term}");
        }
        log.close().expect("closes");

        let read = options(&disk).open_read_only(DIR).expect("whole");
        assert_eq!(read.recovery().damaged_footers, [], "seed {seed}");
        for round in 0..3 {
            let log = reopen(&disk).expect("opens");
            assert_eq!(model.difference(&log), None, "seed {seed}, round {round}");
            log.close().expect("closes");
        }

        let log = verified(&disk).expect("opens");
        assert_eq!(model.difference(&log), None, "seed {seed}, everything read");
        skipped += log.stats().segments - 1;
    }

    assert!(skipped > 100, "{skipped} segments with footers");
}

/// Terms that go up and down, which those of a Raft log never do, may leave no room for the footer. The segment then
/// has none.
#[test]
fn a_segment_without_room_for_its_footer_does_without() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    // The 17 entries fill the segment to its last bytes, and each adds a run of terms to the footer.
    let entry = |index: u64| Entry::new(index, 1 + index % 2, 0, vec![index as u8; 1168]);
    let entries: Vec<_> = (1..=17).map(entry).collect();
    append(&log, &Batch::of(&entries));
    append(&log, &Batch::of(&sized_entries(18..=20, 3, 1000)));
    assert!(log.finish_segment().expect("finishes") > 0);
    assert_eq!(all_entries(&log)[..17], entries, "read by what is in memory");

    log.close().expect("closes");
    let read = options(&disk).open_read_only(DIR).expect("whole");
    let footers: Vec<_> = read.segments().iter().map(|segment| segment.footer).collect();
    assert_eq!(footers, [None, None]);

    for verify in [false, true] {
        let log = options(&disk).verify(verify).open(DIR).expect("opens");
        assert_eq!(log.recovery().damaged_footers, []);
        assert_eq!(all_entries(&log)[..17], entries);
        log.close().expect("closes");
        assert!(log_is_whole(&disk), "closing wrote over nothing");
    }
}

/// `Wal::batch_limit` promises how many bytes fit. If the footer has no room for all the terms of a batch, the segment
/// has no footer.
#[test]
fn a_batch_of_many_terms_is_not_refused_for_its_footer() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    let overhead_of_an_entry = 32;
    let count = log.batch_limit() / overhead_of_an_entry;
    let entries: Vec<_> = (1..=count).map(|index| Entry::new(index, index, 0, "")).collect();
    append(&log, &Batch::of(&entries));
    append(&log, &Batch::of(&sized_entries(count + 1..=count + 2, count, 1000)));
    assert!(log.stats().rolls > 0);
    log.finish_segment().expect("finishes");
    assert_eq!(all_entries(&log)[..entries.len()], entries);
    log.close().expect("closes");
    let log = reopen(&disk).expect("opens");
    assert_eq!(all_entries(&log)[..entries.len()], entries);
    assert_eq!(log.recovery().damaged_footers, []);
}

/// A process is killed while it writes a footer, and later the power fails. The next process writes again what was only
/// in the page cache.
#[test]
fn a_footer_that_a_killed_process_wrote_is_durable_before_the_next_one() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&sized_entries(1..400, 1, 8)));
    append(&log, &Batch::of(&full_segment(400, 1)));
    let held = disk.hold_syncs();
    let finishing = std::thread::spawn({
        let log = log.clone();
        move || log.finish_segment().map(drop)
    });
    assert!(held.wait_for(1, std::time::Duration::from_secs(20)));

    let killed = disk.kill();
    drop(held);
    let _ = finishing.join().expect("no panic");
    let log = reopen(&killed).expect("opens");
    append(&log, &Batch::of(&full_segment(410, 1)));
    append(&log, &Batch::of(&full_segment(420, 1)));
    log.finish_segment().expect("finishes");

    for outcome in killed.outcomes(40) {
        let log = reopen(&killed.after(outcome)).expect("opens");
        assert_eq!(log.recovery().damaged_footers, [], "{outcome:?}");
    }
}

/// Rot in the table of a footer, after the log was opened, is reported like any other damage.
#[test]
fn an_offset_that_rotted_in_a_footer_is_refused_as_damage() {
    let (disk, _) = sample();
    let log = reopen(&disk).expect("opens");
    let len = disk.contents(segment(1)).expect("a segment").len();
    let table = len - footer_len(17);
    for bit in 0..32 {
        let at = table + 4 * 5 + bit / 8;
        disk.tamper(segment(1), |bytes| bytes[at] ^= 1 << (bit % 8));
        for index in [5, 6] {
            let read = log.entry(index);
            let refused = matches!(read, Err(Error::Corrupt { segment: SegmentId(1), .. }));
            assert!(refused || index == 5 && read.is_ok(), "bit {bit}, entry {index}: {read:?}");
        }
        disk.tamper(segment(1), |bytes| bytes[at] ^= 1 << (bit % 8));
    }
}

fn log_is_whole(disk: &SimDisk) -> bool {
    options(disk).open_read_only(DIR).is_ok_and(|log| log.last_index() == 20)
}

/// Closing sets the clean flag. The next writer clears the flag, durably, before it writes a frame.
#[test]
fn a_torn_tail_behind_a_clean_end_is_found() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=2, 1)));
    log.close().expect("closes");
    let log = reopen(&disk).expect("opens");
    let _ = log.append(&Batch::of(&sized_entries(3..=3, 1, 600))).expect("appends");
    let _ = log.append(&Batch::of(&sized_entries(4..=4, 1, 600))).expect("appends");

    let mut torn = 0;
    for seed in 0..200 {
        let after = disk.fork().reboot(Unsynced::Random(seed));
        let log = reopen(&after).expect("opens");
        assert!(log.last_index() >= 2, "acknowledged");
        torn += u64::from(log.recovery().torn.is_some());
        let bytes = after.contents(segment(1)).expect("a segment");
        let used = end_of(&log).offset() as usize;
        assert!(bytes[used..].iter().all(|byte| *byte == 0), "seed {seed}: torn bytes remain");
    }
    assert!(torn > 20, "{torn} torn tails");
}

#[test]
fn opening_a_closed_log_skips_its_unused_space() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=2, 1)));
    log.prepare().expect("prepares");
    log.close().expect("closes");
    let reads_of_unused_segment = |disk: &SimDisk| {
        let before = disk.trace().len();
        reopen(disk).expect("opens").close().expect("closes");
        let whole = |event: &Event| {
            event.is(Op::Read, segment(3))
                && matches!(event, Event::Done { len, .. } if *len > SEGMENT_SIZE / 2)
        };
        disk.trace()[before..].iter().filter(|event| whole(event)).count()
    };
    assert_eq!(reads_of_unused_segment(&disk), 0);

    let log = reopen(&disk).expect("opens");
    drop(log.append(&Batch::default()));
    let killed = disk.kill();
    assert_eq!(reads_of_unused_segment(&killed), 1, "nobody closed it");
    assert_eq!(reads_of_unused_segment(&killed), 0);

    killed.tamper(segment(1), |bytes| bytes[MARK_SLOTS[0]] ^= 1);
    assert_eq!(
        reads_of_unused_segment(&killed),
        1,
        "the slot that does not read back may have said otherwise"
    );
}

/// That mark proves that a later segment exists. A crash may keep the footer without it.
#[test]
fn a_lost_mark_beside_a_footer_is_written_again() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&full_segment(1, 1)));
    append(&log, &Batch::of(&full_segment(11, 1)));
    let head = disk.contents(segment(1)).expect("exists")[..FRAMES_START].to_vec();
    log.finish_segment().expect("finishes");
    let disk = disk.reboot(Unsynced::Lost);
    disk.tamper(segment(1), |bytes| bytes[..FRAMES_START].copy_from_slice(&head));
    let log = reopen(&disk).expect("opens");
    log.finish_segment().expect("finishes");

    let disk = disk.reboot(Unsynced::Lost);
    disk.tamper(segment(2), |bytes| bytes[BLOCK..].fill(0));
    assert!(
        matches!(reopen(&disk), Err(Error::Corrupt { .. })),
        "entries 11 to 20 are lost silently"
    );
}
