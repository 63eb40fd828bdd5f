//! Encodes the responses of watches (E7) and of read-only transactions, so that they share long values with the store.
//!
//! The bytes are the same as prost's, which would copy each value for each response. The store packs no value that is
//! shared here, so a piece keeps no page in memory (K6).

use std::{collections::VecDeque, mem::take};

use bytes::Bytes;
use oarlock_grpc::MESSAGE_HEADER;
use oarlock_kv::pb::{
    Event, KeyValue, RangeResponse, TxnResponse, WatchResponse, response_op::Response,
};
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, message},
};

use super::range_body::put_header;
use crate::error::Error;

/// An event's value of at least this many bytes is sent as a piece of its own. Copying a shorter one costs less than
/// the additional frames.
const MIN_SHARED_EVENT_BYTES: usize = 32 << 10;
/// The same for a transaction. Its copies cost more, because they fill one long buffer, whose pages are often new.
const MIN_SHARED_TXN_BYTES: usize = 8 << 10;
/// A transaction's other bytes become a piece from this length on. A growing buffer has spare capacity, which no budget
/// would count.
const COPIED_PIECE_BYTES: usize = 32 << 10;

/// The numbers of `WatchResponse.events`, `Event.kv`, `Event.prev_kv` and `KeyValue.value`.
const EVENTS: u32 = 11;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const VALUE: u32 = 5;
/// The numbers of `TxnResponse.responses`, `ResponseOp.response_range`, `ResponseOp.response_txn` and
/// `RangeResponse.kvs`.
const RESPONSES: u32 = 3;
const RANGE: u32 = 1;
const TXN: u32 = 4;
const KVS: u32 = 2;

/// Responses with gRPC's headers, in pieces.
#[derive(Default)]
pub(super) struct EncodedResponses {
    pieces: VecDeque<Bytes>,
    /// The bytes after `pieces`.
    tail: Vec<u8>,
}

impl EncodedResponses {
    /// The bytes of all pieces.
    pub(super) fn bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum::<usize>() + self.tail.len()
    }

    /// Takes the first piece. It has no spare capacity, which no budget would count.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        if self.pieces.is_empty() && !self.tail.is_empty() {
            return Some(self.take_tail());
        }
        self.pieces.pop_front()
    }

    fn take_tail(&mut self) -> Bytes {
        take(&mut self.tail).into_boxed_slice().into()
    }

    pub(super) fn push_watch(&mut self, mut response: WatchResponse) -> Result<(), Error> {
        let len = response.encoded_len();
        let events = take(&mut response.events); // the last field
        let mut versions = events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
        if !versions.any(is_shared_by_event) {
            self.tail.reserve(MESSAGE_HEADER + len);
        }

        put_header(len, &mut self.tail)?;
        response.encode_raw(&mut self.tail);
        for event in events {
            self.put_event(event);
        }
        Ok(())
    }

    fn put_event(&mut self, mut event: Event) {
        self.put_length(EVENTS, event.encoded_len());
        let versions = [(KV, event.kv.take()), (PREV_KV, event.prev_kv.take())];
        event.encode_raw(&mut self.tail);
        for (field, version) in versions {
            match version {
                Some(kv) if is_shared_by_event(&kv) => self.put_shared(field, kv),
                Some(kv) => message::encode(field, &kv, &mut self.tail),
                None => {}
            }
        }
    }

    pub(super) fn push_txn(&mut self, txn: TxnResponse) -> Result<(), Error> {
        put_header(txn.encoded_len(), &mut self.tail)?;
        self.put_txn(txn);
        Ok(())
    }

    fn put_txn(&mut self, mut txn: TxnResponse) {
        let ops = take(&mut txn.responses); // the last field
        txn.encode_raw(&mut self.tail);

        for op in ops {
            self.put_length(RESPONSES, op.encoded_len());
            match op.response {
                Some(Response::ResponseRange(range)) => {
                    self.put_length(RANGE, range.encoded_len());
                    self.put_range(range);
                }
                Some(Response::ResponseTxn(nested)) => {
                    self.put_length(TXN, nested.encoded_len());
                    self.put_txn(nested);
                }
                _ => op.encode_raw(&mut self.tail),
            }
            self.cut_long_tail();
        }
    }

    fn put_range(&mut self, mut range: RangeResponse) {
        let header = range.header.take(); // the only field before the keys
        RangeResponse { header, ..Default::default() }.encode_raw(&mut self.tail);

        for kv in take(&mut range.kvs) {
            if is_shared_by_txn(&kv) {
                self.put_shared(KVS, kv);
            } else {
                message::encode(KVS, &kv, &mut self.tail);
                self.cut_long_tail();
            }
        }
        range.encode_raw(&mut self.tail);
    }

    fn cut_long_tail(&mut self) {
        if self.tail.len() >= COPIED_PIECE_BYTES {
            let piece = self.take_tail();
            self.pieces.push_back(piece);
        }
    }

    fn put_shared(&mut self, field: u32, mut kv: KeyValue) {
        self.put_length(field, kv.encoded_len());
        let value = take(&mut kv.value);
        let lease = take(&mut kv.lease);
        kv.encode_raw(&mut self.tail);

        self.put_length(VALUE, value.len());
        let before_value = self.take_tail();
        self.pieces.extend([before_value, value]);
        KeyValue { lease, ..Default::default() }.encode_raw(&mut self.tail);
    }

    fn put_length(&mut self, field: u32, len: usize) {
        encode_key(field, WireType::LengthDelimited, &mut self.tail);
        encode_varint(len as u64, &mut self.tail);
    }
}

fn is_shared_by_event(kv: &KeyValue) -> bool {
    kv.value.len() >= MIN_SHARED_EVENT_BYTES
}

