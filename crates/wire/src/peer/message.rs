//! The head of a Raft message: all but the data of its entries, with every number checked. `tests/schema.rs`
//! declares its fields, whose numbers are those of `eraftpb.Message`.
//!
//! Entries are encoded as columns. Their indexes are consecutive, so the first one is enough, and gaps cannot be
//! encoded.

use bytes::Bytes;
use oarlock_logstore::convert;
use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

use super::fields::{Fields, Sink};
use super::{MAX_ENTRIES, MAX_HEAD, RAFT, WireError, limit, route};
use crate::proposal::header::read_varint;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    data: Bytes,
    #[prost(message, optional, tag = "2")]
    conf_state: Option<oarlock_membership::record::ConfState>,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
}

/// Returns the frame of a message, without the data of its entries.
pub(super) fn head(message: &Message) -> Result<Vec<u8>, WireError> {
    let kind = message.get_msg_type();
    if route(kind).is_none() {
        return Err(WireError::NotForTheWire(name(kind)));
    }

    let columns = columns_of(message.get_entries())?;
    let snapshot = message.has_snapshot().then(|| encode_snapshot(message));
    let head = Head { message, kind: number(kind), columns, snapshot };

    let mut len = 0;
    head.write(&mut len);
    let mut framed_len = len;
    framed_len.begin(RAFT, len);

    let mut frame = Vec::with_capacity(framed_len); // exactly, or `Bytes` would allocate again
    frame.begin(RAFT, len);
    head.write(&mut frame);
    Ok(frame)
}

fn encode_snapshot(message: &Message) -> Vec<u8> {
    let snapshot = message.get_snapshot();
    let metadata = snapshot.get_metadata();
    let snapshot = Snapshot {
        data: convert::from_raft(snapshot.data.clone()),
        conf_state: metadata
            .has_conf_state()
            .then(|| convert::conf_state_to_record(metadata.get_conf_state())),
        index: metadata.index,
        term: metadata.term,
    };
    snapshot.encode_to_vec()
}

struct Head<'a> {
    message: &'a Message,
    kind: u32,
    columns: Option<Columns<'a>>,
    snapshot: Option<Vec<u8>>,
}

impl Head<'_> {
    fn write(&self, out: &mut impl Sink) {
        let message = self.message;
        out.number(1, self.kind.into());
        out.number(2, message.to);
        out.number(3, message.from);
        out.number(4, message.term);
        out.number(5, message.log_term);
        out.number(6, message.index);
        if let Some(columns) = &self.columns {
            let mut len = 0;
            columns.write(&mut len);
            out.begin(7, len);
            columns.write(out);
        }
        out.number(8, message.commit);
        if let Some(snapshot) = &self.snapshot {
            out.begin(9, snapshot.len());
            out.raw(snapshot);
        }
        out.number(10, message.reject.into());
        out.number(11, message.reject_hint);
        out.bytes(12, &message.context);
        out.number(13, message.request_snapshot);
        out.number(15, message.commit_term);
        out.number(16, message.priority.cast_unsigned());
        out.fixed64(17, history_id(message));
    }
}

/// At least one entry, with the bytes that their terms and their lengths take.
struct Columns<'a> {
    entries: &'a [Entry],
    terms: usize,
    lens: usize,
}

impl Columns<'_> {
    fn write(&self, out: &mut impl Sink) {
        let entries = self.entries;
        out.number(1, entries[0].index);
        out.column(2, entries.len(), entries.iter().map(kind_of));
        out.column(3, self.terms, entries.iter().map(|entry| entry.term));
        out.column(4, self.lens, entries.iter().map(|entry| entry.data.len() as u64));
    }
}

fn kind_of(entry: &Entry) -> u64 {
    convert::entry_kind_to_number(entry.get_entry_type()).into()
}

/// The history id in a message; 0 if it has none. A message without a stamp may repeat its priority in that field.
pub(crate) fn history_id(message: &Message) -> u64 {
    let id = message.deprecated_priority;
    if u64::try_from(message.priority) == Ok(id) { 0 } else { id }
}

fn columns_of(entries: &[Entry]) -> Result<Option<Columns<'_>>, WireError> {
    let Some(first) = entries.first() else { return Ok(None) };
    limit("message in entries", entries.len(), MAX_ENTRIES)?;

    let mut columns = Columns { entries, terms: 0, lens: 0 };
    for (expected, entry) in (first.index..=u64::MAX).zip(entries) {
        if entry.index != expected {
            return Err(WireError::NotContiguous { found: entry.index, expected });
        }
        if !entry.context.is_empty() {
            return Err(WireError::EntryContext { index: entry.index });
        }
        limit("entry", entry.data.len(), u32::MAX as usize)?;
        columns.terms.varint(entry.term);
        columns.lens.varint(entry.data.len() as u64);
    }
    Ok(Some(columns))
}

/// Takes the next number of a column.
#[inline(always)]
fn next(column: &mut &[u8]) -> Result<u64, WireError> {
    let Some((value, rest)) = read_varint(column) else {
        return Err(WireError::Unknown { what: "number of columns", number: 0 });
    };
    *column = rest;
    Ok(value)
}

