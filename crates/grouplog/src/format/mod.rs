//! The encoding of the records. `docs/internals/formats/grouplog.md` in the repository describes them.

mod buffer;
pub(crate) use buffer::{RecordBuffer, unshared};

mod change;
pub(crate) use change::{Bodies, Change, Span, body_len, record};

mod varint;
pub(crate) use varint::{Input, Malformed, put};

/// The version of the format that this crate writes, and the highest that it reads.
pub const FORMAT_VERSION: u8 = 1;

/// The metadata of the underlying log consists of this prefix and the format version.
pub(crate) const MAGIC: &[u8] = b"oarlock-grouplog";

/// The term of every record in the underlying log.
pub(crate) const TERM: u64 = 1;

/// The type of a record. It is stored as the entry kind in the underlying log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A new, empty group.
    Create = 1,
    /// A tombstone.
    Remove = 2,
    /// A [`Change`], and the bodies of its entries.
    Batch = 3,
    /// Old entries that a sweep has copied, encoded like a batch. They replace their originals.
    Copy = 4,
    /// A fragment of a table. The next record continues it.
    TablePart = 5,
    /// A checkpoint of a group's state and index, or its last fragment.
    Table = 6,
}

impl Kind {
    pub(crate) fn from_number(number: u8) -> Result<Self, Malformed> {
        let all =
            [Self::Create, Self::Remove, Self::Batch, Self::Copy, Self::TablePart, Self::Table];
        all.into_iter().find(|kind| *kind as u8 == number).ok_or(Malformed("its kind is unknown"))
    }
}

/// The prefix of every record: its group and member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) group: u64,
    pub(crate) member: u64,
}

impl Owner {
    /// Returns a new record buffer that holds this prefix.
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
