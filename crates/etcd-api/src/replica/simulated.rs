//! The key-value machine in simulated clusters, used as etcd's clients use it: put, get, delete, txn.

use bytes::Bytes;
use oarlock_kv::{
    Reply,
    command::encode,
    pb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        command::Op,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};
use oarlock_raftnode::testing::{
    linearizability::{MapAnswer, MapModel, MapOperation},
    sim::{Clients, Map, MapClients, Simulation, Turn},
};
use oarlock_sim::seeds;

mod history;
mod locks;
mod users;
mod watchers;

use super::{CommandResult, KvMachine};

type Operation = MapOperation<u8, u64>;
type Answer = MapAnswer<u64>;

/// The simulator's clients of a map, translated to etcd's messages.
struct EtcdClients;

fn key(key: u8) -> Bytes {
    format!("key{key}").into()
}

/// A put, or the deletion of one key.
fn write(&(at, value): &(u8, Option<u64>)) -> Request {
    match value {
        Some(value) => Request::RequestPut(PutRequest {
            key: key(at),
            value: value.to_string().into(),
            ..Default::default()
        }),
        None => {
            Request::RequestDeleteRange(DeleteRangeRequest { key: key(at), ..Default::default() })
        }
    }
}

/// A key that is not there has version 0.
fn compare(&(at, value): &(u8, Option<u64>)) -> Compare {
    let (target, union) = match value {
        Some(value) => (CompareTarget::Value, TargetUnion::Value(value.to_string().into())),
        None => (CompareTarget::Version, TargetUnion::Version(0)),
    };
    Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key(at),
        target_union: Some(union),
        ..Default::default()
    }
}

fn request(operation: &Operation) -> Op {
    let (expect, writes) = match operation {
        MapOperation::Read(_) => panic!("reads are not replicated"),
        MapOperation::Write(writes) => (&[][..], writes),
        MapOperation::Swap { expect, write } => (&expect[..], write),
    };
    let mut requests: Vec<Request> = writes.iter().map(write).collect();
    match (expect, &requests[..]) {
        ([], [Request::RequestPut(put)]) => Op::Put(put.clone()),
        ([], [Request::RequestDeleteRange(delete)]) => Op::DeleteRange(delete.clone()),
        _ => Op::Txn(TxnRequest {
            compare: expect.iter().map(compare).collect(),
            success: requests
                .drain(..)
                .map(|request| RequestOp { request: Some(request) })
                .collect(),
            ..Default::default()
        }),
    }
}

impl Clients<KvMachine> for EtcdClients {
    type Model = MapModel<u8, u64>;

    fn model(&self) -> Self::Model {
        MapModel::new()
    }

    fn next_write(&self, turn: &mut Turn<'_, Self::Model>) -> (Operation, Bytes) {
        let (operation, _) = Clients::<Map>::next_write(&MapClients, turn);
        let command = encode(request(&operation)).expect("not too deep");
        (operation, command)
    }

    fn written(&self, operation: &Operation, output: CommandResult) -> Answer {
        match (operation, output) {
            (MapOperation::Swap { .. }, Ok(Reply::Txn(txn))) => MapAnswer::Swapped(txn.succeeded),
            (MapOperation::Write(_), Ok(_)) => MapAnswer::Written,
            (_, other) => panic!("{operation:?} is answered with {other:?}"),
        }
    }

    fn next_read(&self, turn: &mut Turn<'_, Self::Model>) -> Operation {
        Clients::<Map>::next_read(&MapClients, turn)
    }

    fn read(&self, operation: &Operation, machine: &KvMachine) -> Answer {
        let MapOperation::Read(keys) = operation else { panic!("{operation:?} is not a read") };
        let store = machine.published().store;
        let read = |at: &u8| {
            let request = RangeRequest { key: key(*at), ..Default::default() };
            let answer = store.range(&request).expect("the latest revision");
            let value = answer.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).parse());
            value.transpose().expect("a number was written")
        };
        MapAnswer::Read(keys.iter().map(read).collect())
    }
}

/// Whether a test is to try only a few seeds. It does unless a variable asks for more.
fn is_short() -> bool {
    let asks_for_more =
        ["OARLOCK_FULL", "OARLOCK_LONG"].iter().any(|name| std::env::var_os(name).is_some());
    !asks_for_more && !seeds::are_chosen()
}

#[test]
fn etcd_clients_are_answered_as_by_one_copy_of_the_state() {
    for seed in 0..if is_short() { 2 } else { 8 } {
        let outcome = Simulation::judged(seed, KvMachine::default, EtcdClients).run();
        let outcome = outcome.unwrap_or_else(|failure| panic!("{failure}"));
        assert!(outcome.acknowledged > 20 && outcome.reads > 20, "seed {seed}: {outcome:?}");
    }
}
