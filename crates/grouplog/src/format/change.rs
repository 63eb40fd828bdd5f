//! The encoding of a batch record: a header with the state changes, and the bodies of the entries.

use bytes::Bytes;
use oarlock_logstore::{
    SnapshotMark, convert,
    raft::eraftpb::{ConfState, Entry, EntryType, HardState},
};

use super::{
    Owner,
    varint::{Input, Malformed, put, put_bytes},
};

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) first: u64,
    /// One more than the last index.
    pub(crate) end: u64,
    pub(crate) term: u64,
}

/// The header of a batch record. Its parts take effect, and are stored, in the order of the fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    pub(crate) metadata: Option<Bytes>,
    pub(crate) install: Option<Box<SnapshotMark>>,
    pub(crate) entries: Option<Span>,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) compact: Option<Box<SnapshotMark>>,
    /// The entries below this index are released.
    pub(crate) release: Option<u64>,
}

impl Change {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Self { metadata, install, entries, hard_state, compact, release } = self;
        let present = [
            metadata.is_some(),
            install.is_some(),
            entries.is_some(),
            hard_state.is_some(),
            compact.is_some(),
            release.is_some(),
        ];
        out.push(present.iter().rfold(0, |flags, is_there| flags << 1 | u8::from(*is_there)));

        if let Some(metadata) = metadata {
            put_bytes(out, metadata);
        }
        if let Some(mark) = install {
            put_mark(out, mark);
        }
        if let Some(Span { first, end, term }) = *entries {
            put(out, first);
            put(out, end - first);
            put(out, term);
        }
        if let Some(hard_state) = hard_state {
            put(out, hard_state.term);
            put(out, hard_state.vote);
            put(out, hard_state.commit);
        }
        if let Some(mark) = compact {
            put_mark(out, mark);
        }
        if let Some(before) = release {
            put(out, *before);
        }
    }

    #[inline(always)]
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let flags = input.byte()?;
        if flags >> 6 != 0 {
            return Err(Malformed("it has an unknown part"));
        }

        let has = |bit: u8| flags >> bit & 1 == 1;
        let mut change = Self::default();
        if has(0) {
            change.metadata = Some(Bytes::copy_from_slice(input.bytes()?));
        }
        if has(1) {
            change.install = Some(read_mark(input)?);
        }
        if has(2) {
            let first = input.number()?;
            let count = input.count()?;
            let term = input.number()?;
            let end = first.checked_add(count as u64).filter(|end| *end > first);
            let end = end.ok_or(Malformed("its indexes are impossible"))?;
            change.entries = Some(Span { first, end, term });
        }
        if has(3) {
            let term = input.number()?;
            let vote = input.number()?;
            let commit = input.number()?;
            change.hard_state = Some(convert::hard_state(term, vote, commit));
        }
        if has(4) {
            change.compact = Some(read_mark(input)?);
        }
        if has(5) {
            change.release = Some(input.number()?);
        }
        Ok(change)
    }
}

fn put_mark(out: &mut Vec<u8>, mark: &SnapshotMark) {
    put(out, mark.index);
    put(out, mark.term);

    let conf = convert::conf_state_to_record(&mark.conf_state);
    for ids in [conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next] {
        put(out, ids.len() as u64);
        for id in ids {
            put(out, id);
        }
    }
    out.push(conf.auto_leave.into());
}

fn read_mark(input: &mut Input<'_>) -> Result<Box<SnapshotMark>, Malformed> {
    let index = input.number()?;
    let term = input.number()?;

    let mut conf = ConfState::default();
    conf.set_voters(ids(input)?);
    conf.set_learners(ids(input)?);
    conf.set_voters_outgoing(ids(input)?);
    conf.set_learners_next(ids(input)?);
    conf.auto_leave = input.byte()? != 0;
    Ok(Box::new(SnapshotMark::new(index, term, conf)))
}

fn ids(input: &mut Input<'_>) -> Result<Vec<u64>, Malformed> {
    (0..input.count()?).map(|_| input.number()).collect()
}

/// Encodes `change` and `entries` as one record. The entries must be consecutive, and have the same term.
pub(crate) fn record(owner: Owner, mut change: Change, entries: &[Entry]) -> (Change, Bytes) {
    let mut out = Vec::with_capacity(52 + entries.iter().map(body_len).sum::<usize>());
    put_record(&mut out, owner, &mut change, entries);
    (change, out.into())
}

/// Writes the bytes of [`record`].
pub(super) fn put_record(out: &mut Vec<u8>, owner: Owner, change: &mut Change, entries: &[Entry]) {
    change.entries = entries.first().map(|first| Span {
        first: first.index,
        end: first.index + entries.len() as u64,
        term: first.term,
    });

    owner.encode(out);
    change.encode(out);
    for entry in entries {
        put_body(out, entry);
    }
}

/// An upper bound on the encoded size of an entry.
pub(crate) fn body_len(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + 11
}

/// Writes the entry's body. Its index and term are in the [`Span`].
fn put_body(out: &mut Vec<u8>, entry: &Entry) {
    let has_context = !entry.context.is_empty();
    out.push(convert::entry_kind_to_number(entry.get_entry_type()) | u8::from(has_context) << 7);
    put_bytes(out, &entry.data);
    if has_context {
        put_bytes(out, &entry.context);
    }
}

/// The entry bodies that follow a [`Change`].
pub(crate) struct Bodies<'a>(pub(crate) Input<'a>);

impl<'a> Bodies<'a> {
    /// The kind, the data and the context of the next entry.
    pub(crate) fn next(&mut self) -> Result<(EntryType, &'a [u8], &'a [u8]), Malformed> {
        let tag = self.0.byte()?;
        let kind = convert::entry_kind_from_number(tag & 0x7f)
            .ok_or(Malformed("an entry's kind is unknown"))?;
        let has_context = tag >> 7 == 1;

        let data = self.0.bytes()?;
        let context = if has_context { self.0.bytes()? } else { &[] };
        Ok((kind, data, context))
    }
}
