//! Snapshots and compaction. A snapshot's file is durable before the log names it, and is removed only afterwards.

use std::io::{Read, Write};
use std::sync::{PoisonError, TryLockError};

use oarlock_wal::snapshot::SnapshotWriter;
use oarlock_wal::{self as wal, Batch, EntryId, SnapshotMark};
use raft::eraftpb::{ConfState, HardState, Snapshot};

use crate::metadata::Metadata;
use crate::storage::State;
use crate::{DiskStorage, Error, entry};

/// The log names the remedy at this many unanswered requests of raft-rs, which repeats one with each heartbeat.
const WARN_AT: u64 = 3;
/// And again after this many more.
const WARN_EVERY: u64 = 1000;

/// raft-rs's request for a snapshot that does not exist yet.
#[derive(Debug, Default)]
pub(crate) struct Request {
    /// The lowest index that a follower asked for; 0 if any will do.
    index: u64,
    /// How often raft-rs has asked since the owner last looked.
    unnoticed: u64,
}

/// Where a snapshot that replaces the log comes from.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Origin {
    /// raft-rs has already replaced its own log with it.
    Ready,
    /// It may be any snapshot that the program has.
    Caller,
}

pub(crate) fn write_file(mut file: SnapshotWriter, data: &[u8]) -> Result<(), Error> {
    file.write_all(data).map_err(Error::Io)?;
    file.commit()?;
    Ok(())
}

/// The term and vote to store with a snapshot of `snapshot_term`, given those of the hard state that came with it.
fn term_and_vote(
    stored: wal::HardState,
    given: Option<&HardState>,
    snapshot_term: u64,
) -> (u64, u64) {
    let (term, vote) = match given {
        Some(given) if given.term > stored.term => (given.term, given.vote),
        Some(given) if given.term == stored.term && given.vote != 0 => (given.term, given.vote),
        _ => (stored.term, stored.vote),
    };
    if snapshot_term > term { (snapshot_term, 0) } else { (term, vote) }
}

/// Whether `conf` names the member `id` as a voter, a learner or an outgoing voter.
fn names(conf: &ConfState, id: u64) -> bool {
    [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&id))
}

impl DiskStorage {
    /// Whether a follower waits for a snapshot, and one at the index `applied` would help. Ask after each `Ready` or
    /// tick, and then call [`create_snapshot`](Self::create_snapshot). If nobody asks, a warning is logged. It is
    /// false while another thread is in that call.
    #[must_use]
    pub fn needs_snapshot(&self, applied: u64) -> bool {
        let is_creating = matches!(self.creating().try_lock(), Err(TryLockError::WouldBlock));
        let mut state = self.state();
        let Some(request) = &mut state.request else { return false };
        request.unnoticed = 0;
        request.index <= applied && !is_creating
    }

    /// The newest snapshot, with its data, if one is stored. Asking does not make
    /// [`needs_snapshot`](Self::needs_snapshot) true.
    ///
    /// # Errors
    /// [`Error::Snapshot`] and [`Error::Io`] if its file is damaged.
    pub fn stored_snapshot(&self) -> Result<Option<Snapshot>, Error> {
        let state = self.state(); // keeps a newer snapshot from removing the file
        let Some(id) = state.metadata.snapshot else { return Ok(None) };
        self.read_snapshot(id, state.conf_at(id.index)?).map(Some)
    }

    /// Stores `data`, your state machine after the entry `index`, durably. It replaces the previous snapshot, goes to
    /// followers that need one, and is returned at a start once the log is compacted. Another thread may
    /// make this call while the ready loop goes on. If a snapshot of the leader overtakes it, ignore the error
    /// `SnapshotOutOfDate`.
    ///
    /// # Errors
    /// [`Error::SnapshotOutOfDate`], [`Error::BeyondLog`], [`Error::ConfStateMissing`]; [`Error::Snapshot`],
    /// [`Error::Io`] and [`Error::Log`] if the disk is full or fails.
    pub fn create_snapshot(&self, index: u64, data: &[u8]) -> Result<(), Error> {
        let _creating = self.creating().lock().unwrap_or_else(PoisonError::into_inner);
        let id = self.check_creation(&self.state(), index)?;
        write_file(self.create_file(id)?, data)?;

        let mut state = self.state();
        self.check_creation(&state, index)?; // a snapshot of the leader may have come meanwhile
        let metadata = state.metadata.with_snapshot(id);
        self.write_metadata(&mut state, metadata, Batch::default())?;
        state.request = None;

        self.sync(state)?;
        self.files().purge(index)?;
        Ok(())
    }

