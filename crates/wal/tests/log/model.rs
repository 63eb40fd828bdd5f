//! Random sequences of operations, reopenings and crashes, compared with a plain model.

use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Error, HardState, Recovery, SnapshotMark};
use proptest::prelude::*;

use crate::util::{
    DIR, FRAMES_START, Model, OwnedBatch, SEGMENT_LEN, SEGMENT_SIZE, options, sized_entries,
};

/// Raw numbers, whose meaning depends on the state in which the operation runs.
#[derive(Clone, Debug)]
enum Op {
    Append {
        back: u64,
        count: u64,
        len: usize,
        state: bool,
        metadata: bool,
    },
    Compact {
        back: u64,
    },
    Truncate {
        back: u64,
    },
    Install {
        ahead: u64,
        count: u64,
    },
    Release {
        back: u64,
    },
    /// Releases so many of the oldest segments, with the lowest index that frees them.
    ReleaseOldest {
        segments: u64,
    },
    /// Releases down to so many segments.
    Retain {
        segments: u64,
    },
    Sync,
    Prepare,
    Finish,
    Idle,
    /// Closes the log, and opens it again by footers or by frames.
    Close {
        verify: bool,
    },
    Kill {
        verify: bool,
    },
    /// Opens the log read-only beside its writer.
    ReadOnly,
    PowerCut(u64),
    /// Appends one of six invalid batches.
    Invalid(u8),
}

fn op() -> impl Strategy<Value = Op> {
    let append = (0_u64..6, 1_u64..12, 0_usize..1500, any::<bool>(), any::<bool>());
    prop_oneof![
        8 => append.prop_map(|(back, count, len, state, metadata)| Op::Append {
            back: back.saturating_sub(3), count, len, state, metadata
        }),
        2 => (0_u64..20).prop_map(|back| Op::Compact { back }),
        2 => (0_u64..25).prop_map(|back| Op::Truncate { back }),
        1 => (0_u64..9, 0_u64..3).prop_map(|(ahead, count)| Op::Install { ahead, count }),
        2 => (0_u64..9).prop_map(|back| Op::Release { back }),
        1 => (1_u64..5).prop_map(|segments| Op::Retain { segments }),
        2 => Just(Op::Sync),
        1 => Just(Op::Prepare),
        1 => Just(Op::Finish),
        1 => Just(Op::Idle),
        1 => any::<bool>().prop_map(|verify| Op::Close { verify }),
        1 => any::<bool>().prop_map(|verify| Op::Kill { verify }),
        1 => Just(Op::ReadOnly),
        1 => any::<u64>().prop_map(Op::PowerCut),
        1 => (0_u8..6).prop_map(Op::Invalid),
    ]
}

/// Replaces entries across segments, releases segments, and reopens the log. Independent operations rarely do that.
fn release_round() -> impl Strategy<Value = Vec<Op>> {
    let write = prop_oneof![
        3 => (0_u64..9, 1_u64..12, 900_usize..1500).prop_map(|(back, count, len)| Op::Append {
            back: back.saturating_sub(4), count, len, state: false, metadata: false
        }),
        1 => (1_u64..20).prop_map(|back| Op::Truncate { back }),
    ];
    let parts = (prop::collection::vec(write, 2..10), 0_u64..12, 1_u64..4, op(), any::<bool>());
    parts.prop_map(|(mut ops, back, segments, other, verify)| {
        ops.extend([Op::Compact { back }, Op::ReleaseOldest { segments }, other]);
        ops.extend([Op::ReadOnly, Op::Close { verify }, Op::ReadOnly]);
        ops
    })
}

fn term_of(model: &Model, index: u64) -> Option<u64> {
    let marked = model.mark.as_ref().filter(|mark| mark.index == index).map(|mark| mark.term);
    model.entries.get(&index).map(|e| e.term).or(marked)
}

