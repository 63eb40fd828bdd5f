//! Random write requests as protobuf bytes: nested, large, and with unknown fields.
//!
//! The first argument of `number` and `bytes` is a field number of etcd's `rpc.proto`.

use fastrand::Rng;

// Protobuf's wire types.
const LENGTH_DELIMITED: u64 = 2;
const START_GROUP: u64 = 3;
const END_GROUP: u64 = 4;

/// A request, and the method that it is for.
#[derive(Clone, Debug)]
pub struct RandomRequest {
    /// Such as `/etcdserverpb.KV/Put`.
    pub path: &'static str,
    /// The message.
    pub bytes: Vec<u8>,
}

/// A random put, delete or transaction. Most are valid.
#[must_use]
pub fn random_request(rng: &mut Rng) -> RandomRequest {
    let (path, bytes) = match rng.u8(..10) {
        0..=2 => ("/etcdserverpb.KV/Put", put(rng)),
        3 => ("/etcdserverpb.KV/DeleteRange", delete(rng)),
        _ => ("/etcdserverpb.KV/Txn", nested_txn(rng)),
    };
    RandomRequest { path, bytes }
}

fn varint(mut value: u64, to: &mut Vec<u8>) {
    while value > 127 {
        to.push(value as u8 | 128);
        value >>= 7;
    }
    to.push(value as u8);
}

/// A message under construction.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn number(mut self, field: u64, value: i64) -> Self {
        varint(field << 3, &mut self.0);
        varint(value.cast_unsigned(), &mut self.0);
        self
    }

    fn bytes(mut self, field: u64, value: &[u8]) -> Self {
        varint(field << 3 | LENGTH_DELIMITED, &mut self.0);
        varint(value.len() as u64, &mut self.0);
        self.0.extend_from_slice(value);
        self
    }

    /// Returns the bytes. Sometimes it adds an unknown field, as a client of a later version would.
    fn finish(self, rng: &mut Rng) -> Vec<u8> {
        let field = rng.u64(100..10_000);
        match rng.u8(..40) {
            0 => self.number(field, rng.i64(..)).0,
            1 => self.bytes(field, &[0xff; 20]).0,
            2 => {
                let mut group = self.0;
                varint(field << 3 | START_GROUP, &mut group);
                group = Self(group).number(1, 1).0;
                varint(field << 3 | END_GROUP, &mut group);
                group
            }
            _ => self.0,
        }
    }
}

/// One of a few keys, so that requests touch the same ones; sometimes random bytes.
fn key(rng: &mut Rng) -> Vec<u8> {
    match rng.u8(..20) {
        0 => (0..rng.usize(1..100)).map(|_| rng.u8(..)).collect(),
        _ => format!("k{:02}", rng.u8(..40)).into_bytes(),
    }
}

fn end(rng: &mut Rng) -> Vec<u8> {
    match rng.u8(..10) {
        0 => vec![0],
        1..=3 => key(rng),
        _ => Vec::new(),
    }
}

fn value(rng: &mut Rng) -> Vec<u8> {
    let len = match rng.u8(..100) {
        0 => rng.usize(..500_000),
        1..=9 => rng.usize(..20_000),
        _ => rng.usize(..100),
    };
    vec![rng.u8(..); len]
}

fn put(rng: &mut Rng) -> Vec<u8> {
    let put = Message::default().bytes(1, &key(rng)).number(4, rng.i64(..2));
    let put = match rng.u8(..20) {
        0 => put.number(5, 1), // keeps the value
        1 => put.number(6, 1).bytes(2, b"keeps the lease"),
        2 => put.number(3, 77).bytes(2, b"a lease that nobody granted"),
        _ => put.bytes(2, &value(rng)),
    };
    put.finish(rng)
}

fn delete(rng: &mut Rng) -> Vec<u8> {
    Message::default().bytes(1, &key(rng)).bytes(2, &end(rng)).number(3, rng.i64(..2)).finish(rng)
}

fn range(rng: &mut Rng) -> Vec<u8> {
    let mut range = Message::default().bytes(1, &key(rng)).bytes(2, &end(rng));
    // limit, sort_order, sort_target, keys_only, count_only, min_mod_revision, max_create_revision
    for field in [3, 5, 6, 8, 9, 10, 13] {
        if rng.u8(..5) == 0 {
            range = range.number(field, rng.i64(..4));
        }
    }
    range.finish(rng)
}

fn compare(rng: &mut Rng) -> Vec<u8> {
    // Includes unknown enum values, and operands that do not match the target.
    let compare = Message::default().number(1, rng.i64(..5)).number(2, rng.i64(..6));
    compare
        .bytes(3, &key(rng))
        .bytes(64, &end(rng))
        .number(rng.u64(4..7), rng.i64(-1..5))
        .finish(rng)
}

fn txn(rng: &mut Rng, depth: u8) -> Vec<u8> {
    let mut message = Message::default();
    for _ in 0..rng.u8(..3) {
        message = message.bytes(1, &compare(rng));
    }
    for _ in 0..rng.u8(1..5) {
        let op = match rng.u8(..10) {
            0..=3 => Message::default().bytes(2, &put(rng)),
            4..=6 => Message::default().bytes(1, &range(rng)),
            7 => Message::default().bytes(3, &delete(rng)),
            _ if depth > 0 => Message::default().bytes(4, &txn(rng, depth - 1)),
            _ => Message::default().bytes(2, &put(rng)),
        };
        message = message.bytes(rng.u64(2..4), &op.finish(rng));
    }
    message.finish(rng)
}

/// A transaction in up to sixty others, which is more than a server takes.
fn nested_txn(rng: &mut Rng) -> Vec<u8> {
    let levels = if rng.u8(..10) == 0 { rng.u8(..60) } else { 0 };
    (0..levels).fold(txn(rng, 3), |inner, _| {
        Message::default().bytes(2, &Message::default().bytes(4, &inner).0).0
    })
}
