//! Protobuf fields that are read and written in place, with prost's primitives.
//!
//! Every write takes four Raft messages. A derived struct between these bytes and raft-rs's `Message` costs an eighth
//! of the instructions of that write.

use prost::DecodeError;
use prost::encoding::{
    DecodeContext, WireType, check_wire_type, decode_key, decode_varint, encoded_len_varint,
    fixed64, skip_field,
};

use crate::proposal::header::put_varint;

/// The unread fields of a message.
pub(super) struct Fields<'a> {
    rest: &'a [u8],
    tag: u32,
    wire_type: WireType,
}

impl<'a> Fields<'a> {
    pub(super) const fn new(rest: &'a [u8]) -> Self {
        Self { rest, tag: 0, wire_type: WireType::Varint }
    }

    /// Returns the number of the next field. Take its value with one of the other methods.
    #[inline(always)] // a mere hint is ignored
    pub(super) fn next_tag(&mut self) -> Result<Option<u32>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        (self.tag, self.wire_type) = decode_key(&mut self.rest)?;
        Ok(Some(self.tag))
    }

    pub(super) fn number(&mut self) -> Result<u64, DecodeError> {
        check_wire_type(WireType::Varint, self.wire_type)?;
        decode_varint(&mut self.rest)
    }

    pub(super) fn fixed64(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0;
        fixed64::merge(self.wire_type, &mut value, &mut self.rest, DecodeContext::default())?;
        Ok(value)
    }

    /// The content of a field of bytes, or of a nested message.
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        check_wire_type(WireType::LengthDelimited, self.wire_type)?;
        let mut content = self.rest;
        self.skip()?; // which checks the length
        let len = decode_varint(&mut content)?;
        Ok(&content[..len as usize])
    }

    pub(super) fn skip(&mut self) -> Result<(), DecodeError> {
        skip_field(self.wire_type, self.tag, &mut self.rest, DecodeContext::default())
    }
}

/// Takes fields: a buffer writes them, and a `usize` adds up their length. Like prost, it omits zeros and empty bytes.
pub(super) trait Sink {
    fn varint(&mut self, value: u64);
    fn raw(&mut self, bytes: &[u8]);
    /// A packed field, whose `values` take `len` bytes.
    fn column(&mut self, tag: u32, len: usize, values: impl Iterator<Item = u64>);

    fn key(&mut self, tag: u32, wire_type: WireType) {
        self.varint(u64::from(tag << 3 | wire_type as u32));
    }

    fn number(&mut self, tag: u32, value: u64) {
        if value != 0 {
            self.key(tag, WireType::Varint);
            self.varint(value);
        }
    }

    fn fixed64(&mut self, tag: u32, value: u64) {
        if value != 0 {
            self.key(tag, WireType::SixtyFourBit);
            self.raw(&value.to_le_bytes());
        }
    }

    /// Begins a field whose content of `len` bytes follows.
    fn begin(&mut self, tag: u32, len: usize) {
        self.key(tag, WireType::LengthDelimited);
        self.varint(len as u64);
    }

    fn bytes(&mut self, tag: u32, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.begin(tag, bytes.len());
            self.raw(bytes);
        }
    }
}

impl Sink for usize {
    fn varint(&mut self, value: u64) {
        *self += encoded_len_varint(value);
    }

    fn raw(&mut self, bytes: &[u8]) {
        *self += bytes.len();
    }

    fn column(&mut self, tag: u32, len: usize, _: impl Iterator<Item = u64>) {
        self.begin(tag, len);
        *self += len;
    }
}

impl Sink for Vec<u8> {
    #[inline(always)]
    fn varint(&mut self, value: u64) {
        put_varint(self, value);
    }

    fn raw(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn column(&mut self, tag: u32, len: usize, values: impl Iterator<Item = u64>) {
        self.begin(tag, len);
        for value in values {
            self.varint(value);
        }
    }
}
