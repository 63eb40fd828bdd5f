//! Compares the diagnosis with a start. A plan asks for a diagnosis only after a start has refused the log, so the
//! public interface cannot show what the diagnosis makes of a log that opens.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::{Cut, DamagedFiles, Listing, Severity, Walk};
use crate::format::FRAME_HEADER;
use crate::testing::SimDisk;
use crate::{Batch, Content, Entry, Error, HardState, Options, SegmentId, SnapshotMark};

const DIR: &str = "/wal";
/// The last batches of a sample are not waited for, so no mark proves them. They span two segments.
const FIRST_UNSYNCED: u64 = 25;

fn options(disk: &SimDisk) -> Options {
    Options::new().segment_size(32 << 10).log_id(7).verify(true).vfs(Arc::new(disk.clone()))
}

/// A log of several segments with every kind of frame, whose payloads consist of `fill`.
struct Sample {
    /// The log of a process that was killed after its last append.
    killed: SimDisk,
    /// The log after it was closed. This disk has recorded its history.
    closed: SimDisk,
}

impl Sample {
    fn new(fill: u8) -> Self {
        let disk = SimDisk::new();
        let log = options(&disk).create(DIR, b"me").expect("creates");
        disk.record();

        let write = |batch: &Batch<'_>| {
            let ticket = log.append(batch).expect("appends");
            if log.last_index() < FIRST_UNSYNCED {
                log.wait(ticket).expect("syncs");
            }
        };
        write(&Batch::metadata("more").with_install(SnapshotMark::new(4, 1, "conf")));
        for first in (5..40).step_by(2) {
            let entries = [first, first + 1].map(|index| Entry::new(index, 1, 0, vec![fill; 1500]));
            write(&Batch::of(&entries).with_hard_state(HardState::new(1, 1, 4)));
            if first == 19 {
                write(&Batch::compact(SnapshotMark::new(6, 1, "conf")));
                let _ = log.truncate(20).expect("truncates");
                write(&Batch::of(&[Entry::new(20, 1, 0, vec![fill; 10])]));
                log.finish_segment().expect("finishes");
            }
        }

        let killed = disk.fork();
        log.close().expect("closes");
        Self { killed, closed: disk }
    }
}

/// The segment and the bytes of each frame.
fn frames(disk: &SimDisk) -> Vec<(SegmentId, Range<usize>)> {
    let mut frames = Vec::new();
    for record in options(disk).dump(DIR).expect("opens") {
        let record = record.expect("reads");
        if !matches!(record.content, Content::Segment { .. } | Content::Footer { .. }) {
            let start = record.lsn.offset() as usize;
            frames.push((record.lsn.segment(), start..start + record.len as usize));
        }
    }
    frames
}

fn diagnose(disk: &SimDisk) -> Option<Cut> {
    let options = options(disk);
    let dir = Path::new(DIR);
    let ids = Listing::read(disk, dir).expect("lists").expect("exists").segments;
    let damaged_files =
        DamagedFiles::open(&options, dir, &ids).expect("opens").expect("has a header");
    Walk::read(&damaged_files).expect("reads").cut(&ids)
}

/// How often a start came to each verdict.
#[derive(Debug, Default)]
struct Verdicts {
    whole: usize,
    torn: usize,
    refused: usize,
}

impl Verdicts {
    /// Checks that the diagnosis finds a loss exactly if a start refuses the log, and that both end the log alike.
    fn compare(&mut self, disk: &SimDisk, context: &str) {
        let cut = diagnose(disk);

        match options(&disk.fork()).open(DIR) {
            Ok(log) => {
                let cut = cut.unwrap_or_else(|| panic!("{context}: only a start finds a log"));
                let end = options(disk).open_read_only(DIR).expect("opens").end();
                assert_eq!(cut.lost.severity, Severity::Nothing, "{context}");
                assert_eq!(cut.at, end, "{context}");
                assert_eq!(cut.first, log.first_index(), "{context}");
                assert_eq!(cut.last, log.recovery().last, "{context}");
                assert_eq!(cut.hard_state, log.hard_state(), "{context}");
                assert_eq!(cut.snapshot, log.snapshot().map(|mark| mark.id()), "{context}");

                if log.recovery().torn.is_some() {
                    self.torn += 1;
                } else {
                    self.whole += 1;
                }
            }
            Err(Error::Corrupt { last_good, .. }) => {
                if let Some(cut) = &cut {
                    assert_ne!(cut.lost.severity, Severity::Nothing, "{context}");
                }
                if last_good.is_some() {
                    assert_eq!(cut.map(|cut| cut.last), last_good, "{context}");
                }
                self.refused += 1;
            }
            Err(error) => panic!("{context}: {error}"),
        }
    }

    /// Compares the healthy log, and then each kind of damage to each frame. `other` has the same frames with other
    /// payloads, which pass their checksums and break the chain.
    fn compare_damage(&mut self, name: &str, disk: &SimDisk, other: &SimDisk) {
        self.compare(disk, name);

        for (id, frame) in frames(disk) {
            let path = Path::new(DIR).join(id.to_string());
            let foreign = other.contents(&path).expect("exists");
            let mut damage = |what: &str, change: &dyn Fn(&mut Vec<u8>)| {
                let disk = disk.fork();
                disk.tamper(&path, change);
                self.compare(&disk, &format!("{name}, {id}, {frame:?}: {what}"));
            };

            damage("a bit of the header", &|bytes| bytes[frame.start] ^= 1);
            damage("a bit of the body", &|bytes| bytes[frame.start + FRAME_HEADER] ^= 1);
            damage("zeros", &|bytes| bytes[frame.clone()].fill(0));
            damage("zeros from here on", &|bytes| bytes[frame.start..].fill(0));
            damage("another history", &|bytes| {
                bytes[frame.clone()].copy_from_slice(&foreign[frame.clone()]);
            });
        }
    }
}

#[test]
fn a_start_and_the_diagnosis_agree() {
    let sample = Sample::new(1);
    let other = Sample::new(2);

    let mut damaged = Verdicts::default();
    damaged.compare_damage("closed", &sample.closed, &other.closed);
    damaged.compare_damage("killed", &sample.killed, &other.killed);
    assert!(damaged.whole >= 2 && damaged.torn > 20 && damaged.refused > 200, "{damaged:?}");

    let mut crashed = Verdicts::default();
    for point in sample.closed.crash_points() {
        for outcome in point.disk.outcomes(2) {
            let context = format!("a crash after change {}, {outcome:?}", point.changes);
            crashed.compare(&point.disk.fork().reboot(outcome), &context);
        }
    }
    assert!(crashed.whole > 20 && crashed.torn > 20 && crashed.refused == 0, "{crashed:?}");
}
