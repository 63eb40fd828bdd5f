//! Every kind of damage to a closed log: each bit flipped, each file cut to each length, each sector zeroed or put back
//! to earlier content, each file deleted, doubled, renamed and swapped. Either the log is refused, and the error names
//! the place to within one frame, or everything reads back.
//!
//! `cargo xtask prove states` tries all of it. `OARLOCK_STRIDE` is the distance between two bits, or two lengths, that
//! are tried; 1 tries all.
#![expect(clippy::print_stdout, reason = "`cargo xtask prove states` shows the counts")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use oarlock_wal::snapshot::{self, SnapshotStore};
use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Content, Damage, Entry, Error, HardState, SnapshotMark, Vfs};

use crate::util::{
    DIR, Model, OwnedBatch, SECTOR, append, options, segment, sized_entries, small_entries,
};

/// The last entry that the sample's snapshot covers.
const SNAPSHOT_INDEX: u64 = 58;
const SNAPSHOTS: &str = "/data/snap";

/// A log of several segments, the first ones released and recycled, with a snapshot file; closed.
struct Sample {
    disk: SimDisk,
    model: Model,
    segments: Vec<u32>,
    /// Where the frames of each segment stand.
    frames: BTreeMap<u32, Vec<Range<usize>>>,
    /// Earlier contents of each sector that differ from the present one.
    before: BTreeMap<(u32, usize), BTreeSet<Vec<u8>>>,
    snapshot: PathBuf,
}

fn sample() -> &'static Sample {
    static SAMPLE: OnceLock<Sample> = OnceLock::new();
    SAMPLE.get_or_init(build_sample)
}

fn content() -> Vec<u8> {
    (0..1500).map(|n: u32| (n * 7) as u8).collect()
}

fn store(disk: &SimDisk) -> SnapshotStore {
    snapshot::Options::new().vfs(Arc::new(disk.clone())).open(SNAPSHOTS).expect("opens")
}

fn build_sample() -> Sample {
    let disk = SimDisk::new();
    disk.record();
    let log = options(&disk).create(DIR, b"me").expect("creates");
    let mut model = Model { metadata: "me".into(), released: 1, ..Model::default() };
    let mut write = |batch: OwnedBatch| {
        append(&log, &batch.as_batch());
        model.apply(&batch);
    };
    let state = |term, commit| Some(HardState { term, vote: 1, commit });
    // Two segments that will be released.
    log.prepare().expect("prepares");
    for first in [1, 31] {
        write(OwnedBatch {
            hard_state: state(1, first),
            ..OwnedBatch::of(sized_entries(first..first + 15, 1, 600))
        });
        write(OwnedBatch::of(sized_entries(first + 15..first + 30, 1, 600)));
    }
    let mut writer = store(&disk).create(SNAPSHOT_INDEX, 1).expect("begins");
    writer.write_all(&content()).expect("writes");
    writer.commit().expect("commits");
    write(OwnedBatch {
        compact: Some(SnapshotMark::new(SNAPSHOT_INDEX, 1, "conf")),
        ..OwnedBatch::default()
    });
    log.prepare().expect("prepares");
    write(OwnedBatch::of(sized_entries(61..70, 1, 900)));
    log.finish_segment().expect("finishes");
    assert!(log.release(SNAPSHOT_INDEX + 1).expect("covered").segments > 0);
    log.prepare().expect("prepares");
    // And three that stay: batches of all kinds, an overwritten tail.
    for first in (70..118).step_by(6) {
        write(OwnedBatch {
            hard_state: state(1, first),
            ..OwnedBatch::of(small_entries(first..first + 3, 1))
        });
        write(OwnedBatch::of(sized_entries(first + 3..first + 6, 1, 700)));
    }
    write(OwnedBatch {
        metadata: Some("more".into()),
        hard_state: state(2, 90),
        ..OwnedBatch::of(small_entries(115..119, 2))
    });
    write(OwnedBatch::of(sized_entries(119..130, 2, 1000)));
    log.finish_segment().expect("finishes");
    log.prepare().expect("prepares");
    write(OwnedBatch::of(sized_entries(130..139, 2, 300)));
    write(OwnedBatch { hard_state: state(2, 120), ..OwnedBatch::of(small_entries(139..150, 2)) });
    log.close().expect("closes");
    model.released = SNAPSHOT_INDEX + 1;

    let names = disk.list(Path::new(DIR)).expect("lists");
    let number = |name: &str| u32::from_str_radix(name.strip_suffix(".wal")?, 16).ok();
    let mut segments: Vec<u32> = names.iter().filter_map(|name| number(name.to_str()?)).collect();
    segments.sort_unstable();
    assert!(segments.len() >= 3, "{segments:?}");
    let mut before: BTreeMap<(u32, usize), BTreeSet<Vec<u8>>> = BTreeMap::new();
    let now: BTreeMap<u32, Vec<u8>> =
        segments.iter().map(|n| (*n, disk.contents(segment(*n)).expect("listed"))).collect();
    for point in disk.crash_points() {
        for (number, now) in &now {
            let Some(then) = point.disk.contents(segment(*number)) else { continue };
            for (sector, (now, then)) in now.chunks(SECTOR).zip(then.chunks(SECTOR)).enumerate() {
                if now != then {
                    before.entry((*number, sector)).or_default().insert(then.to_vec());
                }
            }
        }
    }
    let disk = disk.reboot(Unsynced::Lost);
    let mut frames: BTreeMap<u32, Vec<Range<usize>>> = BTreeMap::new();
    for record in options(&disk).dump(DIR).expect("whole") {
        let record = record.expect("whole");
        if !matches!(record.content, Content::Segment { .. } | Content::Footer { .. }) {
            let start = record.lsn.offset() as usize;
            let segment = frames.entry(record.lsn.segment().0).or_default();
            segment.push(start..start + record.len as usize);
        }
    }
    let name = disk.list(Path::new(SNAPSHOTS)).expect("lists").remove(0);
    let sample =
        Sample { model, segments, frames, before, snapshot: Path::new(SNAPSHOTS).join(name), disk };
    for mode in OPEN_MODES {
        assert_eq!(sample.open_and_read(&sample.disk, mode), Verdict::Whole);
    }
    sample
}

