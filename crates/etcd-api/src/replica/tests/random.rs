//! Random requests: every one that the API accepts can be applied, with the same result on every member.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use oarlock_kv::{
    Store, check_delete_range, check_put, check_txn,
    command::encode,
    pb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, command::Op,
        compare::TargetUnion, request_op::Request,
    },
};
use oarlock_raftnode::{SnapshotId, StateMachine};

use super::super::{Answer, CommandResult, KvMachine};

/// etcd's default limit of operations in a transaction.
const MAX_TXN_OPS: usize = 128;

/// A few keys, so that requests overlap. Some are unusual.
fn key() -> impl Strategy<Value = Bytes> {
    let keys = ["", "\0", "a", "a\0", "b", "b/1", "b/2", "c", "\u{ff}"];
    proptest::sample::select(keys.map(|key| Bytes::from_static(key.as_bytes())).to_vec())
}

/// Numbers that are often valid revisions, versions, limits or kinds.
fn number() -> impl Strategy<Value = i64> {
    prop_oneof![8 => 0..12_i64, 1 => any::<i64>()]
}

fn put() -> impl Strategy<Value = PutRequest> {
    let flags = (prop::bool::weighted(0.2), prop::bool::weighted(0.1), any::<bool>());
    (key(), vec(any::<u8>(), 0..40), prop::bool::weighted(0.05), flags).prop_map(
        |(key, value, leased, (ignore_value, ignore_lease, prev_kv))| PutRequest {
            key,
            value: if ignore_value { Bytes::new() } else { value.into() },
            lease: if leased && !ignore_lease { 7 } else { 0 },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (key(), key(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

fn range() -> impl Strategy<Value = RangeRequest> {
    let revision = prop_oneof![9 => Just(0), 1 => number()];
    (key(), key(), revision, [number(), number(), number()], 0..4_i32, 0..6_i32, any::<[bool; 2]>())
        .prop_map(|(key, range_end, revision, [limit, from, to], order, target, [keys, count])| {
            RangeRequest {
                key,
                range_end,
                limit,
                revision,
                sort_order: order,
                sort_target: target,
                keys_only: keys,
                count_only: count && keys,
                min_mod_revision: from,
                max_create_revision: to,
                ..Default::default()
            }
        })
}

fn compare() -> impl Strategy<Value = Compare> {
    let union = prop_oneof![
        Just(None),
        number().prop_map(|number| Some(TargetUnion::Version(number))),
        number().prop_map(|number| Some(TargetUnion::ModRevision(number))),
        key().prop_map(|value| Some(TargetUnion::Value(value))),
    ];
    (key(), key(), 0..6_i32, 0..7_i32, union).prop_map(
        |(key, range_end, result, target, target_union)| Compare {
            key,
            range_end,
            result,
            target,
            target_union,
        },
    )
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let op = prop_oneof![
        3 => put().prop_map(Request::RequestPut),
        2 => delete().prop_map(Request::RequestDeleteRange),
        2 => range().prop_map(Request::RequestRange),
    ];
    let of =
        |op: BoxedStrategy<Request>| {
            let list =
                || vec(op.clone().prop_map(|request| RequestOp { request: Some(request) }), 0..4);
            (vec(compare(), 0..2), list(), list())
                .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
        };
    let branching = of(op.boxed()).prop_recursive(3, 24, 3, move |inner| {
        of(prop_oneof![inner.prop_map(Request::RequestTxn), put().prop_map(Request::RequestPut)]
            .boxed())
    });
    // Some transactions have the maximal depth, or exceed it.
    (branching, prop_oneof![4 => Just(0), 1 => 40..55_usize]).prop_map(|(txn, levels)| {
        (0..levels).fold(txn, |inner, _| TxnRequest {
            success: vec![RequestOp { request: Some(Request::RequestTxn(inner)) }],
            ..Default::default()
        })
    })
}

fn request() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => put().prop_map(Op::Put),
        1 => delete().prop_map(Op::DeleteRange),
        6 => txn().prop_map(Op::Txn),
    ]
}

/// The entry that the API proposes for a request, if it accepts it.
fn accepted(op: Op) -> Option<Bytes> {
    let checked = match &op {
        Op::Put(put) => check_put(put),
        Op::DeleteRange(delete) => check_delete_range(delete),
        Op::Txn(txn) => check_txn(txn, MAX_TXN_OPS),
        _ => return None,
    };
    checked.ok()?;
    encode(op).ok()
}

fn image(machine: &mut KvMachine) -> Vec<u8> {
    let mut image = Vec::new();
    machine.snapshot().expect("a view").write_to(&mut image).expect("memory");
    image
}

proptest! {
    /// One member that returns replies, one follower, and one that starts from a snapshot: each applies every request
    /// that the API accepts, refuses the same ones, and ends in the same state.
    #[test]
    fn whatever_is_accepted_is_applied_alike(
        requests in vec(request(), 1..40),
        restart in 0..40_usize,
    ) {
        let [mut asked, mut follower, mut restored] = [(); 3].map(|()| KvMachine::default());
        for (index, entry) in (1..).zip(requests.into_iter().filter_map(accepted)) {
            let outcome = asked.apply_entry(index, 1, &entry, Answer::Wanted);
            prop_assert!(outcome.is_ok(), "{:?} ends the member", entry);
            let refusal = |outcome: CommandResult| outcome.err();
            let refused = outcome.ok().and_then(refusal);
            let without_answer = follower.apply_entry(index, 1, &entry, Answer::Unwanted).expect("as the other");
            prop_assert_eq!(refusal(without_answer), refused);

            if index == restart as u64 {
                let at = SnapshotId { index, term: 1 };
                restored.restore(at, &mut image(&mut asked).as_slice()).expect("whole");
            } else {
                let answer = if index % 2 == 0 { Answer::Wanted } else { Answer::Unwanted };
                restored.apply_entry(index, 1, &entry, answer).expect("as the other").ok();
            }
        }

        prop_assert_eq!(image(&mut asked), image(&mut follower));
        prop_assert_eq!(image(&mut asked), image(&mut restored));
        let digest = |machine: &KvMachine| machine.published().store.with(Store::digest);
        prop_assert_eq!(digest(&asked), digest(&follower));
        prop_assert_eq!(digest(&asked), digest(&restored), "the digest is of the state, not of the way to it");
    }
}
