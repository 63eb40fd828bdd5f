//! Stored entries, and the replies that every version must give to them.
//!
//! `commands.txt` was written at machine level 0. Each example has an entry, which is applied after those before
//! it, the reply and the resulting state. A version with other results would differ from the other members, and
//! interpret its own log differently.

use bytes::Bytes;
use prost::Message;

use super::super::{Answer, KvMachine, Refusal, Reply};
use oarlock_kv::{
    command::encode,
    pb::{Command, PutRequest, RequestOp, TxnRequest, command::Op, request_op::Request},
};

const EXAMPLES: &str = include_str!("commands.txt");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Bytes {
    let digits = text.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("ASCII"));
    digits.map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal digits")).collect()
}

#[test]
fn stored_commands_mean_what_they_always_meant() {
    let machine = KvMachine::default();
    let (mut again, mut index) = (String::new(), 0);
    for example in EXAMPLES.trim().split("\n\n") {
        let (name, rest) = example.split_once('\n').expect("a name");
        let entry = rest.lines().next().and_then(|line| line.trim().strip_prefix("entry "));
        let entry = unhex(entry.expect("an entry"));
        let outcome =
            machine.apply_entry(5 + 3 * index, 1, &entry, Answer::Wanted).expect("a command");
        let answer = match outcome {
            Ok(Reply::Put(answer)) => format!("put {}", hex(&answer.encode_to_vec())),
            Ok(Reply::DeleteRange(answer)) => format!("delete {}", hex(&answer.encode_to_vec())),
            Ok(Reply::Txn(answer)) => format!("txn {}", hex(&answer.encode_to_vec())),
            Err(refusal) => format!("refused {refusal}"),
            other => panic!("{name}: {other:?}"),
        };

        let (revision, digest) =
            machine.published().look(|store, applied| (store.revision(), applied.digest));
        again += &format!(
            "{name}\n  entry {}\n  {answer}\n  then revision {revision}, digest {digest:016x}\n\n",
            hex(&entry)
        );
        index += 1;
    }
    assert!(index > 20);
    assert_eq!(again.trim(), EXAMPLES.trim());
}

/// A log of machine level 0 may hold an entry that is nested too deep to decode. A member refuses that entry, since
/// it would otherwise end at each start.
#[test]
fn what_is_nested_too_deep_is_refused_and_ends_nobody() {
    let put = PutRequest { key: "new".into(), ..Default::default() };
    let within = |request| TxnRequest {
        success: vec![RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let txn = (0..49)
        .fold(within(Request::RequestPut(put)), |inner, _| within(Request::RequestTxn(inner)));
    let entry = Bytes::from(Command { op: Some(Op::Txn(txn.clone())) }.encode_to_vec());
    assert_eq!(encode(Op::Txn(txn)), Err(Refusal::TooDeep), "never proposed again");

    let machine = KvMachine::default();
    let now = || machine.published().look(|store, applied| (store.revision(), applied));
    let (revision, before) = now();
    let outcome = machine.apply_entry(9, 1, &entry, Answer::Wanted);
    assert_eq!(outcome.expect("no end"), Err(Refusal::TooDeep.into()));
    let (after, applied) = now();
    assert_eq!((applied.index, after), (9, revision));
    assert_ne!(applied.digest, before.digest, "the entry counts as every other");
}
