//! Segments that are larger than the pieces in which opening reads them.

use oarlock_wal::testing::{Event, Op, SimDisk};
use oarlock_wal::{Batch, Error, HardState};

use crate::util::{
    DIR, FRAMES_START, all_entries, append, end_of, options, segment, sized_entries,
};

const PIECE: usize = 256 << 10;

fn create(disk: &SimDisk) -> oarlock_wal::Wal {
    options(disk).segment_size(4 * PIECE as u64).create(DIR, b"").expect("creates")
}

/// The end of the first piece falls on each word of the frames around a batch's end.
#[test]
fn batches_are_recovered_wherever_a_piece_ends() {
    for len in (PIECE - 320..PIECE).step_by(8) {
        let disk = SimDisk::new();
        let log = create(&disk);
        let hard_state = Some(HardState { term: 1, vote: 1, commit: 0 });
        for (index, len) in [(1, len), (2, 8), (3, PIECE + 100), (4, 8)] {
            let entries = sized_entries([index], 1, len);
            let _ = log.append(&Batch { hard_state, ..Batch::of(&entries) }).expect("appends");
        }
        let (written, killed) = (all_entries(&log), disk.kill());
        let log = options(&killed).open(DIR).expect("opens");
        let is_long = |event: &Event| matches!(event, Event::Done { op: Op::Read, len, .. } if *len > 2 * PIECE as u64);
        assert!(!killed.trace().iter().any(is_long), "a whole segment is read at once");
        assert!(log.recovery().torn.is_none() && all_entries(&log) == written, "length {len}");
    }
}

/// Only one frame header proves that the zeroed entry before it was durable.
#[test]
fn a_mark_behind_damage_is_found_wherever_a_piece_ends() {
    for len in (PIECE - 128..PIECE).step_by(8) {
        let disk = SimDisk::new();
        let log = create(&disk);
        let start = end_of(&log).offset() as usize;
        append(&log, &Batch::of(&sized_entries([1], 1, len)));
        let end = end_of(&log).offset() as usize;
        append(&log, &Batch::of(&sized_entries([2], 1, 8)));
        let killed = disk.kill();
        assert!(start > FRAMES_START, "{start}");
        assert!(killed.tamper(segment(1), |bytes| bytes[start..end].fill(0)));
        let error = options(&killed).open(DIR).map(drop).expect_err("W3");
        assert!(
            matches!(error, Error::Corrupt { first_after: Some(id), .. } if id.index == 2),
            "{error}"
        );
    }
}