/// A way to open a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenMode {
    /// Opened for writing, then everything read.
    Open,
    /// The same, with `pread` instead of maps.
    Calls,
    /// The same, with every byte verified when it is opened.
    Verify,
    /// Opened for reading only, which verifies every byte, then everything read.
    ReadOnly,
}

const OPEN_MODES: [OpenMode; 4] =
    [OpenMode::Open, OpenMode::Calls, OpenMode::Verify, OpenMode::ReadOnly];

/// The result of opening and reading a damaged log.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Whole,
    Refused { segment: u32, offset: usize, damage: Option<Damage> },
    Lost(String),
}

/// The content of a log, however it was opened.
struct Contents {
    state: (Bytes, HardState, Option<SnapshotMark>),
    range: (u64, u64),
    entries: Vec<Result<Entry, Error>>,
}

impl Sample {
    fn open_and_read(&self, disk: &SimDisk, mode: OpenMode) -> Verdict {
        let disk = disk.fork();
        let contents = match mode {
            OpenMode::Open | OpenMode::Calls | OpenMode::Verify => options(&disk)
                .mmap(mode != OpenMode::Calls)
                .verify(mode == OpenMode::Verify)
                .open(DIR)
                .map(|log| {
                    let range = (log.first_index(), log.last_index());
                    let entries = (range.0..=range.1).map(|index| log.entry(index)).collect();
                    Contents {
                        state: (log.metadata(), log.hard_state(), log.snapshot()),
                        range,
                        entries,
                    }
                }),
            OpenMode::ReadOnly => options(&disk).open_read_only(DIR).map(|log| {
                let range = (log.first_index(), log.last_index());
                let entries = (range.0..=range.1).map(|index| log.entry(index)).collect();
                Contents {
                    state: (log.metadata(), log.hard_state(), log.snapshot()),
                    range,
                    entries,
                }
            }),
        };
        let contents = match contents {
            Ok(contents) => contents,
            Err(error) => return refused(error),
        };

        let model = &self.model;
        if contents.state != (model.metadata.clone(), model.hard_state, model.mark.clone()) {
            return Verdict::Lost(format!(
                "metadata, hard state and mark are {:?}",
                contents.state
            ));
        }
        if contents.range.0 > model.released || contents.range.1 != model.last {
            return Verdict::Lost(format!("entries are {:?}", contents.range));
        }

        for (index, entry) in (contents.range.0..).zip(contents.entries) {
            match entry {
                Ok(entry) if model.entries.get(&index) == Some(&entry) => {}
                Ok(entry) => return Verdict::Lost(format!("entry {index} is {entry:?}")),
                Err(error) => return refused(error),
            }
        }
        Verdict::Whole
    }

