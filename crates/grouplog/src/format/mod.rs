//! The bytes of records. `docs/internals/formats/grouplog.md` in the repository describes them.

mod buffer;
pub(crate) use buffer::{RecordBuffer, unshared};

mod change;
pub(crate) use change::{Bodies, Change, Span, body_len, record};

mod varint;
pub(crate) use varint::{Input, Malformed, put};

/// The version of the format that this crate writes, and the highest that it reads.
pub const FORMAT_VERSION: u8 = 1;

/// The metadata of the log below is this, and the version.
pub(crate) const MAGIC: &[u8] = b"oarlock-grouplog";

/// The term of every record in the log below.
pub(crate) const TERM: u64 = 1;

/// What a record is. The number is the kind of its entry in the log below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A new, empty group.
    Create = 1,
    /// A tombstone.
    Remove = 2,
    /// A [`Change`], and the bodies of its entries.
    Batch = 3,
    /// Old entries in the form of a batch. They take the place of their originals.
    Copy = 4,
    /// A piece of a table that the next record continues.
    TablePart = 5,
    /// A group's whole state and index, or their last piece.
    Table = 6,
}

impl Kind {
    pub(crate) fn from_number(number: u8) -> Result<Self, Malformed> {
        let all =
            [Self::Create, Self::Remove, Self::Batch, Self::Copy, Self::TablePart, Self::Table];
        all.into_iter().find(|kind| *kind as u8 == number).ok_or(Malformed("its kind is unknown"))
    }
}

/// The start of every record: whose it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) group: u64,
    pub(crate) member: u64,
}

impl Owner {
    /// The start of a record.
    pub(crate) fn begin(self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    fn encode(self, out: &mut Vec<u8>) {
        put(out, self.group);
        put(out, self.member);
    }

    #[inline(always)]
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Self, Malformed> {
        Ok(Self { group: input.number()?, member: input.number()? })
    }
}
