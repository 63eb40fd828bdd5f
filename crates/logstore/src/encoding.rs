//! Bytes for the state and the entries of a log, for a [`LogStore`](crate::LogStore) of your own.
//!
//! A store on a database keeps one record for its [`LogState`], and one for each entry. This module does not know
//! where the records are kept. Their bytes are the same with both codecs of raft-rs, and later releases read them.
//!
//! ```
//! # use oarlock_logstore::encoding::{decode_entry, decode_state, encode_entry, encode_state};
//! # use oarlock_logstore::{LogBatch, LogState, convert};
//! # use raft::eraftpb::EntryType;
//!
//! let entries = [convert::entry(1, 1, EntryType::EntryNormal, "set x=1")];
//! let state = LogState::empty().after(&LogBatch::of(&entries))?;
//! // Write both records in one transaction.
//! let (state_record, entry_record) = (encode_state(&state), encode_entry(&entries[0]));
//!
//! assert_eq!(decode_state(&state_record)?.last_index, 1);
//! assert_eq!(decode_entry(&entry_record)?, entries[0]);
//! # Ok::<(), oarlock_logstore::LogError>(())
//! ```
//!
//! # Format
//!
//! ```text
//! record  tag: 'S' or 'E' | version: 01 | protobuf | CRC-32 (IEEE) of all bytes before it: 4 bytes LE
//! 'S'     1 metadata | 2 term | 3 vote | 4 commit | 5 mark, if there is one | 6 first index | 7 last index
//! mark    1 index | 2 term | 3 configuration: raft's ConfState, ids ascending
//! 'E'     1 index | 2 term | 3 kind: raft's EntryType | 4 data | 5 context
//! ```
//!
//! Tag, version and checksum have the same places in every version, so damage is never taken for a newer version.

use bytes::Bytes;
use oarlock_membership::record::ConfState;
use prost::Message;
use raft::eraftpb::Entry;

use crate::{LogError, LogState, SnapshotMark, convert};

const STATE_TAG: u8 = b'S';
const ENTRY_TAG: u8 = b'E';
const VERSION: u8 = 1;

/// The bytes of tag, version and checksum.
const FRAMING_LEN: usize = 2 + size_of::<u32>();

/// Why a record cannot be decoded. `?` converts it to a [`LogError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The record was changed or cut off since it was encoded. Replace the member.
    #[error("a record of {len} bytes does not match its checksum")]
    Checksum {
        /// The size of the record in bytes.
        len: usize,
    },
    /// An entry was decoded as a state, or a state as an entry. The store mixes up its keys.
    #[error("a record has the tag {found:#04x} instead of {expected:#04x}")]
    Tag {
        /// The first byte of the record.
        found: u8,
        /// The tag of the requested kind of record.
        expected: u8,
    },
    /// A newer release wrote the record. Upgrade this member.
    #[error("a record has version {0}, this release reads version {VERSION}: upgrade this member")]
    Version(u8),
    /// The checksum matches, but the content is not this record's protobuf. Another program wrote the record.
    #[error("a record is malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// raft-rs has no such kind of entry. Another program wrote the record.
    #[error("entry {index} is of the unknown kind {kind}")]
    EntryKind {
        /// The index of the entry.
        index: u64,
        /// The number of the kind.
        kind: u32,
    },
    /// No log has these bounds. The store encoded a wrong state; [`LogState::after`] computes the right one.
    #[error("no log begins at index {first} and ends at {last}")]
    Bounds {
        /// The first index in the record.
        first: u64,
        /// The last index in the record.
        last: u64,
    },
}

/// A newer version becomes [`LogError::Other`], because the log is intact. All other errors become
/// [`LogError::Corrupt`].
impl From<DecodeError> for LogError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Version(_) => Self::Other(Box::new(error)),
            _ => Self::Corrupt { detail: error.to_string(), place: None },
        }
    }
}

