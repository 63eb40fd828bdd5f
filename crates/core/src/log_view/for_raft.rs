//! raft-rs's `Storage` trait for [`LogView`].

use bytes::Bytes;
use oarlock_logstore::{LogError, SnapshotMark, convert};
use raft::eraftpb::{ConfState, Entry, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::fetch::Fetches;
use crate::util::chain::Chain;
use crate::{LogView, log};

const LOG_TARGET: &str = "oarlock_raftnode::storage::log_view::for_raft";

impl Storage for LogView {
    /// The hard state, and the configuration as of the snapshot; the conf changes after it are applied again.
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    /// The entries `[low, high)`: all of them without a limit, and otherwise as from [`read`](LogView::read).
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low >= high {
            return Ok(Vec::new());
        }

        // Only a `Core` sets `fetches`, and only raft-rs uses its view. raft-rs calls this for three reasons. It reads
        // entries for a follower, and can wait for those. It reads committed entries while it creates a Ready. In all
        // other cases it searches for unapplied conf changes (`Raft::hup`, `Raft::maybe_commit_by_vote`), and gets
        // placeholders that suit only this search, because a real answer would load all unapplied entries. raft-rs 0.7
        // searches without a limit, and its master branch in limited pages.
        match (max_size.into(), &self.fetches) {
            (_, Some(_)) if context.can_async() && low == 1 && self.keeps_own_data => {
                return Err(StorageError::Compacted.into()); // raft-rs then sends a snapshot
            }
            (max_bytes, Some(fetches)) if context.can_async() => {
                let max_bytes = max_bytes.unwrap_or(u64::MAX);
                return self.read_at_once(fetches, low, high, max_bytes, context);
            }
            (_, Some(_)) if self.is_building_ready => self.committed_to(low, high),
            (_, Some(_)) => self.changes_alone(low, high),
            (None, None) => self.read_all(low, high),
            (Some(max_bytes), None) => self.read(low, high, max_bytes),
        }
        .map_err(|error| self.translate(error))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.term_at(index).map_err(|error| self.translate(error))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let Some((mark, head)) = self.offer_for(to, request_index) else {
            self.wanted_snapshots.borrow_mut().insert(to, request_index);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };

        let mut snapshot = Snapshot::default();
        snapshot.set_data(convert::to_raft(head.clone()));
        let metadata = snapshot.mut_metadata();
        metadata.index = mark.index;
        metadata.term = mark.term;
        metadata.set_conf_state(mark.conf_state.clone());
        Ok(snapshot)
    }
}

impl LogView {
    /// The snapshot on offer, if it helps the follower `to`.
    pub(crate) fn offer_for(&self, to: u64, request_index: u64) -> Option<&(SnapshotMark, Bytes)> {
        // raft-rs ignores a snapshot whose configuration does not name the receiver, such as one from before it was
        // added.
        self.offer.as_ref().filter(|(mark, _)| {
            !self.is_offer_damaged
                && mark.index >= request_index
                && mark.index >= self.dummy.0
                && has_member(&mark.conf_state, to)
        })
    }

    /// As [`read`](Self::read), without its limits.
    fn read_all(&self, low: u64, high: u64) -> Result<Vec<Entry>, LogError> {
        let mut entries = self.read(low, high, u64::MAX)?;
        while let Some(next) = entries.last().map(|last| last.index + 1).filter(|next| *next < high)
        {
            let more = self.read(next, high, u64::MAX)?;
            if more.is_empty() {
                return Err(LogError::Unavailable { index: next, last: next - 1 });
            }
            entries.extend(more);
        }
        Ok(entries)
    }

