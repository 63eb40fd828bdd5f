//! Varints (LEB128, as in protobuf) and length-prefixed bytes.

use prost::encoding::decode_varint;

/// The reason why a record cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

const CUT_OFF: Malformed = Malformed("it ends too early");

/// Appends a varint. prost's encoder takes more instructions, since it copies each byte as a slice.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The unread part of a record.
#[derive(Debug)]
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn byte(&mut self) -> Result<u8, Malformed> {
        self.0.split_off_first().copied().ok_or(CUT_OFF)
    }

    #[inline(always)] // the compiler ignores a plain `#[inline]` here
    pub(crate) fn number(&mut self) -> Result<u64, Malformed> {
        // Replay reads several numbers for each record, and most have one or two bytes.
        let (number, rest) = match self.0 {
            [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
            [low, high @ ..0x80, rest @ ..] => {
                (u64::from(low & 0x7f) | u64::from(*high) << 7, rest)
            }
            _ => return self.long_number(),
        };
        self.0 = rest;
        Ok(number)
    }

    fn long_number(&mut self) -> Result<u64, Malformed> {
        let is_cut_off = self.0.len() < 10;
        let error = if is_cut_off { CUT_OFF } else { Malformed("a number has more than 64 bits") };
        decode_varint(&mut self.0).map_err(|_| error)
    }

    /// The length of a list, which cannot have more items than there are bytes left.
    #[inline(always)]
    pub(crate) fn count(&mut self) -> Result<usize, Malformed> {
        let count = usize::try_from(self.number()?).ok();
        count.filter(|count| *count <= self.0.len()).ok_or(CUT_OFF)
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.count()?;
        self.0.split_off(..len).ok_or(CUT_OFF)
    }
}
