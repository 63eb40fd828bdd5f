//! A store inside a program, without a log. A setting is changed only by a caller that has seen its latest value.
//!
//! `cargo run -p oarlock-kv --example embedded`. The example `key_value` of `oarlock-raftnode` replicates the same
//! store.
#![expect(clippy::print_stdout, reason = "an example shows what came of it")]

use std::error::Error;

use oarlock_kv::{
    Answer, Refusal, Reply, Store, check_txn,
    pb::{
        Compaction, Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
        command::Op,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
};

/// etcd's default limit of operations in a transaction.
const MAX_TXN_OPS: usize = 128;

/// Sets `key` if its last change was at the revision `seen`; 0 means that the key must not exist. Returns whether the
/// key was set.
fn set(store: &mut Store, key: &str, value: &str, seen: i64) -> Result<bool, Refusal> {
    let key = key.to_owned();
    let unchanged = Compare {
        key: key.clone().into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(seen)),
        ..Default::default()
    };
    let put = PutRequest { key: key.into(), value: value.to_owned().into(), ..Default::default() };
    let txn = TxnRequest {
        compare: vec![unchanged],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        ..Default::default()
    };

    check_txn(&txn, MAX_TXN_OPS)?; // before a command enters a log, if there is one
    match store.apply(&Op::Txn(txn), Answer::Wanted)? {
        Reply::Txn(answer) => Ok(answer.succeeded),
        _ => unreachable!("a transaction is answered as one"),
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut store = Store::default();
    assert!(set(&mut store, "colour", "red", 0)?);
    let seen = store.revision();
    assert!(set(&mut store, "colour", "green", seen)?);
    assert!(!set(&mut store, "colour", "blue", seen)?, "somebody was faster");

    // Reads the former value, lists the changes since, and copies the store through an image.
    let colour = RangeRequest { key: "colour".into(), ..Default::default() };
    let before = store.range(&RangeRequest { revision: seen, ..colour.clone() })?;
    assert_eq!(before.kvs[0].value, "red");
    for change in store.changes(seen + 1)? {
        let key = String::from_utf8_lossy(change.key());
        println!("revision {}: {key:?} changed", change.revision());
    }

    let mut image = Vec::new(); // or a file
    store.write_image(0, &mut image)?;
    let (copy, _) = Store::read_image(&mut &image[..])?;
    assert_eq!(copy.digest(), store.digest());

    // The past takes memory until it is compacted.
    let revision = store.revision();
    store.apply(&Op::Compaction(Compaction { revision }), Answer::Wanted)?;
    assert_eq!(store.changes(seen).err(), Some(Refusal::Compacted));
    println!("the colour is {:?}", copy.range(&colour)?.kvs[0].value);
    Ok(())
}