    /// As [`read`](Self::read), but never waits for a disk: requests a read of entries that are not in memory.
    fn read_at_once(
        &self,
        fetches: &Fetches,
        low: u64,
        high: u64,
        max_bytes: u64,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        self.check_inside(low, high - 1).map_err(|error| self.translate(error))?;
        let from_log = self.only_in_log(low, high);
        let fetched = fetches.fetched(low);
        if !from_log.is_empty() && fetched.is_empty() {
            let end = from_log.end.min(low + Self::MAX_READ as u64);
            fetches.note(low..end, max_bytes, context);
            return Err(StorageError::LogTemporarilyUnavailable.into());
        }

        let below = fetched.iter().take_while(|entry| entry.index < high).cloned();
        Ok(self.join(below.collect(), low..high, max_bytes))
    }

    /// Sets whether raft-rs holds entries that it has not returned yet. Call it before raft-rs may campaign, or learn a
    /// commit index from a vote.
    pub(crate) const fn set_has_unstable(&mut self, has_unstable: bool) {
        self.has_unstable = has_unstable;
    }

    /// Sets whether raft-rs is creating a Ready. Call it before and after each call of `RawNode::ready`.
    pub(crate) const fn set_building_ready(&mut self, is_building_ready: bool) {
        self.is_building_ready = is_building_ready;
    }

    /// The answer for `[low, high)` when raft-rs searches for conf changes. raft-rs only checks the kinds of the
    /// entries, so the answer is constructed from the list of changes, without reading the log.
    ///
    /// If there are changes, the answer contains only them. Otherwise it consists of normal entries without data, whose
    /// number is limited. raft-rs's master branch then requests the next page. raft-rs 0.7 takes a short answer as the
    /// end (`RaftLog::slice`), and ignores its unstable entries beyond `high`. So if it has any, an invented conf
    /// change delays the election until they are returned.
    fn changes_alone(&self, low: u64, high: u64) -> Result<Vec<Entry>, LogError> {
        self.check_inside(low, high - 1)?;
        let indexes = self.changes.within(low, high);
        let changes: Vec<Entry> =
            indexes.map(|index| placeholder(index, EntryType::EntryConfChangeV2)).collect();
        if !changes.is_empty() {
            return Ok(changes);
        }

        let end = high.min(low + Self::MAX_READ as u64);
        if end < high && self.has_unstable {
            return Ok(vec![placeholder(low, EntryType::EntryConfChangeV2)]);
        }
        Ok((low..end).map(|index| placeholder(index, EntryType::EntryNormal)).collect())
    }

    /// The answer for `[low, high)` when raft-rs collects committed entries for a Ready: a replacement for the last
    /// one, without data. raft-rs uses only its index (`RawNode::gen_light_ready`), and takes a short answer as the
    /// end, as in [`changes_alone`](Self::changes_alone). If the entry's term is in memory, the replacement has it, for
    /// raft-rs's assertions.
    fn committed_to(&self, low: u64, high: u64) -> Result<Vec<Entry>, LogError> {
        let last = high - 1;
        self.check_inside(low, last)?;
        let term = self.tail.get(last).map_or(0, |entry| entry.term);
        Ok(vec![convert::entry(last, term, EntryType::EntryNormal, Bytes::new())])
    }

    /// Converts an error for raft-rs. An error on which raft-rs will panic is kept for `take_error`.
    fn translate(&self, error: LogError) -> raft::Error {
        let answer = match &error {
            LogError::Compacted { .. } => return StorageError::Compacted.into(),
            LogError::Unavailable { .. } => return StorageError::Unavailable.into(),
            other => StorageError::Other(other.to_string().into()),
        };

        let reason = Chain(&error);
        log::error!(
            target: LOG_TARGET, error:% = reason;
            "this member's log cannot be read, so its node ends: {reason}"
        );
        self.error.set(Some(error));
        answer.into()
    }
}

/// An entry without a term or data.
fn placeholder(index: u64, kind: EntryType) -> Entry {
    convert::entry(index, 0, kind, Bytes::new())
}

fn has_member(conf_state: &ConfState, id: u64) -> bool {
    [
        conf_state.get_voters(),
        conf_state.get_learners(),
        conf_state.get_voters_outgoing(),
        conf_state.get_learners_next(),
    ]
    .iter()
    .any(|ids| ids.contains(&id))
}
