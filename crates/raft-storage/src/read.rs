//! raft-rs's `Storage` trait.

use oarlock_wal as wal;
use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::{DiskStorage, entry};

/// The fewest bytes that raft-rs counts for an entry: a tag and its index.
const MIN_ENTRY_SIZE: u64 = 2;

impl Storage for DiskStorage {
    /// The hard state, and the configuration at the applied index.
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = self.state();
        let wal::HardState { term, vote, commit } = state.hard_state;
        let mut hard_state = HardState::default();
        hard_state.set_term(term);
        hard_state.set_vote(vote);
        hard_state.set_commit(commit.max(state.deferred_commit));
        Ok(RaftState::new(hard_state, state.conf.clone()))
    }

    /// Reads on the calling thread, mostly from the page cache. raft-rs panics if the disk fails here.
    /// A range that ends beyond the log is `Unavailable`, where `MemStorage` panics.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base() {
            return Err(StorageError::Compacted.into());
        }
        // raft-rs allows an asynchronous read only for a message to a follower, and sends a snapshot if that fails.
        if low == 1 && context.can_async() && self.joiners_need_snapshot() {
            return Err(StorageError::Compacted.into());
        }
        if high > self.log().last_index() + 1 {
            return Err(StorageError::Unavailable.into());
        }

        // The log counts only payloads, so it reads at least what raft-rs's own count lets through.
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let high = high.min(low.saturating_add(max_size / MIN_ENTRY_SIZE + 1));
        let stored = self.log().entries(low..high, max_size).map_err(translate)?;

        let entries: Option<Vec<_>> = stored.into_iter().map(entry::decode).collect();
        let mut entries =
            entries.ok_or_else(|| StorageError::Other("another program wrote an entry".into()))?;
        raft::util::limit_size(&mut entries, Some(max_size));
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.base() {
            return Err(StorageError::Compacted.into());
        }
        Ok(self.log().term(index).map_err(translate)?)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log().last_index())
    }

    /// The stored snapshot, if it is new enough and names the member `to`. Otherwise it is temporarily unavailable, and
    /// [`needs_snapshot`](Self::needs_snapshot) becomes true. The member 0 is no follower: any snapshot will do for it,
    /// and it asks for no new one.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        Ok(self
            .snapshot_for(request_index, to)
            .ok_or(StorageError::SnapshotTemporarilyUnavailable)?)
    }
}

impl DiskStorage {
    /// Whether members may have been added to an imported log whose entries do not name the first ones (R3).
    fn joiners_need_snapshot(&self) -> bool {
        let is_imported = self.log().snapshot().is_some(); // only an import leaves a mark at index 0
        let state = self.state();
        let has_changed = state.metadata.confs.keys().any(|index| *index > 0);
        is_imported && has_changed && !state.changes.contains(&1)
    }
}

fn translate(error: wal::Error) -> StorageError {
    match error {
        wal::Error::OutOfRange { index, first, .. } if index < first => StorageError::Compacted,
        wal::Error::OutOfRange { .. } => StorageError::Unavailable,
        other => StorageError::Other(other.into()),
    }
}