    /// Whether damage at `place` of segment `number` may be reported at `offset` of `segment`: in a damaged frame, or
    /// in the frame before or after it in the log.
    fn is_near(&self, number: u32, place: &Range<usize>, segment: u32, offset: usize) -> bool {
        let frames: Vec<(u32, Range<usize>)> = self
            .frames
            .iter()
            .flat_map(|(n, frames)| frames.iter().map(|f| (*n, f.clone())))
            .collect();
        let first = frames.partition_point(|(n, f)| (*n, f.end) <= (number, place.start));
        let beyond = frames.partition_point(|(n, f)| (*n, f.start) < (number, place.end));
        let low = frames.get(first.saturating_sub(1)).map_or((0, 0), |(n, f)| (*n, f.start));
        let high = frames.get(beyond).map_or((u32::MAX, 0), |(n, f)| (*n, f.end));
        (low.min((number, place.start))..=high).contains(&(segment, offset))
    }

    /// Damages `place` of a segment, and checks that the log is refused there, or whole. Returns whether it was refused
    /// in any way of opening.
    fn damage(
        &self,
        number: u32,
        place: Range<usize>,
        what: &str,
        change: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let disk = self.disk.fork();
        disk.tamper(segment(number), change);
        let mut refusals = Vec::new();
        for mode in OPEN_MODES {
            let context = || format!("{what} at {place:?} of segment {number}, {mode:?}");
            match self.open_and_read(&disk, mode) {
                Verdict::Whole => {}
                Verdict::Refused { segment, offset, damage } => {
                    let near = self.is_near(number, &place, segment, offset);
                    assert!(near, "{}: reported in {segment} at {offset}: {damage:?}", context());
                    refusals.push(mode);
                }
                Verdict::Lost(how) => panic!("{}: SILENT LOSS: {how}", context()),
            }
        }
        // Opening with every byte verified finds all damage that another way of opening finds.
        let verified = matches!(refusals[..], [] | [OpenMode::Verify, OpenMode::ReadOnly])
            || refusals.len() == OPEN_MODES.len();
        assert!(verified, "{what} at {place:?} of segment {number}: refused by {refusals:?} alone");
        !refusals.is_empty()
    }
}

fn refused(error: Error) -> Verdict {
    match error {
        Error::Corrupt { segment, offset, damage, .. } => {
            Verdict::Refused { segment: segment.0, offset: offset as usize, damage: Some(damage) }
        }
        Error::UnknownVersion { segment, offset, .. } => {
            Verdict::Refused { segment: segment.0, offset: offset as usize, damage: None }
        }
        other => Verdict::Lost(format!("an error that names no place: {other}")),
    }
}

fn stride() -> usize {
    let usual = if std::env::var_os("OARLOCK_FULL").is_some() { 251 } else { 1009 };
    std::env::var("OARLOCK_STRIDE").map_or(usual, |text| text.parse().expect("a number"))
}

fn print_counts(what: &str, tried: usize, refused: usize) {
    println!(
        "damage: {what}: {tried} tried, {refused} refused, {} harmless, 0 silent",
        tried - refused
    );
}

/// Each segment of the sample has a test of its own, so that the tests share the cores.
fn every_bit(nth: usize) {
    let sample = sample();
    let Some(&number) = sample.segments.get(nth) else { return };
    let bits = sample.disk.contents(segment(number)).expect("there").len() * 8;
    let (mut tried, mut refused) = (0, 0);
    for bit in (0..bits).step_by(stride()) {
        let at = bit / 8;
        let was_refused =
            sample.damage(number, at..at + 1, "a flipped bit", |bytes| bytes[at] ^= 1 << (bit % 8));
        let in_frame =
            sample.frames.get(&number).is_some_and(|f| f.iter().any(|f| f.contains(&at)));
        assert!(was_refused || !in_frame, "bit {bit} of segment {number} is under no checksum");
        (tried, refused) = (tried + 1, refused + usize::from(was_refused));
    }
    print_counts(&format!("bits flipped in segment {number}"), tried, refused);
}