    /// Checks that a snapshot at `index` may be created, and returns its last entry.
    fn check_creation(&self, state: &State, index: u64) -> Result<EntryId, Error> {
        let lowest = state.metadata.snapshot.map_or(self.base(), |id| id.index).max(1);
        if index < lowest {
            return Err(Error::SnapshotOutOfDate { index, lowest });
        }
        self.check_within(index)?;
        state.conf_at(index)?;
        Ok(EntryId::new(index, self.log().term(index)?))
    }

    /// `MemStorageCore::apply_snapshot`, durably: the snapshot replaces the whole log and the configuration.
    ///
    /// # Errors
    /// [`Error::SnapshotOutOfDate`] if it would remove committed entries, or if the log already continues from it.
    /// [`Error::Snapshot`], [`Error::Io`] and [`Error::Log`] if the disk is full or fails.
    pub fn apply_snapshot(&self, snapshot: &Snapshot) -> Result<(), Error> {
        self.install(snapshot, None, Origin::Caller)
    }

    /// Refuses a snapshot that would take the place of newer or other committed state (R5).
    fn check_install(
        &self,
        state: &State,
        snapshot: &Snapshot,
        origin: Origin,
    ) -> Result<(), Error> {
        let index = snapshot.get_metadata().index;
        let term = snapshot.get_metadata().term;
        let base = self.base();
        let last = self.log().last_index();
        let committed = state.committed().max(base);
        let is_in_log = self.log().term(index).is_ok_and(|held| held == term);
        let is_stored = state.metadata.snapshot == Some(EntryId::new(index, term));

        // A loop that was written for `MemStorage` may apply a snapshot at every start: its newest, or one without
        // data that names the first members. The entries after it may be committed without the storage knowing.
        let lowest = if !is_in_log {
            committed + 1
        } else if origin == Origin::Ready && index > base {
            committed
        } else if is_stored
            && snapshot.data.is_empty()
            && !self.files().open_file(index, term)?.is_empty()
        {
            last + 1
        } else {
            last.max(1)
        };
        if index < lowest { Err(Error::SnapshotOutOfDate { index, lowest }) } else { Ok(()) }
    }

    /// Installs `snapshot` together with the term and the vote of `hard_state`.
    pub(crate) fn install(
        &self,
        snapshot: &Snapshot,
        hard_state: Option<&HardState>,
        origin: Origin,
    ) -> Result<(), Error> {
        let head = snapshot.get_metadata();
        let id = EntryId::new(head.index, head.term);
        let conf = head.get_conf_state();

        // If this call fails, a later one must not commit the entries that it was to replace (R1).
        let deferred_commit = std::mem::take(&mut self.state().deferred_commit);
        self.check_install(&self.state(), snapshot, origin)?;

        let mut file = self.create_file(id)?;
        file.hurry(); // the ready loop waits
        write_file(file, &snapshot.data)?;

        let mut state = self.state();
        let (term, vote) = term_and_vote(state.hard_state, hard_state, id.term);
        let confs = [(id.index, conf.clone())].into();
        let metadata = Metadata { confs, ..state.metadata.with_snapshot(id) };
        let batch = Batch::install(SnapshotMark::new(id.index, id.term, ""));
        let batch = batch.with_hard_state(wal::HardState::new(term, vote, id.index));
        self.write_metadata(&mut state, metadata, batch)?;

        state.changes.clear();
        state.conf = conf.clone();
        state.request = None;
        state.deferred_commit = deferred_commit;
        self.sync(state)?;
        self.free(id.index)
    }

