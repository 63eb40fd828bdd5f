//! raft-rs's entries as entries of the log. It compiles with both codecs of raft-rs, whose bytes have different types.

use oarlock_wal as wal;
use prost::Message;
use raft::eraftpb::{Entry, EntryType};

/// The bits of a kind that hold raft-rs's number for the type.
const TYPE: u8 = 0b11;
/// Flag: the data is followed by the context, and by the context's length in four bytes.
const HAS_CONTEXT: u8 = 1 << 2;
/// Flag: raft-rs's field `sync_log`, which it only passes on.
const SYNC_LOG: u8 = 1 << 3;

/// Converts bytes from or to those of either codec.
pub(crate) fn convert<A, B: From<A>>(bytes: A) -> B {
    bytes.into()
}

pub(crate) const fn is_conf_change(kind: u8) -> bool {
    kind & TYPE != 0
}

/// The message of this name in `eraftpb.proto`. raft-rs's own types have no trait for decoding that all its codecs and
/// revisions share.
#[derive(Message)]
struct ConfChange {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int32, tag = "2")]
    change_type: i32,
    #[prost(uint64, tag = "3")]
    node_id: u64,
    #[prost(bytes = "vec", tag = "4")]
    context: Vec<u8>,
}

#[derive(Message)]
struct ConfChangeSingle {
    #[prost(int32, tag = "1")]
    change_type: i32,
    #[prost(uint64, tag = "2")]
    node_id: u64,
}

#[derive(Message)]
struct ConfChangeV2 {
    #[prost(int32, tag = "1")]
    transition: i32,
    #[prost(message, repeated, tag = "2")]
    changes: Vec<ConfChangeSingle>,
    #[prost(bytes = "vec", tag = "3")]
    context: Vec<u8>,
}

/// The ids that a conf change names, each with its `ConfChangeType` as a number. `None` if it does not decode.
pub(crate) fn steps(entry: &Entry) -> Option<Vec<(u64, i32)>> {
    if entry.get_entry_type() == EntryType::EntryConfChange {
        let change = ConfChange::decode(&entry.data[..]).ok()?;
        return Some(vec![(change.node_id, change.change_type)]);
    }
    let change = ConfChangeV2::decode(&entry.data[..]).ok()?;
    Some(change.changes.iter().map(|step| (step.node_id, step.change_type)).collect())
}

/// An entry without a context shares its data with the result.
pub(crate) fn encode(entry: &Entry) -> wal::Entry {
    let kind = entry.get_entry_type() as u8 | if entry.sync_log { SYNC_LOG } else { 0 };
    if entry.context.is_empty() {
        return wal::Entry::new(entry.index, entry.term, kind, entry.data.clone());
    }

    let len = (entry.context.len() as u32).to_le_bytes(); // a longer one fits no segment, and is refused
    let payload = [&entry.data[..], &entry.context[..], &len].concat();
    wal::Entry::new(entry.index, entry.term, kind | HAS_CONTEXT, payload)
}

/// `None` if this crate did not write the entry.
pub(crate) fn decode(stored: wal::Entry) -> Option<Entry> {
    let wal::Entry { index, term, kind, data } = stored;
    let mut entry = Entry::default();
    entry.set_entry_type(match kind & !(HAS_CONTEXT | SYNC_LOG) {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => return None,
    });

    // The bytes are copied. A slice that the user's state keeps would keep a whole segment open, and on the disk.
    let mut data = &data[..];
    if kind & HAS_CONTEXT != 0 {
        let (rest, len) = data.split_last_chunk()?;
        let data_len = rest.len().checked_sub(u32::from_le_bytes(*len) as usize)?;
        let context = &rest[data_len..];
        data = &rest[..data_len];
        entry.context = convert(context.to_vec());
    }

    entry.index = index;
    entry.term = term;
    entry.sync_log = kind & SYNC_LOG != 0;
    entry.data = convert(data.to_vec());
    Some(entry)
}