#[test]
fn every_flipped_bit_is_refused_or_harmless_in_the_first_segment() {
    every_bit(0);
}

#[test]
fn every_flipped_bit_is_refused_or_harmless_in_the_second_segment() {
    every_bit(1);
}

#[test]
fn every_flipped_bit_is_refused_or_harmless_in_the_third_segment() {
    every_bit(2);
}

#[test]
fn every_flipped_bit_is_refused_or_harmless_in_the_segments_behind() {
    for segment in 3..sample().segments.len() {
        every_bit(segment);
    }
}

/// A file's length is part of what is checked, so no cut is harmless.
#[test]
fn a_segment_cut_at_any_length_is_refused() {
    let sample = sample();
    let (mut tried, mut refused) = (0, 0);
    for &number in &sample.segments {
        let len = sample.disk.contents(segment(number)).expect("there").len();
        for cut in (0..len).step_by(stride()) {
            let disk = sample.disk.fork();
            disk.tamper(segment(number), |bytes| bytes.truncate(cut));
            for mode in OPEN_MODES {
                match sample.open_and_read(&disk, mode) {
                    Verdict::Refused { segment, .. } => assert_eq!(segment, number),
                    other => panic!("segment {number} cut to {cut}, {mode:?}: {other:?}"),
                }
            }
            (tried, refused) = (tried + 1, refused + 1);
        }
    }
    print_counts("lengths cut to", tried, refused);
}

#[test]
fn a_sector_zeroed_or_stale_is_refused_or_harmless() {
    let sample = sample();
    let (mut tried, mut refused) = (0, 0);

    for &number in &sample.segments {
        let bytes = sample.disk.contents(segment(number)).expect("there");
        for sector in 0..bytes.len() / SECTOR {
            let place = sector * SECTOR..(sector + 1) * SECTOR;
            let zeros = vec![0; SECTOR];
            let stale = sample.before.get(&(number, sector)).into_iter().flatten();
            for old in stale.chain([&zeros]) {
                let was_refused =
                    sample.damage(number, place.clone(), "an older sector", |bytes| {
                        bytes[place.clone()].copy_from_slice(old);
                    });
                (tried, refused) = (tried + 1, refused + usize::from(was_refused));
            }
        }
    }

    assert!(tried > sample.segments.len() * 64 && refused > 100, "{tried}, {refused}");
    print_counts("sectors zeroed or stale", tried, refused);
}

/// Changes the segment files, and checks that the log is refused, or everything readable. Returns whether it was
/// refused.
fn misplaced(sample: &Sample, what: &str, change: &dyn Fn(&SimDisk)) -> bool {
    let disk = sample.disk.fork();
    change(&disk);
    let mut refused = false;
    for mode in OPEN_MODES {
        match sample.open_and_read(&disk, mode) {
            Verdict::Whole => {}
            Verdict::Refused { .. } => refused = true,
            Verdict::Lost(how) => panic!("{what}, {mode:?}: SILENT LOSS: {how}"),
        }
    }
    refused
}

#[test]
fn a_segment_deleted_doubled_renamed_or_swapped_is_refused_or_harmless() {
    let sample = sample();
    let live: Vec<u32> = sample.frames.keys().copied().collect();
    let beyond = sample.segments.last().expect("some") + 1;
    let names: Vec<u32> = (1..beyond + 2).collect();
    let (mut tried, mut refused) = (0, 0);
    let mut count =
        |was_refused: bool| (tried, refused) = (tried + 1, refused + usize::from(was_refused));

    for &number in &sample.segments {
        let bytes = sample.disk.contents(segment(number)).expect("there");
        let put = |disk: &SimDisk, path: &Path, bytes: &[u8]| {
            if !disk.tamper(path, |old| *old = bytes.to_vec()) {
                disk.create_new(path).and_then(|f| f.write_all_at(bytes, 0)).expect("no fault");
            }
        };

        let deleted = misplaced(sample, &format!("without segment {number}"), &|disk| {
            disk.remove(&segment(number)).expect("there");
        });
        assert!(deleted || !live.contains(&number), "segment {number} is not missed");
        count(deleted);

        for &name in names.iter().filter(|name| **name != number) {
            let there = sample.disk.contents(segment(name));
            let doubled = misplaced(sample, &format!("segment {number} also as {name}"), &|disk| {
                put(disk, &segment(name), &bytes);
            });
            assert!(doubled, "segment {number} passes for {name}");

            let renamed = misplaced(sample, &format!("segment {number} as {name}"), &|disk| {
                disk.rename(&segment(number), &segment(name)).expect("there");
            });
            assert!(renamed, "segment {number} passes for {name}");

            let swapped =
                misplaced(sample, &format!("segments {number} and {name} swapped"), &|disk| {
                    put(disk, &segment(name), &bytes);
                    put(disk, &segment(number), &there.clone().unwrap_or_default());
                });
            assert!(swapped, "segments {number} and {name} pass for each other");

            for refused in [doubled, renamed, swapped] {
                count(refused);
            }
        }

        let foreign = Path::new(DIR).join(format!("{number:08x}.bak"));
        count(misplaced(sample, "a copy under a name that is not ours", &|disk| {
            put(disk, &foreign, &bytes);
        }));
    }

    // Each pair of segments missing.
    for (nth, first) in sample.segments.iter().enumerate() {
        for second in &sample.segments[nth + 1..] {
            count(misplaced(sample, &format!("without segments {first} and {second}"), &|disk| {
                disk.remove(&segment(*first)).expect("there");
                disk.remove(&segment(*second)).expect("there");
            }));
        }
    }

    print_counts("segments deleted, doubled, renamed, swapped", tried, refused);
}

