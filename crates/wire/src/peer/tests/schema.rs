//! The head of a Raft message as prost derives it. Earlier releases read and write these structs.

use bytes::Bytes;
use oarlock_logstore::convert;
use prost::encoding::encode_varint;
use raft::eraftpb::{Entry, Message};

use crate::peer::message::{Snapshot, history_id};

/// A frame with a Raft message.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Frame {
    #[prost(message, optional, tag = "1")]
    pub(super) head: Option<Head>,
    #[prost(uint64, tag = "15")]
    pub(super) later: u64,
}

/// A `Message` without the data of its entries. Numbers of fields shared with `eraftpb.Message` are the same.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Head {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    log_term: u64,
    #[prost(uint64, tag = "6")]
    index: u64,
    #[prost(message, optional, tag = "7")]
    entries: Option<Entries>,
    #[prost(uint64, tag = "8")]
    commit: u64,
    #[prost(message, optional, tag = "9")]
    snapshot: Option<Snapshot>,
    #[prost(bool, tag = "10")]
    reject: bool,
    #[prost(uint64, tag = "11")]
    reject_hint: u64,
    #[prost(bytes = "bytes", tag = "12")]
    context: Bytes,
    #[prost(uint64, tag = "13")]
    request_snapshot: u64,
    #[prost(uint64, tag = "15")]
    commit_term: u64,
    #[prost(int64, tag = "16")]
    priority: i64,
    /// The sender's history id, from library level 5 on.
    #[prost(fixed64, tag = "17")]
    history: u64,
    /// A field that a later version might add.
    #[prost(string, tag = "18")]
    pub(super) later: String,
}

/// The entries, with one column for each field. All columns have the same length.
#[derive(Clone, PartialEq, prost::Message)]
struct Entries {
    /// The index of the first entry.
    #[prost(uint64, tag = "1")]
    first_index: u64,
    /// The kinds, one byte for each entry.
    #[prost(bytes = "bytes", tag = "2")]
    kinds: Bytes,
    /// This and the next are packed repeated fields: one varint after the other.
    #[prost(bytes = "bytes", tag = "3")]
    terms: Bytes,
    /// The length of each entry's data. An entry without data has no payload.
    #[prost(bytes = "bytes", tag = "4")]
    lens: Bytes,
}

impl Head {
    /// Of a message without a snapshot.
    pub(super) fn of(message: &Message) -> Self {
        let column = |field: fn(&Entry) -> u64| {
            let mut column = Vec::new();
            for entry in message.entries.iter() {
                encode_varint(field(entry), &mut column);
            }
            column.into()
        };

        Self {
            kind: message.get_msg_type() as u32,
            to: message.to,
            from: message.from,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            entries: message.entries.first().map(|first| Entries {
                first_index: first.index,
                kinds: column(|it| it.get_entry_type() as u64),
                terms: column(|it| it.term),
                lens: column(|it| it.data.len() as u64),
            }),
            commit: message.commit,
            snapshot: None,
            reject: message.reject,
            reject_hint: message.reject_hint,
            context: convert::from_raft(message.context.clone()),
            request_snapshot: message.request_snapshot,
            commit_term: message.commit_term,
            priority: message.priority,
            history: history_id(message),
            later: String::new(),
        }
    }
}
