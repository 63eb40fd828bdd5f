//! The answer to a long read as protobuf's bytes, which are made when the caller asks for them (K7).
//!
//! A first pass over the keys finds the answer's length, which gRPC sends before the message. A second pass at the same
//! revision encodes the keys. Neither pass keeps a copy of what it has seen.
//!
//! Unlike etcd's, such an answer can fail halfway. So answers within the default size limit of most gRPC clients are
//! built whole.

use bytes::{BufMut, Bytes};
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, int64},
};

use crate::{
    ReadError, Refusal, Shared,
    pb::{RangeRequest, RangeResponse, ResponseHeader},
    shared::Pinned,
    span::Span,
    store::{
        proto_len::{encoded_len, field, fields_len},
        read::{PIECE, Read, is_in_key_order, passes},
    },
    table::{
        Table,
        version::{Value, Version},
    },
};

/// The size of a piece in bytes. A longer value is a piece of its own, and is not copied.
const PIECE_BYTES: usize = 60 << 10;

impl Shared {
    /// Begins to answer `request` with the bytes of an encoded [`RangeResponse`], for a server that sends them as fast
    /// as its client reads. `None` if the answer has to be sorted: use [`read`](Self::read) then.
    ///
    /// ```
    /// use oarlock_kv::{Shared, Store, pb::{RangeRequest, RangeResponse, ResponseHeader}};
    /// use prost::Message;
    ///
    /// let store = Shared::new(Store::default(), 64 << 20);
    /// let request = RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    /// let measuring = store.list(&request)?.expect("in the order of the keys");
    /// let mut sent = Vec::new();
    /// for piece in measuring.finish(ResponseHeader::default())? {
    ///     sent.extend(piece?);
    /// }
    /// assert_eq!(RangeResponse::decode(&sent[..])?, store.range(&request)?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// A revision that cannot be read.
    pub fn list(&self, request: &RangeRequest) -> Result<Option<Measuring>, Refusal> {
        if !is_in_key_order(request) {
            return Ok(None);
        }
        let store = self.0.store.read();
        let read = store.begin_read(request)?.measuring();
        let pinned = self.pin(read.revision() + 1);
        Ok(Some(Measuring { request: request.clone(), read, pinned, is_complete: false }))
    }
}

/// A [`Listing`] whose length is not known yet, from [`Shared::list`].
#[derive(Debug)]
pub struct Measuring {
    request: RangeRequest,
    read: Read,
    pinned: Pinned,
    is_complete: bool,
}

impl Measuring {
    /// Measures the next keys, for callers that have something else to do in between. Returns whether all are measured.
    ///
    /// # Errors
    /// [`ReadError::TooSlow`] and [`ReadError::Replaced`]
    pub fn step(&mut self) -> Result<bool, ReadError> {
        if !self.is_complete {
            self.is_complete = self.pinned.with_table(|table| self.read.step(table, PIECE))?;
        }
        Ok(self.is_complete)
    }

    /// Measures the remaining keys. The answer gets `header`, with the store's revision at the start of the read.
    ///
    /// # Errors
    /// As for [`step`](Self::step).
    pub fn finish(mut self, header: ResponseHeader) -> Result<Listing, ReadError> {
        while !self.step()? {}
        let Self { request, read, pinned, .. } = self;
        let revision = read.revision();
        let keys_len = read.encoded_len();

        let mut summary = read.finish();
        let header =
            summary.header.take().map(|own| ResponseHeader { revision: own.revision, ..header });
        let head = RangeResponse { header, ..Default::default() }.encode_to_vec();

        let span = Span::new(&request.key, &request.range_end);
        Ok(Listing {
            pinned,
            keys: Keys { request, span, revision, len: keys_len, before: head, long_value: None },
            tail: summary.encode_to_vec(),
        })
    }
}

/// An encoded [`RangeResponse`] in pieces of about 60 KiB, or of one long value. Each call visits at most 1,000 keys,
/// and returns empty bytes if these do not fill a piece.
///
/// A listing pins its revision until it is dropped. It ends with [`ReadError::TooSlow`] if that revision is compacted
/// and the pin exceeds the store's allowance, and with [`ReadError::Replaced`] after [`Shared::replace`]. The pieces
/// before such an error are of no use.
#[derive(Debug)]
pub struct Listing {
    pinned: Pinned,
    keys: Keys,
    /// The fields after the keys.
    tail: Vec<u8>,
}

/// The keys that are not given out yet.
#[derive(Debug)]
struct Keys {
    request: RangeRequest,
    span: Span,
    revision: i64,
    /// The encoded length of the answer's keys in `span`.
    len: usize,
    /// The next piece, if that is a long value.
    long_value: Option<Bytes>,
    /// The beginning of the piece that follows.
    before: Vec<u8>,
}

impl Listing {
    /// The bytes of all pieces that are still to come.
    #[must_use]
    pub fn remaining(&self) -> usize {
        let Keys { len, long_value, before, .. } = &self.keys;
        long_value.as_ref().map_or(0, Bytes::len) + before.len() + len + self.tail.len()
    }