/// Whether the snapshot store still has the content after the file was changed. Fails if the store returns other
/// content.
fn snapshot_is_whole(sample: &Sample, what: &str, change: impl FnOnce(&SimDisk)) -> bool {
    let disk = sample.disk.fork();
    change(&disk);
    let store = store(&disk);
    let found = match store.newest(|index, term| (index, term) == (SNAPSHOT_INDEX, 1)) {
        Ok(found) => found,
        Err(snapshot::Error::UnknownVersion { .. }) => return false,
        Err(error) => panic!("{what}: {error}"),
    };
    let Some(id) = found else { return false };
    let mut bytes = Vec::new();
    store.open_file(id.index, id.term).expect("found").read_to_end(&mut bytes).expect("verified");
    assert!(
        bytes == content() && (id.index, id.term) == (SNAPSHOT_INDEX, 1),
        "{what}: SILENT LOSS"
    );
    true
}

#[test]
fn a_damaged_snapshot_is_never_given_out() {
    let sample = sample();
    let path = &sample.snapshot;
    let len = sample.disk.contents(path).expect("there").len();
    assert!(snapshot_is_whole(sample, "as it was", |_| ()));

    let mut tried = 0;
    for bit in 0..len * 8 {
        let whole = snapshot_is_whole(sample, &format!("bit {bit} flipped"), |disk| {
            disk.tamper(path, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        });
        assert!(!whole, "bit {bit} is under no checksum");
        tried += 1;
    }

    for cut in 0..len {
        let whole = snapshot_is_whole(sample, &format!("cut to {cut}"), |disk| {
            disk.tamper(path, |bytes| bytes.truncate(cut));
        });
        assert!(!whole, "cut to {cut}");
        tried += 1;
    }

    for sector in 0..len.div_ceil(SECTOR) {
        let whole = snapshot_is_whole(sample, &format!("sector {sector} zeroed"), |disk| {
            disk.tamper(path, |bytes| {
                let end = bytes.len().min((sector + 1) * SECTOR);
                bytes[sector * SECTOR..end].fill(0);
            });
        });
        assert!(!whole, "sector {sector} zeroed");
        tried += 1;
    }

    for name in ["000000000000003b-0000000000000001.snap", "000000000000003a-0000000000000002.snap"]
    {
        for doubled in [false, true] {
            let what = format!("{} as {name}", if doubled { "also" } else { "now" });
            let whole = snapshot_is_whole(sample, &what, |disk| {
                let other = Path::new(SNAPSHOTS).join(name);
                let bytes = disk.contents(path).expect("there");
                disk.create_new(&other).and_then(|f| f.write_all_at(&bytes, 0)).expect("no fault");
                if !doubled {
                    disk.remove(path).expect("there");
                }
            });
            assert_eq!(whole, doubled, "{what}");
            tried += 1;
        }
    }

    assert!(!snapshot_is_whole(sample, "deleted", |disk| disk.remove(path).expect("there")));
    print_counts("snapshot file flipped, cut, zeroed, misplaced", tried + 1, tried - 1);
}