/// The batch that a correct owner would write for this operation.
fn batch_for(op: &Op, model: &Model, term: u64) -> Option<OwnedBatch> {
    let covered = model.mark.as_ref().map_or(0, |mark| mark.index);
    match *op {
        Op::Append { back, count, len, state, metadata } => {
            let first = (model.last + 1).saturating_sub(back).max(covered + 1);
            Some(OwnedBatch {
                entries: sized_entries(first..first + count, term, len),
                hard_state: state.then_some(HardState { term, vote: back, commit: covered }),
                metadata: metadata.then(|| format!("{term} {len}").into()),
                ..OwnedBatch::default()
            })
        }
        Op::Compact { back } => {
            let index = model.last.saturating_sub(back).max(covered);
            let term = term_of(model, index)?;
            let mark = SnapshotMark::new(index, term, format!("conf {index}"));
            Some(OwnedBatch { compact: Some(mark), ..OwnedBatch::default() })
        }
        Op::Install { ahead, count } => {
            let index = covered.max((model.last + ahead).saturating_sub(4));
            let mark = SnapshotMark::new(index, term, "installed");
            let entries = sized_entries(index + 1..index + 1 + count, term, 50);
            Some(OwnedBatch { install: Some(mark), entries, ..OwnedBatch::default() })
        }
        _ => None,
    }
}