    /// Returns the answer as a series of responses instead. Call it before the first piece is taken.
    #[must_use]
    pub fn into_parts(mut self) -> ListingParts {
        self.tail = [std::mem::take(&mut self.keys.before), self.tail].concat();
        ListingParts(self)
    }
}

/// A [`Listing`] as a series of encoded [`RangeResponse`]s, which form its answer when they are merged. Each has about
/// 60 KiB of keys, and at most one longer value. Only the last has the header, `more` and `count`.
///
/// An item is one response in pieces, so that a long value is not copied. An item has no pieces if the keys that the
/// call has visited do not fill a response. The errors are those of the listing.
#[derive(Debug)]
pub struct ListingParts(Listing);

impl Iterator for ListingParts {
    type Item = Result<Vec<Bytes>, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let first = match self.0.next()? {
            Ok(piece) => piece,
            Err(error) => return Some(Err(error)),
        };

        let Keys { long_value, before, len, .. } = &mut self.0.keys;
        let mut pieces = vec![first];
        if let Some(value) = long_value.take() {
            let mut rest_of_key = std::mem::take(before);
            if *len == 0 {
                rest_of_key.append(&mut self.0.tail);
            }
            pieces.extend([value, rest_of_key.into()]);
        }
        pieces.retain(|piece| !piece.is_empty());
        Some(Ok(pieces))
    }
}

impl Iterator for Listing {
    type Item = Result<Bytes, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.keys.long_value.is_some() || self.remaining() == 0 {
            return self.keys.long_value.take().map(Ok);
        }

        let mut piece = std::mem::take(&mut self.keys.before);
        if self.keys.len > 0 {
            let room = PIECE_BYTES.saturating_sub(piece.len());
            piece.reserve_exact(room.min(self.keys.len + self.tail.len()));
            match self.pinned.with_table(|table| self.keys.encode(table, &mut piece)).flatten() {
                Ok(true) => {}
                Ok(false) => {
                    self.keys.before = piece;
                    return Some(Ok(Bytes::new()));
                }
                Err(error) => {
                    self.keys.len = 0;
                    self.tail = Vec::new();
                    return Some(Err(error));
                }
            }
        }

        if self.keys.len == 0 && self.keys.long_value.is_none() {
            piece.append(&mut self.tail);
        }
        piece.shrink_to_fit();
        Some(Ok(piece.into()))
    }
}

impl Keys {
    /// Visits the next keys, and adds those of the answer to `piece`. Returns whether the piece is complete.
    fn encode(&mut self, table: &Table, piece: &mut Vec<u8>) -> Result<bool, ReadError> {
        let (mut at, end) = table.positions(&self.span);
        let mut visited = 0;
        while self.len > 0 {
            // The pin keeps every key that was measured, so the span cannot end before them.
            let id = table.order.get(at).filter(|_| at < end).ok_or(ReadError::TooSlow)?;
            table.prefetch_keys(at, end, visited);
            let name = &table.keys[id].name;
            let mut version =
                table.at(id, self.revision).filter(|version| passes(&self.request, version));
            if self.request.keys_only
                && let Some(version) = &mut version
            {
                version.value = Value::default();
            }

            let len = version.map_or(0, |version| encoded_len(name, &version));
            let value_len = version.map_or(0, |version| version.value.len());
            let copied = if value_len > PIECE_BYTES { len - value_len } else { len };
            let is_full = !piece.is_empty() && piece.len() + copied > PIECE_BYTES;
            let is_complete = is_full || self.long_value.is_some();
            if is_complete || visited == PIECE {
                self.span.from = name.to_bytes();
                return Ok(is_complete);
            }

            if let Some(version) = version {
                self.len = self.len.saturating_sub(len);
                self.add(name, &version, piece);
            }
            at = table.order.after_deleted(at, end, self.revision);
            visited += 1;
        }
        Ok(true)
    }

    /// Writes the bytes that prost writes for an element of `RangeResponse.kvs`. Making a `KeyValue` first would cost
    /// an allocation, or two shared counters, for each key.
    fn add(&mut self, name: &[u8], version: &Version<'_>, piece: &mut Vec<u8>) {
        put_length(field::KVS, fields_len(name, version), piece);
        if !name.is_empty() {
            put_length(field::KEY, name.len(), piece);
            piece.put_slice(name);
        }
        put_number(field::CREATED, version.created, piece);
        put_number(field::MODIFIED, version.modified, piece);
        put_number(field::VERSION, version.version, piece);

        if !version.value.is_empty() {
            put_length(field::VALUE, version.value.len(), piece);
        }
        if version.value.len() > PIECE_BYTES {
            self.long_value = Some(version.value.share());
            put_number(field::LEASE, version.lease, &mut self.before);
        } else {
            piece.put_slice(&version.value);
            put_number(field::LEASE, version.lease, piece);
        }
    }
}

fn put_length(field: u32, len: usize, to: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, to);
    encode_varint(len as u64, to);
}

fn put_number(field: u32, number: i64, to: &mut Vec<u8>) {
    if number != 0 {
        int64::encode(field, &number, to);
    }
}
