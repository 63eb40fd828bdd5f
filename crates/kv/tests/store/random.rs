//! Random commands and reads. They use few keys, so that they overlap.

use bytes::Bytes;
use fastrand::Rng;
use oarlock_kv::{
    Refusal, check_delete_range, check_put, check_txn,
    pb::{
        AlarmChange, AlarmMember, Compaction, Compare, DeleteRangeRequest, Grant, PutRequest,
        RangeRequest, RequestOp, Revoke, TxnRequest, command::Op, compare::TargetUnion,
        request_op::Request,
    },
};

/// etcd's default limit of operations in a transaction.
const MAX_TXN_OPS: usize = 128;

const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a\0", b"b", b"b/1", b"b/2", b"b/3", b"c", b"d", b"\xff"];

/// A random key.
pub(crate) fn key(rng: &mut Rng) -> Bytes {
    Bytes::from_static(KEYS[rng.usize(..KEYS.len())])
}

/// A random end of a range: often none.
pub(crate) fn end(rng: &mut Rng) -> Bytes {
    if rng.bool() { Bytes::new() } else { key(rng) }
}

/// A revision near the latest, or occasionally one of -1, 0 and 1.
fn revision(rng: &mut Rng, latest: i64) -> i64 {
    if rng.u8(..16) == 0 { rng.i64(-1..2) } else { rng.i64((latest - 60).max(-1)..=latest + 1) }
}

fn put(rng: &mut Rng) -> PutRequest {
    let (ignore_value, ignore_lease) = (rng.u8(..8) == 0, rng.u8(..8) == 0);
    PutRequest {
        key: key(rng),
        value: if ignore_value { Bytes::new() } else { vec![b'v'; rng.usize(..4)].into() },
        lease: if ignore_lease || rng.u8(..3) > 0 { 0 } else { rng.i64(1..4) },
        prev_kv: rng.bool(),
        ignore_value,
        ignore_lease,
    }
}

fn delete(rng: &mut Rng) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key(rng), range_end: end(rng), prev_kv: rng.bool() }
}

/// A random read, of a store whose latest revision is `latest`.
pub(crate) fn range(rng: &mut Rng, latest: i64) -> RangeRequest {
    let sorted = rng.bool();
    let mut bound = || if rng.u8(..6) == 0 { revision(rng, latest).max(0) } else { 0 };
    let bounds = [bound(), bound(), bound(), bound()];
    RangeRequest {
        key: key(rng),
        range_end: end(rng),
        limit: if rng.bool() { 0 } else { rng.i64(-1..6) },
        revision: if rng.bool() { 0 } else { revision(rng, latest) },
        sort_order: if sorted { rng.i32(0..3) } else { 0 },
        sort_target: if sorted { rng.i32(0..5) } else { 0 },
        keys_only: rng.u8(..4) == 0,
        count_only: rng.u8(..6) == 0,
        min_mod_revision: bounds[0],
        max_mod_revision: bounds[1],
        min_create_revision: bounds[2],
        max_create_revision: bounds[3],
        serializable: false,
    }
}

fn compare(rng: &mut Rng, latest: i64) -> Compare {
    let number = if rng.bool() { rng.i64(0..3) } else { revision(rng, latest) };
    let target_union = match rng.u8(..6) {
        0 => TargetUnion::Version(number),
        1 => TargetUnion::CreateRevision(number),
        2 => TargetUnion::ModRevision(number),
        3 => TargetUnion::Value(vec![b'v'; rng.usize(..4)].into()),
        4 => TargetUnion::Lease(number),
        _ => return Compare { key: key(rng), target: rng.i32(0..5), ..Default::default() },
    };
    let target = match &target_union {
        TargetUnion::Version(_) => 0,
        TargetUnion::CreateRevision(_) => 1,
        TargetUnion::ModRevision(_) => 2,
        TargetUnion::Value(_) => 3,
        TargetUnion::Lease(_) => 4,
    };
    Compare {
        key: key(rng),
        range_end: end(rng),
        result: rng.i32(0..4),
        target,
        target_union: Some(target_union),
    }
}

fn txn(rng: &mut Rng, latest: i64, depth: usize) -> TxnRequest {
    let mut ops = || {
        let op = |rng: &mut Rng| match rng.u8(..if depth > 0 { 8 } else { 6 }) {
            0..3 => Request::RequestPut(put(rng)),
            3 => Request::RequestDeleteRange(delete(rng)),
            4..6 => {
                // Few reads name a revision, because an unreadable one refuses the whole transaction.
                let range = range(rng, latest);
                let revision = if rng.u8(..8) == 0 { range.revision } else { 0 };
                Request::RequestRange(RangeRequest { revision, ..range })
            }
            _ => Request::RequestTxn(txn(rng, latest, depth - 1)),
        };
        (0..rng.usize(..4)).map(|_| RequestOp { request: Some(op(rng)) }).collect()
    };
    let (success, failure) = (ops(), ops());
    TxnRequest {
        compare: (0..rng.usize(..3)).map(|_| compare(rng, latest)).collect(),
        success,
        failure,
    }
}

/// A random command, for a store whose latest revision is `latest`.
pub(crate) fn request(rng: &mut Rng, latest: i64) -> Op {
    match rng.u8(..40) {
        0..16 => Op::Put(put(rng)),
        16..22 => Op::DeleteRange(delete(rng)),
        22..34 => Op::Txn(txn(rng, latest, 2)),
        34 => Op::Compaction(Compaction { revision: revision(rng, latest) }),
        35..37 => Op::Grant(Grant { id: rng.i64(0..4), ttl: rng.i64(1..100) }),
        37..39 => Op::Revoke(Revoke { id: rng.i64(0..4) }),
        // Alarms are rare, and are cleared more often than raised.
        _ => {
            let alarm = Some(AlarmMember { member_id: rng.u64(..2), alarm: rng.i32(1..3) });
            Op::Alarm(AlarmChange { alarm, raised: rng.u8(..8) == 0 })
        }
    }
}

/// Makes the stateless checks that precede the log.
pub(crate) fn check(op: &Op) -> Result<(), Refusal> {
    match op {
        Op::Put(put) => check_put(put),
        Op::DeleteRange(delete) => check_delete_range(delete),
        Op::Txn(txn) => check_txn(txn, MAX_TXN_OPS),
        _ => Ok(()),
    }
}

/// A random command that these checks let through.
pub(crate) fn command(rng: &mut Rng, latest: i64) -> Op {
    let mut requests = std::iter::repeat_with(|| request(rng, latest));
    requests.find(|op| check(op).is_ok()).expect("endless")
}
