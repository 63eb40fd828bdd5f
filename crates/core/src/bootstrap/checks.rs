//! Checks of a log before raft-rs sees it.
//!
//! etcd makes few of these checks, and raft-rs panics on a log that would fail them. Their sources are etcd #10219,
//! #13509 and #14370, qdrant #4683 and curvine #1551.

use std::cell::Cell;

use oarlock_logstore::{
    LogReader, LogState, SnapshotError, SnapshotId, SnapshotMark, SnapshotStore, convert,
};
use oarlock_wire::{Payload, SnapshotHead, levels};
use raft::eraftpb::{Entry, EntryType};

use super::BootError;
use crate::log;
use crate::log_view::ConfChangeIndex;

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::checks";

/// Bytes of the log that are read at a time while it is checked.
const CHUNK: u64 = 4 << 20;

/// Where a log begins and ends.
pub(super) struct Boundaries {
    /// The snapshot that it starts from; index 0 without one.
    pub(super) snapshot: SnapshotMark,
    pub(super) last: u64,
    pub(super) term: u64,
}

impl Boundaries {
    /// Checks the numbers that raft-rs asserts, before any entry is read.
    pub(super) fn of(state: &LogState, snapshot: Option<&SnapshotMark>) -> Result<Self, BootError> {
        let snapshot = snapshot.cloned().unwrap_or_default();
        let first = state.first_index;
        let last = state.last_index;
        if first > snapshot.index + 1 {
            return Err(BootError::Gap { snapshot: snapshot.index, first });
        }
        let commit = state.hard_state.commit.max(snapshot.index);
        if commit > last {
            return Err(BootError::LogShorterThanCommit { commit, last });
        }
        Ok(Self { snapshot, last, term: state.hard_state.term })
    }
}

/// The snapshot from which a member starts.
pub(super) struct FoundSnapshot {
    pub(super) head: SnapshotHead,
    /// The size in bytes, including the head.
    pub(super) len: u64,
    pub(super) has_content: bool,
}

/// Finds the snapshot to start from: the newest complete one that the log confirms.
///
/// The log confirms the snapshot of its newest mark, and an older one if it still has every entry after that. A newer
/// file than the mark is ignored: its mark never became durable, so no later write did either (O5).
pub(super) fn find_snapshot(
    reader: &dyn LogReader,
    snapshots: &dyn SnapshotStore,
    state: &LogState,
) -> Result<Option<FoundSnapshot>, BootError> {
    let Some(mark) = &state.snapshot else { return Ok(None) };

    let Some(id) = snapshots.newest(&|id| is_confirmed(id, mark, reader, state))? else {
        if state.first_index == 1 && state.last_index >= mark.index {
            // The log is complete from its first entry on. Nothing is lost, but the start takes longer.
            log::warn!(
                target: LOG_TARGET,
                "snapshot {} is gone; the log is whole, and all of it is replayed",
                mark.id()
            );
            return Ok(None);
        }
        return Err(BootError::SnapshotMissing { needed: mark.id() });
    };
    if id != mark.id() {
        log::warn!(
            target: LOG_TARGET,
            "snapshot {} is missing or damaged; starting from {id}, which the log continues",
            mark.id()
        );
    }

    let mut source = snapshots.open(id)?;
    let (head, has_content) = SnapshotHead::read_any(&mut source.content)
        .map_err(|source| BootError::SnapshotHead { id, source })?;
    let conf = convert::conf_state_to_record(&head.mark.conf_state);
    let is_marked = id == mark.id();
    let differs_from_mark = is_marked && conf != convert::conf_state_to_record(&mark.conf_state);
    if head.id() != id || differs_from_mark {
        return Err(BootError::SnapshotDisagrees(id));
    }
    Ok(Some(FoundSnapshot { head, len: source.len, has_content }))
}

/// Whether the log, whose newest mark is `mark`, confirms the snapshot `id`.
fn is_confirmed(
    id: SnapshotId,
    mark: &SnapshotMark,
    reader: &dyn LogReader,
    state: &LogState,
) -> bool {
    if id == mark.id() {
        return true;
    }
    id.index < mark.index
        && id.index + 1 >= state.first_index
        && reader.term(id.index).is_ok_and(|term| term == id.term)
}

/// The newest snapshot that is stored, whether or not it can be read. No snapshot is set aside.
///
/// # Errors
/// As for [`SnapshotStore::newest`].
pub fn newest_stored(snapshots: &dyn SnapshotStore) -> Result<Option<SnapshotId>, SnapshotError> {
    let newest = Cell::new(None);
    let returned = snapshots.newest(&|id| {
        newest.set(newest.get().max(Some(id)));
        false
    })?;
    Ok(newest.get().or(returned))
}

/// Reads and checks every entry after the snapshot, since raft-rs will apply them without a check. It is the only pass
/// over the log at a start, so it also collects the conf changes, and calls `on_entry` with each entry.
pub(super) fn check_log(
    reader: &dyn LogReader,
    bounds: &Boundaries,
    on_entry: &mut dyn FnMut(Entry),
) -> Result<ConfChangeIndex, BootError> {
    let mut index = bounds.snapshot.index;
    let mut term = bounds.snapshot.term;
    let mut changes = ConfChangeIndex::none_through(index);

    while index < bounds.last {
        let chunk = reader.entries(index + 1, bounds.last + 1, CHUNK)?;
        if chunk.is_empty() {
            return Err(BootError::NotContiguous { found: 0, expected: index + 1 });
        }
        changes.append(&chunk);
        for entry in chunk {
            let expected = index + 1;
            let found = entry.index;
            if found != expected {
                return Err(BootError::NotContiguous { found, expected });
            }
            if entry.term < term || entry.term == 0 {
                return Err(BootError::TermGoesBack {
                    index: found,
                    term: entry.term,
                    previous: term,
                });
            }

            check_entry(&entry)?;
            index = found;
            term = entry.term;
            on_entry(entry);
        }
    }

    if bounds.term < term {
        return Err(BootError::TermBehindLog { term: bounds.term, last_term: term });
    }
    Ok(changes)
}

/// This check must not be stricter than the apply loop. Otherwise an entry that every member refused to apply would
/// prevent all of them from restarting. So a conf change only needs to be decodable for raft-rs, and its context is not
/// checked.
fn check_entry(entry: &Entry) -> Result<(), BootError> {
    let index = entry.index;
    convert::check_conf_change(entry).map_err(|source| BootError::Change { index, source })?;
    if entry.get_entry_type() == EntryType::EntryNormal {
        let payload = Payload::of(entry).map_err(|source| BootError::Entry { index, source })?;
        if let Payload::Levels(to) = payload
            && to.library > levels::LIBRARY
        {
            // A newer version wrote it (L4).
            return Err(BootError::Level { index, needed: to.library, reads: levels::LIBRARY });
        }
    }
    Ok(())
}