fn is_shared_by_txn(kv: &KeyValue) -> bool {
    kv.value.len() >= MIN_SHARED_TXN_BYTES
}

/// Whether [`EncodedResponses::push_txn`] would share any value of `txn`.
pub(super) fn has_shared_value(txn: &TxnResponse) -> bool {
    txn.responses.iter().any(|op| match &op.response {
        Some(Response::ResponseRange(range)) => range.kvs.iter().any(is_shared_by_txn),
        Some(Response::ResponseTxn(nested)) => has_shared_value(nested),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;
    use oarlock_kv::pb::{PutResponse, ResponseHeader, ResponseOp};

    use super::*;

    /// A key whose value is the beginning of `values`, with a length on either side of `threshold`.
    fn version(rng: &mut Rng, values: &Bytes, threshold: usize) -> Option<KeyValue> {
        let len = [0, 200, threshold - 1, threshold, values.len()][rng.usize(..5)];
        let [create_revision, mod_revision, version, lease] = [(); 4].map(|()| rng.i64(-1..3));
        let (key, value) = ("key".into(), values.slice(..len));
        rng.bool().then_some(KeyValue { key, create_revision, mod_revision, version, value, lease })
    }

    #[test]
    fn the_pieces_are_prosts_bytes_and_no_long_value_is_copied() {
        let values = Bytes::from(vec![7; 100_000]);
        for seed in 0..200 {
            let mut rng = Rng::with_seed(seed);
            let (mut encoded, mut expected) = (EncodedResponses::default(), Vec::new());
            let mut long_values = 0;
            for watch_id in 0..rng.i64(1..4) {
                let (header, fragment) = (Some(Default::default()), rng.bool());
                let mut response =
                    WatchResponse { header, watch_id, fragment, ..Default::default() };

                for _ in 0..rng.usize(..4) {
                    let [kv, prev_kv] =
                        [(); 2].map(|()| version(&mut rng, &values, MIN_SHARED_EVENT_BYTES));
                    long_values +=
                        kv.iter().chain(&prev_kv).filter(|kv| is_shared_by_event(kv)).count();
                    response.events.push(Event { r#type: rng.i32(0..2), kv, prev_kv });
                }

                put_header(response.encoded_len(), &mut expected).expect("short");
                expected.extend(response.encode_to_vec());
                encoded.push_watch(response).expect("short");
            }

            assert_eq!(encoded.bytes(), expected.len(), "seed {seed}");
            let pieces: Vec<_> = std::iter::from_fn(|| encoded.pop()).collect();
            assert!(pieces.concat() == expected, "seed {seed}");
            let shared = pieces.iter().filter(|piece| piece.as_ptr() == values.as_ptr());
            assert_eq!(shared.count(), long_values, "seed {seed}");
        }
    }

    /// A transaction's answer with all kinds of operations. Adds its values of 8 KiB or more to `long_values`.
    fn random_txn(rng: &mut Rng, values: &Bytes, long_values: &mut usize) -> TxnResponse {
        let header = rng.bool().then(|| ResponseHeader { revision: 9, ..Default::default() });
        let mut txn = TxnResponse { header, succeeded: rng.bool(), responses: Vec::new() };
        for _ in 0..rng.usize(..5) {
            let response = match rng.u8(..6) {
                0 => None,
                1 => Some(Response::ResponsePut(PutResponse { header, prev_kv: None })),
                2 => Some(Response::ResponseTxn(random_txn(rng, values, long_values))),
                _ => {
                    let keys = 0..rng.usize(..8);
                    let kvs: Vec<_> = keys.filter_map(|_| version(rng, values, 8 << 10)).collect();
                    *long_values += kvs.iter().filter(|kv| kv.value.len() >= 8 << 10).count();
                    let (more, count) = (rng.bool(), rng.i64(0..3));
                    Some(Response::ResponseRange(RangeResponse { header, kvs, more, count }))
                }
            };
            txn.responses.push(ResponseOp { response });
        }
        txn
    }

    #[test]
    fn a_transaction_has_prosts_bytes_and_shares_its_long_values_at_any_depth() {
        let values = Bytes::from(vec![7; 100_000]);
        for seed in 0..500 {
            let mut long_values = 0;
            let txn = random_txn(&mut Rng::with_seed(seed), &values, &mut long_values);
            assert_eq!(has_shared_value(&txn), long_values > 0, "seed {seed}");

            let mut expected = Vec::new();
            put_header(txn.encoded_len(), &mut expected).expect("short");
            expected.extend(txn.encode_to_vec());

            let mut encoded = EncodedResponses::default();
            encoded.push_txn(txn).expect("short");
            let pieces: Vec<_> = std::iter::from_fn(|| encoded.pop()).collect();
            assert!(pieces.concat() == expected, "seed {seed}");
            let shared = pieces.iter().filter(|piece| piece.as_ptr() == values.as_ptr());
            assert_eq!(shared.count(), long_values, "seed {seed}");
        }
    }

    #[test]
    fn the_short_values_of_a_transaction_grow_no_long_buffer() {
        let kv = KeyValue { value: vec![7; 1000].into(), ..Default::default() };
        let op = |keys| {
            let range =
                RangeResponse { kvs: vec![kv.clone(); keys], count: 1, ..Default::default() };
            ResponseOp { response: Some(Response::ResponseRange(range)) }
        };

        for responses in [vec![op(1000)], vec![op(0); 50_000]] {
            let mut encoded = EncodedResponses::default();
            encoded.push_txn(TxnResponse { responses, ..Default::default() }).expect("short");
            let longest = std::iter::from_fn(|| encoded.pop()).map(|piece| piece.len()).max();
            assert!(longest < Some(2 * COPIED_PIECE_BYTES), "a piece of {longest:?} bytes");
        }
    }
}
