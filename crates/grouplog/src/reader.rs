//! Reads the entries of one group. No lock is held while a record is read, which may wait for the disk.

use std::{ops::ControlFlow, sync::Arc};

use oarlock_logstore::{LogError, LogReader, Space, convert, raft::eraftpb::Entry};

use crate::{
    Error,
    format::{Bodies, Change, Input, Kind, Malformed, Owner, Span},
    group::LOST,
    journal::Journal,
    shared::{Shared, Slot},
};

pub(crate) struct GroupReader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) slot: Arc<Slot>,
}

impl LogReader for GroupReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0_u64;
        // The group's rewrite count when `entries` were read.
        let mut version = None;
        // The last record that turned out to be released.
        let mut released = None;

        while let next = low + entries.len() as u64
            && next < high
        {
            let (rewrites, (record, span)) = self.slot.read(|group| {
                group.check_range(next, high)?;
                Ok::<_, LogError>((group.rewrites, group.place(group.extent_at(next))))
            })?;

            // A read must not mix entries from before and after a rewrite, so it returns only the earlier ones.
            if !entries.is_empty() && version != Some(rewrites) {
                break;
            }
            version = Some(rewrites);
            if record == LOST {
                let Owner { group, .. } = self.slot.owner;
                let detail =
                    format!("entry {next} of group {group} was in a record that did not read back");
                return Err(LogError::Corrupt { detail, place: None });
            }

            let span = Span { first: next, end: span.end.min(high), ..span };
            let read = read(&self.shared.journal, self.slot.owner, record, span, |entry| {
                bytes = bytes.saturating_add(entry.data.len() as u64);
                if bytes > max_bytes && !entries.is_empty() {
                    return ControlFlow::Break(());
                }
                entries.push(entry);
                ControlFlow::Continue(())
            });

            match read {
                Ok(ControlFlow::Break(())) => break,
                Ok(ControlFlow::Continue(())) => {}
                // A sweep has moved the entries since they were looked up.
                Err(Error::Wal(oarlock_wal::Error::OutOfRange { .. })) => {
                    if released == Some(record) {
                        return Err(Error::Corrupt { record, what: "it is missing" }.into());
                    }
                    released = Some(record);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64, LogError> {
        self.slot.read(|group| group.term(index))
    }

    fn first_index(&self) -> u64 {
        self.slot.state.read().as_ref().map_or(1, |group| group.first)
    }

    fn space(&self) -> Space {
        self.shared.space()
    }

    fn last_index(&self) -> u64 {
        self.slot.state.read().as_ref().map_or(0, |group| group.end - 1)
    }
}

/// Calls `visit` for each entry of `wanted` in `record`, until `visit` returns `Break`.
pub(crate) fn read(
    journal: &Journal,
    owner: Owner,
    record: u64,
    wanted: Span,
    visit: impl FnMut(Entry) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Error> {
    let stored = journal.read(record)?;
    decode(&stored, owner, wanted, visit).map_err(|Malformed(what)| Error::Corrupt { record, what })
}

fn decode(
    stored: &oarlock_wal::Entry,
    owner: Owner,
    wanted: Span,
    mut visit: impl FnMut(Entry) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Malformed> {
    const LACKS_ENTRIES: Malformed = Malformed("it lacks the entries that the index expects");

    let mut input = Input(&stored.data);
    let has_entries = matches!(Kind::from_number(stored.kind)?, Kind::Batch | Kind::Copy);
    if !has_entries || Owner::decode(&mut input)? != owner {
        return Err(LACKS_ENTRIES);
    }
    let span = Change::decode(&mut input)?.entries.ok_or(LACKS_ENTRIES)?;
    let covers_wanted =
        span.first <= wanted.first && wanted.end <= span.end && span.term == wanted.term;
    if !covers_wanted {
        return Err(LACKS_ENTRIES);
    }

    let mut bodies = Bodies(input);
    for index in span.first..wanted.end {
        let (kind, data, context) = bodies.next()?;
        if index < wanted.first {
            continue;
        }
        let mut entry = convert::entry(index, span.term, kind, stored.data.slice_ref(data));
        entry.set_context(convert::to_raft(stored.data.slice_ref(context)));
        if visit(entry).is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
