//! The state machine keeps the promises of the node's trait, and reads what earlier versions wrote.

mod levels;
mod random;
mod stored;

use std::time::Duration;

use bytes::Bytes;
use oarlock_kv::{
    command::encode,
    pb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, command::Op,
        request_op::Request,
    },
};
use oarlock_raftnode::testing::{MachineFixture, state_machine};

use super::*;

/// Machines at a level.
struct Replicas(u32);

impl MachineFixture for Replicas {
    type Machine = KvMachine;
    /// The revision, the digests of the entries and of the state, and every key with all its values.
    type State = (i64, u64, u64, Vec<String>);

    fn create(&mut self) -> KvMachine {
        let mut machine = KvMachine::default();
        machine.level_changed(self.0);
        machine
    }

    fn command(&self, n: u64) -> Bytes {
        let key = Bytes::from(format!("key{}", n % 11));
        let put = |value: String| PutRequest {
            key: key.clone(),
            value: value.into(),
            ..Default::default()
        };
        let command = match n % 5 {
            4 => Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            3 => Op::Txn(TxnRequest {
                success: vec![RequestOp {
                    request: Some(Request::RequestPut(put(format!("txn {n}")))),
                }],
                ..Default::default()
            }),
            _ => Op::Put(put(format!("value {n}"))),
        };
        encode(command).expect("not too deep")
    }

    fn state(&self, machine: &KvMachine) -> Self::State {
        let everything =
            RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        machine.published().look(|store, applied| {
            let keys = store.range(&everything).expect("the latest").kvs;
            let keys = keys.iter().map(|kv| format!("{kv:?}")).collect();
            (store.revision(), applied.digest, store.digest(), keys)
        })
    }
}

#[test]
fn the_key_value_machine_keeps_the_promises_of_a_state_machine() {
    state_machine(&mut Replicas(0));
    state_machine(&mut Replicas(1));
}

#[test]
fn unknown_commands_stop_the_machine() {
    let machine = KvMachine::default();
    let apply = |entry: &'static [u8]| machine.apply_entry(1, 1, &entry.into(), Answer::Wanted);
    assert!(apply(&[]).is_err(), "no kind, or one from a newer version");
    assert!(apply(&[0xff, 0xff]).is_err());
}

#[test]
fn a_damaged_snapshot_leaves_the_state_as_it_was() {
    let mut machine = KvMachine::default();
    let put = |key: &'static str| {
        encode(Op::Put(PutRequest { key: key.into(), ..Default::default() })).expect("not too deep")
    };
    machine.apply_entry(5, 1, &put("a"), Answer::Wanted).expect("a command").expect("a put");
    let mut image = Vec::new();
    machine.snapshot().expect("a view").write_to(&mut image).expect("memory");
    let first = machine.published().look(|_, applied| applied);
    machine.apply_entry(6, 1, &put("b"), Answer::Wanted).expect("a command").expect("a put");
    let second = machine.published().look(|_, applied| applied);
    let last = image.len() - 1;

    image[last] ^= 1;
    let at = SnapshotId { index: 9, term: 1 };
    assert!(machine.restore(at, &mut image.as_slice()).is_err());
    let now = || machine.published().look(|store, applied| (store.revision(), applied));
    assert_eq!(now(), (3, second));

    image[last] ^= 1;
    machine.restore(at, &mut image.as_slice()).expect("whole again");
    let now = machine.published().look(|store, applied| (store.revision(), applied));
    assert_eq!(now, (2, AppliedPosition { index: 9, ..first }));
}

#[tokio::test]
async fn what_one_command_deleted_is_freed_though_nothing_is_written() {
    let machine = KvMachine::default();
    let apply = |op| {
        let entry = encode(op).expect("not too deep");
        machine.apply_entry(1, 1, &entry, Answer::Unwanted).expect("a command").expect("taken");
    };
    for number in 0..3000 {
        apply(Op::Put(PutRequest { key: format!("{number}").into(), ..Default::default() }));
    }
    let (key, range_end) = ("\0".into(), "\0".into());
    apply(Op::DeleteRange(DeleteRangeRequest { key, range_end, ..Default::default() }));
    let store = machine.published().store;
    let held = || store.with(|store| store.size().history_bytes);
    assert!(held() > 0);
    let freed = Purger::new(store.clone()).run();
    tokio::time::timeout(Duration::from_millis(500), freed).await.expect_err("it has no end");
    assert_eq!(held(), 0);
}