/// Runs `ops` on a log and on the model. `term` gives the term of the batch that the operation of that number writes.
fn check(ops: &[Op], mmap: bool, term: impl Fn(usize) -> u64) -> Result<(), TestCaseError> {
    let options = |disk: &SimDisk| options(disk).mmap(mmap);
    let mut disk = SimDisk::new();
    let mut log = options(&disk).create(DIR, b"me").expect("creates");
    let first = Model { metadata: "me".into(), released: 1, ..Model::default() };
    // The states since the last one that was promised. The present one is the last.
    let mut since = vec![first];

    for (number, op) in ops.iter().enumerate() {
        let mut model = since.last().expect("never empty").clone();
        if let Some(batch) = batch_for(op, &model, term(number)) {
            let ticket = log.append_replacing(&batch.as_batch()).expect("a valid batch");
            prop_assert!(ticket <= log.append(&OwnedBatch::default().as_batch()).expect("empty"));
            model.apply(&batch);
            since.push(model);
        } else {
            let covered = model.mark.as_ref().map_or(0, |mark| mark.index);
            let (first, last) = (log.first_index(), log.last_index());
            match *op {
                Op::Release { back } => {
                    let before = (covered + 1).saturating_sub(back);
                    log.release(before).expect("covered");
                    prop_assert!(log.first_index() <= first.max(before));
                    model.released = model.released.max(before);
                    since = vec![model];
                }
                Op::ReleaseOldest { segments } => {
                    let before = log.release_point(segments * SEGMENT_SIZE).min(covered + 1);
                    log.release(before).expect("covered");
                    model.released = model.released.max(before);
                    since = vec![model];
                }
                Op::Truncate { back } => {
                    let index = (last + 1).saturating_sub(back).max(covered + 1);
                    let _ = log.truncate(index).expect("not covered");
                    model.truncate(index);
                    since.push(model);
                }
                Op::Sync => {
                    log.sync().expect("syncs");
                    since = vec![model];
                }
                Op::Retain { segments } => {
                    let size = segments * SEGMENT_SIZE;
                    let excess = log.size().saturating_sub(size);
                    let before = log.release_point(excess).min(covered + 1);
                    log.release_to_size(size).expect("releases what is covered");
                    prop_assert!(log.first_index() <= first.max(before));
                    model.released = model.released.max(before);
                    since = vec![model];
                }
                Op::Prepare => drop(log.prepare().expect("prepares")),
                Op::Finish => drop(log.finish_segment().expect("finishes")),
                Op::Idle => drop(log.idle().expect("marks")),
                Op::ReadOnly => {
                    let beside = options(&disk).open_read_only(DIR).expect("whole");
                    // The reader or the writer may have given up one released entry for its term.
                    let begin = beside.first_index();
                    prop_assert!(begin.abs_diff(first) <= 1, "{begin} and {first}");
                    prop_assert!(begin == first || begin.max(first) <= model.released);
                    if let Some(term) = term_of(&model, begin - 1) {
                        prop_assert_eq!(beside.term(begin - 1).ok(), Some(term));
                    }

                    prop_assert_eq!(beside.last_index(), last);
                    prop_assert_eq!(&beside.metadata(), &log.metadata());
                    prop_assert_eq!(beside.hard_state(), log.hard_state());
                    prop_assert_eq!(beside.snapshot(), log.snapshot());
                    let read = beside.entries(begin..last + 1, u64::MAX).expect("whole");
                    prop_assert!(
                        read.iter().eq(model.entries.range(begin..).map(|(_, entry)| entry))
                    );
                }
                Op::Close { verify } => {
                    log.close().expect("closes");
                    let read = options(&disk).open_read_only(DIR).expect("opens");
                    prop_assert_eq!(&read.recovery().damaged_footers[..], []);
                    log = options(&disk).verify(verify).open(DIR).expect("opens");
                    let Recovery { torn, rewritten, .. } = log.recovery();
                    prop_assert_eq!((torn, *rewritten), (&None, 0));
                    since = vec![model];
                }
                Op::Kill { verify } => {
                    disk = disk.kill();
                    log = options(&disk).verify(verify).open(DIR).expect("opens");
                    since = vec![model];
                }
                Op::PowerCut(seed) => {
                    disk = disk.reboot(Unsynced::Random(seed));
                    log = options(&disk).open(DIR).expect("opens");
                    let (released, states) = (model.released, since.clone());
                    let found = states.into_iter().rev().find_map(|state| {
                        let state = Model { released, ..state };
                        state.difference(&log).is_none().then_some(state)
                    });
                    prop_assert!(found.is_some(), "lost or invented something");
                    since = found.into_iter().collect();
                }
                Op::Invalid(which) => {
                    let gap = OwnedBatch::of(sized_entries(last + 2..last + 3, 1, 1));
                    let below = OwnedBatch::of(sized_entries(covered..covered + 1, 1, 1));
                    let mut hole = OwnedBatch::of(sized_entries(last + 1..last + 4, 1, 1));
                    hole.entries.remove(1);
                    let mark = |index| Some(SnapshotMark::new(index, 1, ""));
                    let beyond = OwnedBatch { compact: mark(last + 1), ..OwnedBatch::default() };
                    let term = OwnedBatch::of(sized_entries(last + 1..last + 2, 1 << 56, 1));
                    let huge = OwnedBatch::of(sized_entries(
                        last + 1..last + 2,
                        1,
                        SEGMENT_LEN - FRAMES_START,
                    ));

                    let batches = [gap, below, hole, beyond, term, huge];
                    let refused = log.append(&batches[which as usize].as_batch());
                    let expected = match which {
                        0..=2 => matches!(refused, Err(Error::Gap { .. })),
                        3 => matches!(refused, Err(Error::MarkOutOfRange { .. })),
                        4 => matches!(refused, Err(Error::TermTooLarge { .. })),
                        _ => matches!(refused, Err(Error::TooLarge { .. })),
                    };
                    prop_assert!(expected, "{refused:?}");

                    let refused = log.truncate(covered);
                    prop_assert!(matches!(refused, Err(Error::Covered { .. })), "{refused:?}");
                    let refused = log.release(covered + 2);
                    prop_assert!(matches!(refused, Err(Error::NotCovered { .. })), "{refused:?}");
                }
                _ => {} // a mark whose term the model does not know
            }
        }

        let difference = since.last().expect("never empty").difference(&log);
        prop_assert_eq!(difference, None, "after operation {} of {:?}", number, ops);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_log_says_what_the_model_says(ops in prop::collection::vec(op(), 1..60), mmap: bool) {
        check(&ops, mmap, |number| 1 + number as u64)?;
    }

    #[test]
    fn a_log_that_is_reopened_after_releases_says_what_the_model_says(
        rounds in prop::collection::vec(release_round(), 1..5),
        ops_per_term in prop_oneof![Just(1), 2_usize..20, Just(usize::MAX)],
        mmap: bool,
    ) {
        check(&rounds.concat(), mmap, |number| (number / ops_per_term) as u64)?;
    }
}
