//! The data model beside a real etcd: random histories get the same answers and the same errors.
#![expect(
    clippy::print_stderr,
    reason = "the seed, and how much was compared, is shown with the result"
)]

mod backups;
mod calls;
#[path = "../../../crates/kv/tests/store/random.rs"]
mod random;
mod ties;

use std::time::{Duration, Instant};

use calls::Etcd;
use fastrand::Rng;
use oarlock_kv::{
    Answer, Refusal, Reply, Store, check_range, is_read_only,
    pb::{RequestOp, TxnRequest, command::Op, request_op::Request},
};
use oarlock_tests::{require, scenario};

/// Operations of a run; `OARLOCK_OPERATIONS=100000` for many.
fn operations() -> usize {
    let given = std::env::var("OARLOCK_OPERATIONS").ok();
    given.map_or(3000, |count| count.parse().expect("a number"))
}

#[test]
fn answers_and_errors_are_those_of_etcd() {
    let Some(program) = require("etcd") else { return };
    scenario("beside etcd", |scratch| {
        let seed = oarlock_tests::seeds::first().unwrap_or_else(|| fastrand::u64(..1 << 32));
        eprintln!("OARLOCK_SEED={seed}");
        let etcd = Etcd::start(scratch, &program)?;
        let (mut rng, mut store) = (Rng::with_seed(seed), Store::default());
        let begun = Instant::now();
        let (mut done, mut refused) = (0, 0);
        while done < operations() {
            let op = request(&mut rng, &store);
            let expected = etcd.change(&op)?;
            let answer = change(&mut store, &op).map(|reply| calls::normalized(&op, reply));
            refused += usize::from(answer.is_err());
            let answer = answer.map_err(|refusal| reason(&op, refusal.to_string()));
            let expected = expected.map_err(|text| reason(&op, text));
            assert_eq!(answer, expected, "operation {done}, here and in etcd: {op:?}");

            let mut range = random::range(&mut rng, store.revision());
            range.serializable = rng.bool();
            let expected = etcd.range(&range)?;
            let answer = check_range(&range).and_then(|()| store.range(&range));
            let answer = answer.map(|mut answer| {
                ties::settle(&range, &mut answer);
                answer
            });
            let answer = answer.map_err(|refusal| refusal.to_string());
            assert_eq!(answer, expected, "operation {}, here and in etcd: {range:?}", done + 1);

            let id = rng.i64(1..4);
            let lease = store.lease(id).map(|lease| (lease.ttl, store.lease_keys(id)));
            assert_eq!(lease, etcd.lease(id)?, "operation {}, lease {id}", done + 2);
            done += 3;
        }
        eprintln!("{done} operations, {refused} refused, in {:?}", begun.elapsed());
        assert!(refused > done / 100 && refused < done / 4, "{refused} of {done} refused");
        Ok(())
    });
}

/// Handles `op` as a server does: checks it, and applies it unless it only reads.
fn change(store: &mut Store, op: &Op) -> Result<Reply, Refusal> {
    random::check(op)?;
    match op {
        Op::Txn(txn) if is_read_only(txn) => store.read_txn(txn).map(Reply::Txn),
        _ => store.apply(op, Answer::Wanted),
    }
}

/// The text of the refusal of `op`. Where a key, a lease and a revision are missing, etcd's versions differ in which
/// they name.
fn reason(op: &Op, text: String) -> String {
    let missing =
        [Refusal::KeyNotFound, Refusal::LeaseNotFound, Refusal::Compacted, Refusal::FutureRevision];
    let can_be_several = match op {
        Op::Put(put) => put.lease != 0 && put.ignore_value,
        op => matches!(op, Op::Txn(_)),
    };
    if can_be_several && missing.iter().any(|refusal| refusal.to_string() == text) {
        return "something is missing".to_owned();
    }
    text
}

/// A random change that etcd's API can express, and whose answer depends only on the store.
fn request(rng: &mut Rng, store: &Store) -> Op {
    let raised = store.alarms().next();
    loop {
        // Some are refused by the checks before the log.
        let random = if rng.bool() { random::command } else { random::request };
        let mut op = random(rng, store.revision());

        match &mut op {
            // Leases must not expire during the test.
            Op::Grant(grant) => (grant.id, grant.ttl) = (grant.id.max(1), grant.ttl + 100_000),
            // One alarm at a time, since etcd forgets one kind when another is cleared. It is cleared soon, because
            // etcd refuses other changes meanwhile.
            Op::Alarm(change) if raised.is_some() => {
                (change.alarm, change.raised) = (raised, false);
            }
            // While an alarm is raised, etcd lets puts in nested transactions pass, and refuses nested reads.
            Op::Txn(txn)
                if raised.is_some() && has(txn, |op| matches!(op, Request::RequestTxn(_))) =>
            {
                continue;
            }
            // etcd crashes, also at each restart, if a put keeps the value or lease of a key that its transaction has
            // deleted.
            Op::Txn(txn) if has(txn, |op| matches!(op, Request::RequestDeleteRange(_))) => {
                clear_ignore_flags(txn);
            }
            _ => {}
        }

        if rng.u8(..20) == 0 {
            make_invalid(rng, &mut op);
        }
        return op;
    }
}

/// Lets no put in `txn` keep a value or a lease.
fn clear_ignore_flags(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestPut(put)) => (put.ignore_value, put.ignore_lease) = (false, false),
            Some(Request::RequestTxn(txn)) => clear_ignore_flags(txn),
            _ => {}
        }
    }
}

/// Makes `op` an invalid request.
fn make_invalid(rng: &mut Rng, op: &mut Op) {
    match op {
        Op::Put(put) => match rng.u8(..3) {
            0 => put.key.clear(),
            1 => (put.value, put.ignore_value) = ("v".into(), true),
            _ => (put.lease, put.ignore_lease) = (1, true),
        },
        Op::DeleteRange(delete) => delete.key.clear(),
        Op::Txn(txn) => {
            let nested = txn.success.iter_mut().chain(&mut txn.failure).next();
            match (rng.u8(..4), txn.compare.first_mut(), nested) {
                (0, Some(compare), _) => compare.key.clear(),
                (1, Some(compare), _) => compare.target = 9,
                (2, Some(compare), _) => compare.result = 9,
                (0 | 1, _, Some(op)) => op.request = None,
                (2, _, Some(RequestOp { request: Some(Request::RequestPut(put)) })) => {
                    put.key.clear();
                }
                _ => {
                    let (count, op) = (rng.usize(120..140), RequestOp::default());
                    txn.success = vec![op; count];
                }
            }
        }
        _ => {}
    }
}

/// Whether an operation of `txn`, or of a transaction in it, is one that `is_meant`.
fn has(txn: &TxnRequest, is_meant: fn(&Request) -> bool) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .filter_map(|op| op.request.as_ref())
        .any(|op| is_meant(op) || matches!(op, Request::RequestTxn(txn) if has(txn, is_meant)))
}

/// How long etcd may take to start, and to answer.
const BOUND: Duration = Duration::from_secs(30);
