//! Encodes the responses of watches, so that all watchers of an event share its long values with the store (E7).
//!
//! The bytes are the same as prost's, which would copy each value for each watcher.

use std::{collections::VecDeque, mem::take};

use bytes::Bytes;
use oarlock_grpc::MESSAGE_HEADER;
use oarlock_kv::pb::{Event, KeyValue, WatchResponse};
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, message},
};

use super::range_body::put_header;
use crate::error::Error;

/// A value of at least this many bytes is sent as a piece of its own. Copying a shorter one costs less than the
/// additional frames. The store packs no such value, so the piece keeps no page in memory (K6).
const MIN_SHARED_BYTES: usize = 32 << 10;

/// The numbers of `WatchResponse.events`, `Event.kv`, `Event.prev_kv` and `KeyValue.value`.
const EVENTS: u32 = 11;
const KV: u32 = 2;
const PREV_KV: u32 = 3;
const VALUE: u32 = 5;

/// Responses with gRPC's headers, in pieces.
#[derive(Default)]
pub(super) struct EncodedResponses {
    pieces: VecDeque<Bytes>,
    /// The bytes after `pieces`.
    tail: Vec<u8>,
}

impl EncodedResponses {
    /// The bytes of all pieces.
    pub(super) fn len(&self) -> usize {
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

    pub(super) fn push(&mut self, mut response: WatchResponse) -> Result<(), Error> {
        let len = response.encoded_len();
        let events = take(&mut response.events); // the last field
        if !events.iter().flat_map(|event| [&event.kv, &event.prev_kv]).flatten().any(is_shared) {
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
                Some(kv) if is_shared(&kv) => self.put_shared(field, kv),
                Some(kv) => message::encode(field, &kv, &mut self.tail),
                None => {}
            }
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

fn is_shared(kv: &KeyValue) -> bool {
    kv.value.len() >= MIN_SHARED_BYTES
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    fn version(rng: &mut Rng, values: &Bytes) -> Option<KeyValue> {
        let len = [0, 200, MIN_SHARED_BYTES - 1, MIN_SHARED_BYTES, values.len()][rng.usize(..5)];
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
                    let (kv, prev_kv) = (version(&mut rng, &values), version(&mut rng, &values));
                    long_values += kv.iter().chain(&prev_kv).filter(|kv| is_shared(kv)).count();
                    response.events.push(Event { r#type: rng.i32(0..2), kv, prev_kv });
                }
                put_header(response.encoded_len(), &mut expected).expect("short");
                expected.extend(response.encode_to_vec());
                encoded.push(response).expect("short");
            }
            assert_eq!(encoded.len(), expected.len(), "seed {seed}");
            let pieces: Vec<_> = std::iter::from_fn(|| encoded.pop()).collect();
            assert!(pieces.concat() == expected, "seed {seed}");
            let shared = pieces.iter().filter(|piece| piece.as_ptr() == values.as_ptr());
            assert_eq!(shared.count(), long_values, "seed {seed}");
        }
    }
}
