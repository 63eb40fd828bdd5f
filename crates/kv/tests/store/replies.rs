//! Answers that are read from the history after their command, and transactions that compare in pieces (K8).

use fastrand::Rng;
use oarlock_kv::{
    Answer, Level, PendingReply, ReadError, Refusal, Reply, Shared, Store, is_read_only,
    pb::{
        Compaction, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        command::Op,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};

use crate::random;

fn complete(mut reply: PendingReply) -> Result<(Reply, usize), ReadError> {
    while !reply.measure()? {}
    let bytes = reply.bytes();
    while !reply.step()? {}
    Ok((reply.finish(), bytes))
}

fn put(key: &str, value: Vec<u8>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

fn txn(requests: Vec<Request>) -> TxnRequest {
    let success = requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { success, ..Default::default() }
}

fn filled(keys: usize) -> Shared {
    let shared = Shared::new(Store::default(), u64::MAX);
    for key in 0..keys {
        shared
            .apply(&Op::Put(put(&format!("k{key:05}"), vec![])), Answer::Unwanted)
            .expect("a put");
    }
    shared
}

#[test]
fn an_answer_that_is_read_later_is_the_one_that_apply_builds() {
    for seed in 0..crate::seeds(300) {
        let (mut rng, level) =
            (Rng::with_seed(seed), [Level::NoHistory, Level::History][seed as usize % 2]);
        let (mut model, shared) = (Store::new(level), Shared::new(Store::new(level), u64::MAX));
        for _ in 0..20 {
            // All are pinned before the first is applied, and read when all are applied and their history is freed.
            let ops: Vec<Op> =
                (0..5).map(|_| random::command(&mut rng, model.revision())).collect();
            let pins: Vec<_> = ops.iter().map(|op| shared.pin_reply(op)).collect();
            let replies: Vec<_> = ops.iter().map(|op| shared.apply(op, Answer::Unwanted)).collect();
            while !shared.purge(1000) {}

            for ((op, pin), reply) in ops.iter().zip(pins).zip(replies) {
                let reply = reply.map(|reply| match pin {
                    Some(pin) => complete(pin.resume(reply)).expect("it is pinned").0,
                    None => reply,
                });
                if let Op::Txn(txn) = op
                    && is_read_only(txn)
                    && let Ok(Reply::Txn(applied)) = &reply
                {
                    assert_eq!(model.read_txn(txn).as_ref(), Ok(applied), "seed {seed}: {op:?}");
                }
                assert_eq!(reply, model.apply(op, Answer::Wanted), "K8, seed {seed}: {op:?}");
            }
        }
    }
}

#[test]
fn an_answer_is_measured_with_what_its_own_transaction_wrote() {
    let get = Request::RequestRange(RangeRequest { key: "k".into(), ..Default::default() });
    let write = Request::RequestPut(put("k", vec![0; 100_000]));
    let (op, shared) = (Op::Txn(txn(vec![get.clone(), write, get.clone(), get])), filled(0));
    let pin = shared.pin_reply(&op).expect("it reads");
    let reply = pin.resume(shared.apply(&op, Answer::Unwanted).expect("valid"));
    let (_, bytes) = complete(reply).expect("it is pinned");
    assert!((200_000..210_000).contains(&bytes), "{bytes} bytes for two values");
}

#[test]
fn an_answer_outlives_a_snapshot_before_its_command_and_not_one_without_its_history() {
    let op = Op::Put(PutRequest { prev_kv: true, ..put("k", vec![]) });
    let shared = filled(0);
    let [first, second] = [(); 2].map(|()| shared.pin_reply(&op).expect("it reads"));
    shared.replace(Store::default());
    let reply = shared.apply(&op, Answer::Unwanted).expect("a put");
    assert!(complete(first.resume(reply.clone())).is_ok());
    shared.replace(Store::default());
    assert_eq!(complete(second.resume(reply)), Err(ReadError::Replaced));
}

fn all_are_older_than(revision: i64) -> Compare {
    Compare {
        key: "k".into(),
        range_end: "l".into(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

#[test]
fn comparisons_go_in_pieces_and_show_one_moment() {
    let shared = filled(2500);
    let compare = vec![all_are_older_than(2502); 4];
    let request = TxnRequest { compare, ..Default::default() };
    let (mut comparing, mut pieces) = (shared.compare(&request).expect("it only reads"), 1);
    while !comparing.step().expect("it is pinned") {
        shared.apply(&Op::Put(put("k02499", vec![])), Answer::Unwanted).expect("a put");
        let revision = shared.with(Store::revision);
        shared.apply(&Op::Compaction(Compaction { revision }), Answer::Unwanted).expect("valid");
        while !shared.purge(10_000) {}
        pieces += 1;
    }
    assert!(pieces >= 10, "K8: 10,000 keys in {pieces} pieces");
    let reply = comparing.finish().and_then(complete).expect("it is pinned").0;
    assert!(matches!(reply, Reply::Txn(it) if it.succeeded), "a later put was compared");
}

#[test]
fn a_write_that_would_visit_the_store_again_and_again_is_refused_before_it_is_proposed() {
    let shared = filled(5000);
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let request = |times| TxnRequest {
        compare: vec![all_are_older_than(9); times],
        ..txn(vec![Request::RequestDeleteRange(delete.clone()); times])
    };
    assert_eq!(shared.check_cost(&request(900)), Ok(()));
    assert_eq!(shared.check_cost(&request(1100)), Err(Refusal::TooCostly));
    let mut own = request(4000);
    own.success.extend(txn(vec![Request::RequestPut(put("k", vec![])); 4000]).success);
    assert_eq!(filled(0).check_cost(&own), Err(Refusal::TooCostly), "its own keys count");
}