    /// `MemStorageCore::compact`, durably: removes the entries before `index`, which the snapshot must cover. The log
    /// frees whole segments, so their space may come back later.
    ///
    /// # Errors
    /// [`Error::NotCovered`], [`Error::Log`].
    pub fn compact(&self, index: u64) -> Result<(), Error> {
        let covered = self.state().metadata.snapshot.map_or(self.base(), |id| id.index);
        if index.saturating_sub(1) > covered {
            return Err(Error::NotCovered { index });
        }
        self.compact_applied(index.saturating_sub(1))
    }

    /// Removes the entries up to and including `applied`, for a state machine that has them durably in its own
    /// database. It needs no snapshot. From then on, a start refuses a lower applied index, unless a
    /// snapshot covers these entries.
    ///
    /// The entries stay for now if the members are known only at a later index, as they may be after an import.
    ///
    /// # Errors
    /// [`Error::BeyondLog`], [`Error::ConfStateMissing`], [`Error::Log`].
    pub fn compact_applied(&self, applied: u64) -> Result<(), Error> {
        let mut state = self.state();
        if applied <= self.base() {
            return Ok(());
        }
        self.check_within(applied)?;

        let mut metadata = state.metadata.clone();
        metadata.snapshot = metadata.snapshot.filter(|id| id.index >= applied);
        metadata.confs = metadata.confs.split_off(&applied);
        let conf = match state.conf_at(applied) {
            Err(_) if !metadata.confs.is_empty() => return Ok(()),
            conf => conf?,
        };
        // A member that does not know the first members yet must still be seen as such (R3).
        if state.metadata.confs.range(..=applied).next().is_some() {
            metadata.confs.insert(applied, conf);
        }

        let mark = SnapshotMark::new(applied, self.log().term(applied)?, "");
        self.write_metadata(&mut state, metadata, Batch::compact(mark))?;
        state.changes = state.changes.split_off(&(applied + 1));
        self.sync(state)?;
        self.free(applied)
    }

    /// Removes the files that are not needed once the log durably begins after `base`.
    fn free(&self, base: u64) -> Result<(), Error> {
        self.log().release(base + 1)?;
        self.files().purge(base)?;
        Ok(())
    }

    /// The stored snapshot, if it helps the follower `to`. Otherwise the request is recorded (R4).
    pub(crate) fn snapshot_for(&self, request_index: u64, to: u64) -> Option<Snapshot> {
        let state = self.state();
        let id = state.metadata.snapshot.filter(|id| id.index >= request_index);
        let stored = id.and_then(|id| Some((id, state.conf_at(id.index).ok()?)));
        drop(state);

        // raft-rs ignores a snapshot that does not name its receiver, such as one from before that was added.
        if let Some((id, conf)) = stored.filter(|(_, conf)| to == 0 || names(conf, to)) {
            match self.read_snapshot(id, conf) {
                Ok(snapshot) => return Some(snapshot),
                Err(error) => log::error!(
                    "cannot send the snapshot at {id}, so a new one is needed: {error:?}"
                ),
            }
        }

        if to == 0 {
            return None; // only the program itself has looked
        }

        let mut state = self.state();
        let request = state.request.get_or_insert_default();
        request.index = request_index;
        request.unnoticed += 1;
        if request.unnoticed % WARN_EVERY == WARN_AT {
            log::warn!(
                "member {to} cannot catch up without a snapshot, and there is none for it: call \
                 DiskStorage::create_snapshot with your applied index and state whenever needs_snapshot is true"
            );
        }
        None
    }

    fn create_file(&self, id: EntryId) -> Result<SnapshotWriter, Error> {
        // An empty batch writes nothing, but fails if the log is closed. The directory may then have another owner.
        let _ = self.log().append(&Batch::default())?;
        Ok(self.files().create(id.index, id.term)?)
    }

    pub(crate) fn read_snapshot(&self, id: EntryId, conf: ConfState) -> Result<Snapshot, Error> {
        let mut data = Vec::new();
        self.files().open_file(id.index, id.term)?.read_to_end(&mut data).map_err(Error::Io)?;

        let mut snapshot = Snapshot { data: entry::convert(data), ..Snapshot::default() };
        let head = snapshot.mut_metadata();
        head.index = id.index;
        head.term = id.term;
        head.set_conf_state(conf);
        Ok(snapshot)
    }
}