/// Decodes `head`, which is a part of `frame`.
///
/// Protobuf merges the occurrences of a nested field. Here a later occurrence of the columns or of the snapshot
/// replaces the earlier values. Our encoder writes each field at most once.
pub(super) fn join(
    frame: &Bytes,
    head: &[u8],
    payloads: Vec<Bytes>,
) -> Result<Box<Message>, WireError> {
    let mut message = Box::<Message>::default();
    let mut fields = Fields::new(head);
    let mut number = 0;
    let mut columns: &[u8] = &[];

    while let Some(tag) = fields.next_tag()? {
        match tag {
            1 => number = fields.number()? as u32, // as protobuf reads a `uint32`
            2 => message.to = fields.number()?,
            3 => message.from = fields.number()?,
            4 => message.term = fields.number()?,
            5 => message.log_term = fields.number()?,
            6 => message.index = fields.number()?,
            7 => columns = fields.bytes()?,
            8 => message.commit = fields.number()?,
            9 => join_snapshot(&mut message, Snapshot::decode(frame.slice_ref(fields.bytes()?))?),
            10 => message.reject = fields.number()? != 0,
            11 => message.reject_hint = fields.number()?,
            12 => message.set_context(convert::to_raft(frame.slice_ref(fields.bytes()?))),
            13 => message.request_snapshot = fields.number()?,
            15 => message.commit_term = fields.number()?,
            16 => message.priority = fields.number()?.cast_signed(),
            17 => message.deprecated_priority = fields.fixed64()?,
            _ => fields.skip()?,
        }
    }

    message.set_msg_type(kind(number)?);
    if !(columns.is_empty() && payloads.is_empty()) {
        message.set_entries(convert::list_to_raft(join_entries(columns, payloads)?));
    }
    Ok(message)
}

fn join_snapshot(message: &mut Message, snapshot: Snapshot) {
    let into = message.mut_snapshot();
    into.set_data(convert::to_raft(snapshot.data));
    let metadata = into.mut_metadata();
    metadata.index = snapshot.index;
    metadata.term = snapshot.term;
    if let Some(conf_state) = snapshot.conf_state {
        metadata.set_conf_state(convert::conf_state_from_record(conf_state));
    }
}

fn join_entries(columns: &[u8], payloads: Vec<Bytes>) -> Result<Vec<Entry>, WireError> {
    let mut fields = Fields::new(columns);
    let mut first_index = 0;
    let [mut kinds, mut terms, mut lens] = [&[][..]; 3];
    while let Some(tag) = fields.next_tag()? {
        match tag {
            1 => first_index = fields.number()?,
            2 => kinds = fields.bytes()?,
            3 => terms = fields.bytes()?,
            4 => lens = fields.bytes()?,
            _ => fields.skip()?,
        }
    }

    limit("message in entries", kinds.len(), MAX_ENTRIES)?;
    if first_index.checked_add(kinds.len() as u64).is_none() {
        return Err(WireError::Unknown { what: "index", number: first_index });
    }
    if terms.len().min(lens.len()) < kinds.len() {
        return Err(WireError::Unknown { what: "number of columns", number: terms.len() as u64 });
    }

    let mut payloads = payloads.into_iter();
    let mut entries = Vec::with_capacity(kinds.len());
    for (&kind, index) in kinds.iter().zip(first_index..) {
        let term = next(&mut terms)?;
        let len = next(&mut lens)?;
        let Some(kind) = convert::entry_kind_from_number(kind) else {
            return Err(WireError::Unknown { what: "kind of entry", number: kind.into() });
        };
        let data = if len > 0 { payloads.next().unwrap_or_default() } else { Bytes::new() };
        if data.len() as u64 != len {
            return Err(WireError::Payloads { announced: len, found: data.len() as u64 });
        }
        entries.push(convert::entry(index, term, kind, data));
    }

    if !(terms.is_empty() && lens.is_empty()) {
        return Err(WireError::Unknown { what: "number of columns", number: terms.len() as u64 });
    }
    match payloads.next() {
        None => Ok(entries),
        Some(extra) => Err(WireError::Payloads { announced: 0, found: extra.len() as u64 }),
    }
}

pub(super) fn expect_payloads(payloads: &[Bytes], announced: u64) -> Result<(), WireError> {
    let found = payloads.iter().map(|payload| payload.len() as u64).sum();
    if found != announced {
        return Err(WireError::Payloads { announced, found });
    }
    Ok(())
}

/// Every type of message that is sent, with its number (that of `eraftpb`) and its name.
const KINDS: [(MessageType, u32, &str); 12] = [
    (MessageType::MsgAppend, 3, "MsgAppend"),
    (MessageType::MsgAppendResponse, 4, "MsgAppendResponse"),
    (MessageType::MsgRequestVote, 5, "MsgRequestVote"),
    (MessageType::MsgRequestVoteResponse, 6, "MsgRequestVoteResponse"),
    (MessageType::MsgSnapshot, 7, "MsgSnapshot"),
    (MessageType::MsgHeartbeat, 8, "MsgHeartbeat"),
    (MessageType::MsgHeartbeatResponse, 9, "MsgHeartbeatResponse"),
    (MessageType::MsgTimeoutNow, 14, "MsgTimeoutNow"),
    (MessageType::MsgReadIndex, 15, "MsgReadIndex"),
    (MessageType::MsgReadIndexResp, 16, "MsgReadIndexResp"),
    (MessageType::MsgRequestPreVote, 17, "MsgRequestPreVote"),
    (MessageType::MsgRequestPreVoteResponse, 18, "MsgRequestPreVoteResponse"),
];

fn number(kind: MessageType) -> u32 {
    KINDS.iter().find(|(known, ..)| *known == kind).map_or(0, |(_, number, _)| *number)
}

fn kind(number: u32) -> Result<MessageType, WireError> {
    KINDS
        .iter()
        .find(|(_, known, _)| *known == number)
        .map(|(kind, ..)| *kind)
        .ok_or(WireError::Unknown { what: "type of message", number: u64::from(number) })
}

pub(super) fn name(kind: MessageType) -> &'static str {
    KINDS.iter().find(|(known, ..)| *known == kind).map_or("a local message", |(.., name)| *name)
}

// Checks that the head of the largest message fits: a kind, a long term and a length for each entry.
const _: () = assert!(MAX_ENTRIES * (1 + 9 + 4) < MAX_HEAD);
