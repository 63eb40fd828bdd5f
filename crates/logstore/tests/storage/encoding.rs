//! The parts for a log store of one's own: the bytes of states and entries, and the state after a batch.

use std::assert_matches;

use oarlock_logstore::encoding::{
    DecodeError, decode_entry, decode_state, encode_entry, encode_state,
};
use oarlock_logstore::testing::{entries, entry, hard_state, mark};
use oarlock_logstore::{LogBatch, LogError, LogState, LogStore, MemStore, convert};
use raft::eraftpb::EntryType;

const STATE_V1: &[u8] = b"S\x01\x0a\x02me\x10\x05\x18\x02\x20\x09\
    \x2a\x17\x08\x07\x10\x04\x1a\x11\x0a\x03\x01\x02\x03\x12\x01\x04\x1a\x02\x01\x05\x22\x01\x05\x28\x01\
    \x30\x06\x38\xac\x02\x3c\xef\xd5\x52";
const ENTRY_V1: &[u8] = b"E\x01\x08\xac\x02\x10\x05\x18\x02\x22\x03x=1\x2a\x01c\xd7\xef\x0e\xe6";

fn with_checksum(content: &[u8]) -> Vec<u8> {
    [content, &crc32fast::hash(content).to_le_bytes()].concat()
}

/// Users' databases hold these bytes, so every later release must read them.
#[test]
fn the_bytes_of_a_state_and_of_an_entry_are_fixed() {
    let mut joint = mark(7, 4);
    joint.conf_state.set_learners(vec![4]);
    joint.conf_state.set_voters_outgoing(vec![1, 5]);
    joint.conf_state.set_learners_next(vec![5]);
    joint.conf_state.auto_leave = true;
    let (first, last) = (6, 300);
    let state = LogState::new("me".into(), hard_state(5, 2, 9), Some(joint), first, last);
    assert_eq!(encode_state(&state), STATE_V1);
    assert_eq!(decode_state(STATE_V1), Ok(state));
    assert_eq!(decode_state(&encode_state(&LogState::empty())), Ok(LogState::empty()));

    let mut entry = convert::entry(last, 5, EntryType::EntryConfChangeV2, "x=1");
    entry.set_context(convert::to_raft("c".into()));
    assert_eq!(encode_entry(&entry), ENTRY_V1);
    assert_eq!(decode_entry(ENTRY_V1), Ok(entry));
}

#[test]
fn every_flipped_bit_and_every_cut_is_reported_as_damage() {
    let expect_damage = |bytes: &[u8]| {
        let damage = Some(DecodeError::Checksum { len: bytes.len() });
        assert_eq!(decode_state(bytes).err(), damage, "{bytes:02x?}");
        assert_eq!(decode_entry(bytes).err(), damage, "{bytes:02x?}");
    };
    for record in [STATE_V1, ENTRY_V1] {
        for at in 0..record.len() {
            expect_damage(&record[..at]);
            for bit in 0..u8::BITS {
                let mut flipped = record.to_vec();
                flipped[at] ^= 1 << bit;
                expect_damage(&flipped);
            }
        }
    }
    expect_damage(&with_checksum(b""));
}

#[test]
fn an_intact_record_that_cannot_be_used_says_why() {
    let state = |content: &[u8]| decode_state(&with_checksum(content)).expect_err("refused");
    assert_eq!(state(b"E\x01"), DecodeError::Tag { found: b'E', expected: b'S' });
    assert_eq!(state(b"S\x02"), DecodeError::Version(2));
    let ends_before_it_begins = b"S\x01\x30\x05\x38\x03";
    assert_eq!(state(ends_before_it_begins), DecodeError::Bounds { first: 5, last: 3 });
    assert_matches!(state(b"S\x01\xff"), DecodeError::Malformed(_));
    let unknown_kind = b"E\x01\x08\x01\x18\x80\x02";
    let entry = decode_entry(&with_checksum(unknown_kind));
    assert_eq!(entry, Err(DecodeError::EntryKind { index: 1, kind: 256 }));

    assert!(matches!(state(b"S\x02").into(), LogError::Other(_)), "a newer version is no damage");
    assert_matches!(state(b"S\x01\xff").into(), LogError::Corrupt { .. });
}

/// The example `own_store` runs the whole conformance suite over `LogState::after`. The suite lacks these cases.
#[test]
fn a_batch_neither_reaches_outside_of_the_log_nor_lowers_its_mark() {
    let six_to_nine = entries(6, 9, 1);
    let batch = LogBatch { install: Some(mark(5, 1)), ..LogBatch::of(&six_to_nine) };
    let state = LogState::empty().after(&batch).expect("the entries follow the mark");
    for misfit in [vec![entry(5, 2)], vec![entry(8, 2), entry(8, 2)]] {
        let refused = state.after(&LogBatch::of(&misfit));
        assert!(matches!(refused, Err(LogError::Gap { .. })), "{misfit:?}");
    }
    let compact =
        |index| state.after(&LogBatch { compact: Some(mark(index, 1)), ..LogBatch::default() });
    assert_matches!(compact(10), Err(LogError::Unavailable { index: 10, last: 9 }));
    assert_eq!(compact(9).expect("the last entry").snapshot_index(), 9);
    assert_eq!(compact(4).expect("an older mark is ignored"), state);
}

#[test]
fn no_mark_or_entry_has_the_highest_index() {
    let highest = u64::MAX - 1;
    let last_entry = [entry(highest, 1)];
    let one_more = [entry(highest, 1), entry(u64::MAX, 1)];
    for (installed, entries, fits) in [
        (highest, &[][..], true),
        (u64::MAX, &[], false),
        (highest - 1, &last_entry, true),
        (highest - 1, &one_more, false),
    ] {
        let batch = LogBatch { install: Some(mark(installed, 1)), ..LogBatch::of(entries) };
        let results = [LogState::empty().after(&batch).map(drop), MemStore::new().append(&batch)];
        for result in results {
            let is_refused = matches!(result, Err(LogError::Gap { .. }));
            assert_eq!((result.is_ok(), is_refused), (fits, !fits), "{batch:?}");
        }
    }
}
