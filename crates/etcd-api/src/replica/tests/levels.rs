//! The state machine before and after its level is upgraded.

use oarlock_kv::pb::{Compaction, Grant, PutRequest};

use super::*;

fn put(number: u64) -> Op {
    let (key, value) = (format!("key{}", number % 7).into(), format!("value {number}").into());
    Op::Put(PutRequest { key, value, ..Default::default() })
}

fn apply(machine: &KvMachine, index: u64, op: Op) -> CommandResult {
    let entry = encode(op).expect("not too deep");
    machine.apply_entry(index, 1, &entry, Answer::Wanted).expect("a command")
}

fn image(machine: &mut KvMachine) -> Vec<u8> {
    let mut image = Vec::new();
    machine.snapshot().expect("a view").write_to(&mut image).expect("memory");
    image
}

/// One member applies the whole log. Others begin with a snapshot of the first, before and after the level upgrade.
#[test]
fn members_agree_whether_they_were_upgraded_with_the_log_or_with_a_snapshot() {
    let mut first = KvMachine::default();
    let mut others = Vec::new();

    for index in 1..=60 {
        if index % 12 == 0 {
            let level = u32::from(index > 30);
            let mut other = KvMachine::default();
            other.level_changed(level);
            let at = SnapshotId { index: index - 1, term: 1 };
            other.restore(at, &mut &image(&mut first)[..]).expect("whole");
            others.push(other);
        }

        if index == 30 {
            first.level_changed(1);
            for other in &mut others {
                other.level_changed(1);
            }
        }

        let op = match index {
            20 | 40 => Op::Compaction(Compaction { revision: 15 }),
            21 | 41 => Op::Grant(Grant { id: 5, ttl: 60 }),
            _ => put(index),
        };
        let outcome = apply(&first, index, op.clone());
        let refused = matches!(index, 20 | 21 | 40).then_some(match index {
            40 => Refusal::Compacted, // what was overwritten before the level upgrade is gone
            _ => Refusal::LevelTooLow,
        });
        assert_eq!(outcome.as_ref().err().copied(), refused.map(Into::into), "entry {index}");
        for other in &others {
            assert_eq!(apply(other, index, op.clone()), outcome, "entry {index}");
        }
    }

    assert_eq!(others.len(), 5);
    let expected = image(&mut first);
    for other in &mut others {
        assert!(image(other) == expected, "members have different images");
    }
}

/// Computed with another implementation of XXH3 (`xxhash` for Python).
#[test]
fn the_digest_of_entries_at_level_1_never_changes() {
    assert_eq!(chain(Level::History, 7, 9, b"entry"), 0x902f_5595_3b3d_c048);
}

#[test]
fn members_compare_their_states_and_not_their_entries() {
    let [one, other] = [1, 2].map(|index| {
        let mut machine = KvMachine::default();
        apply(&machine, index, put(1)).expect("a put");
        let digest = machine.published().look(|_, applied| applied.digest);
        (digest, machine.fingerprint().expect("there is one")())
    });
    assert_ne!(one.0, other.0);
    assert_eq!(one.1, other.1);
}