#[derive(Message)]
struct StateRecord {
    #[prost(bytes = "bytes", tag = "1")]
    metadata: Bytes,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    vote: u64,
    #[prost(uint64, tag = "4")]
    commit: u64,
    #[prost(message, optional, tag = "5")]
    mark: Option<MarkRecord>,
    #[prost(uint64, tag = "6")]
    first: u64,
    #[prost(uint64, tag = "7")]
    last: u64,
}

#[derive(Message)]
struct MarkRecord {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(message, required, tag = "3")]
    conf_state: ConfState,
}

#[derive(Message)]
struct EntryRecord {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
    #[prost(bytes = "bytes", tag = "5")]
    context: Bytes,
}

/// Encodes the state of a log. The ids in the mark's configuration are sorted.
#[must_use]
pub fn encode_state(state: &LogState) -> Vec<u8> {
    let LogState { metadata, hard_state, snapshot, first_index, last_index } = state;
    let mark = snapshot.as_ref().map(|mark| MarkRecord {
        index: mark.index,
        term: mark.term,
        conf_state: convert::conf_state_to_record(&mark.conf_state),
    });
    let record = StateRecord {
        metadata: metadata.clone(),
        term: hard_state.term,
        vote: hard_state.vote,
        commit: hard_state.commit,
        mark,
        first: *first_index,
        last: *last_index,
    };
    frame(STATE_TAG, &record)
}

/// Decodes the result of [`encode_state`].
///
/// # Errors
/// [`DecodeError`]. No input causes a panic.
pub fn decode_state(bytes: &[u8]) -> Result<LogState, DecodeError> {
    let StateRecord { metadata, term, vote, commit, mark, first, last } =
        unframe(STATE_TAG, bytes)?;
    if last.checked_add(1).is_none_or(|next| first > next) {
        return Err(DecodeError::Bounds { first, last });
    }

    let snapshot = mark.map(|MarkRecord { index, term, conf_state }| {
        SnapshotMark::new(index, term, convert::conf_state_from_record(conf_state))
    });
    Ok(LogState::new(metadata, convert::hard_state(term, vote, commit), snapshot, first, last))
}

/// Encodes an entry, with its index and its term.
#[must_use]
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    let record = EntryRecord {
        index: entry.index,
        term: entry.term,
        kind: convert::entry_kind_to_number(entry.get_entry_type()).into(),
        data: convert::from_raft(entry.data.clone()),
        context: convert::from_raft(entry.context.clone()),
    };
    frame(ENTRY_TAG, &record)
}

/// Decodes the result of [`encode_entry`]. The entry's data is copied.
///
/// # Errors
/// [`DecodeError`]. No input causes a panic.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, DecodeError> {
    let EntryRecord { index, term, kind, data, context } = unframe(ENTRY_TAG, bytes)?;
    let known = u8::try_from(kind).ok().and_then(convert::entry_kind_from_number);
    let kind = known.ok_or(DecodeError::EntryKind { index, kind })?;
    let mut entry = convert::entry(index, term, kind, data);
    entry.set_context(convert::to_raft(context));
    Ok(entry)
}

fn frame(tag: u8, record: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(record.encoded_len() + FRAMING_LEN);
    bytes.extend([tag, VERSION]);
    record.encode(&mut bytes).expect("encoding fails only without room, and a vector grows");
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn unframe<M: Message + Default>(expected: u8, bytes: &[u8]) -> Result<M, DecodeError> {
    let verified = bytes
        .split_last_chunk()
        .filter(|(content, checksum)| crc32fast::hash(content) == u32::from_le_bytes(**checksum));
    let Some(([tag, version, protobuf @ ..], _)) = verified else {
        return Err(DecodeError::Checksum { len: bytes.len() });
    };

    if *tag != expected {
        return Err(DecodeError::Tag { found: *tag, expected });
    }
    if *version != VERSION {
        return Err(DecodeError::Version(*version));
    }
    Ok(M::decode(protobuf)?)
}
