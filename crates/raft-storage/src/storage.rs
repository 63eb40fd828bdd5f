//! The storage's handle, and the calls that write entries, hard state and configuration.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use oarlock_wal::snapshot::SnapshotStore;
use oarlock_wal::{self as wal, Batch, SnapshotMark, Wal};
use raft::Ready;
use raft::eraftpb::{ConfState, Entry, HardState, MessageType};

use crate::metadata::Metadata;
use crate::snapshots::{Origin, Request};
use crate::{Error, entry};

/// raft-rs's [`Storage`](raft::Storage) in a directory. Clones are handles to the same storage, as with `MemStorage`.
///
/// # Order of calls
///
/// 1. [`create`](Self::create) or [`import`](Self::import) it once, and [`open_existing`](Self::open_existing) at every
///    later start. On the first members of a new cluster, [`initialize`](crate::Opened::initialize) the result. Then
///    [`start`](crate::Opened::start) the node, whose `store()` is this storage. Build no second node on it: to
///    restart, drop both, and open the directory again.
/// 2. For each `Ready`, call [`persist`](Self::persist) before you send its persisted messages or apply its snapshot.
/// 3. After each conf change, call [`set_conf_state`](Self::set_conf_state) before you record the entry as applied.
/// 4. Now and then, and when it [`needs_snapshot`](Self::needs_snapshot), call
///    [`create_snapshot`](Self::create_snapshot). Then you can [`compact`](Self::compact) the log.
///
/// Dropping the last handle syncs the log and unlocks the directory.
#[derive(Clone, Debug)]
pub struct DiskStorage(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    log: Wal,
    snapshots: SnapshotStore,
    /// Held while the log is appended to, but not during a sync.
    state: Mutex<State>,
    /// Held throughout [`DiskStorage::create_snapshot`], and taken before `state`.
    creating: Mutex<()>,
}

/// Whether raft-rs has read its first state from the storage.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Phase {
    Opened,
    Started,
}

#[derive(Debug)]
pub(crate) struct State {
    /// As in the log.
    pub(crate) metadata: Metadata,
    /// The indexes of the conf changes in the log.
    pub(crate) changes: BTreeSet<u64>,
    /// As in the log, unless the start has raised the term or the commit index.
    pub(crate) hard_state: wal::HardState,
    /// The commit index of [`DiskStorage::set_hardstate`] that waits for the next write, or 0.
    pub(crate) deferred_commit: u64,
    /// The configuration at the applied index.
    pub(crate) conf: ConfState,
    pub(crate) request: Option<Request>,
}

impl State {
    pub(crate) fn new(
        metadata: Metadata,
        changes: BTreeSet<u64>,
        hard_state: wal::HardState,
    ) -> Self {
        let conf = ConfState::default();
        Self { metadata, changes, hard_state, deferred_commit: 0, conf, request: None }
    }

    /// The highest index that is known to be committed.
    pub(crate) fn committed(&self) -> u64 {
        let covered = self.metadata.snapshot.map_or(0, |id| id.index);
        let applied_change = self.metadata.confs.keys().next_back().copied().unwrap_or(0);
        self.hard_state.commit.max(covered).max(applied_change)
    }

    /// Whether an import has named the members only from a later index on. A cluster that is bootstrapped by conf
    /// changes has no members before them.
    pub(crate) fn precedes_known_members(&self, index: u64) -> bool {
        let is_before_bootstrap = index == 0 && self.changes.contains(&1);
        !is_before_bootstrap
            && self.metadata.confs.keys().next().is_some_and(|first| index < *first)
    }

    /// The configuration that was in force after the entry `index`, which must not be compacted (R3).
    pub(crate) fn conf_at(&self, index: u64) -> Result<ConfState, Error> {
        let stored = self.metadata.confs.range(..=index).next_back();
        let since = stored.map_or(0, |(at, _)| at + 1);
        match self.changes.range(since..).next().filter(|change| **change <= index) {
            Some(&index) => Err(Error::ConfStateMissing { index }),
            None if self.precedes_known_members(index) => Err(Error::MembersUnknown { index }),
            None => Ok(stored.map(|(_, conf)| conf.clone()).unwrap_or_default()),
        }
    }

    /// Follows a `batch` of entries that was appended, and that has replaced any from its first index on.
    fn track_changes(&mut self, batch: &[wal::Entry]) {
        let Some(first) = batch.first() else { return };
        while self.changes.last().is_some_and(|change| *change >= first.index) {
            self.changes.pop_last();
        }

        let changes = batch.iter().filter(|record| entry::is_conf_change(record.kind));
        self.changes.extend(changes.map(|record| record.index));
    }
}

impl DiskStorage {
    pub(crate) fn assemble(log: Wal, snapshots: SnapshotStore, state: State) -> Self {
        Self(Arc::new(Shared {
            log,
            snapshots,
            state: Mutex::new(state),
            creating: Mutex::new(()),
        }))
    }

    /// See [`Opened::initialize`](crate::Opened::initialize).
    pub(crate) fn initialize(&self, conf: ConfState) -> Result<(), Error> {
        let mut state = self.state();
        if !state.metadata.confs.is_empty()
            || self.log().last_index() > 0
            || state.hard_state.term > 0
        {
            return Ok(());
        }

        let hard_state = wal::HardState::new(1, 0, 1);
        let metadata =
            Metadata { empty_at: 1, confs: [(1, conf)].into(), ..state.metadata.clone() };
        let batch = Batch::install(SnapshotMark::new(1, 1, "")).with_hard_state(hard_state);
        self.write_metadata(&mut state, metadata, batch)?;
        self.sync(state)
    }

    /// Stores the snapshot, the entries and the hard state of `ready`, in that order, and syncs them if raft-rs needs
    /// that. The entries may have any size in all, but each must fit a segment of the log.
    ///
    /// # Errors
    /// [`Error::EntriesTaken`] after `Ready::take_entries`. Otherwise as [`apply_snapshot`](Self::apply_snapshot) and
    /// [`save`](Self::save).
    pub fn persist(&self, ready: &Ready) -> Result<(), Error> {
        let has_snapshot = !ready.snapshot().is_empty();
        let stored = self.state().hard_state;
        if !has_snapshot && ready.entries().is_empty() && self.implies_entries(ready, stored) {
            return Err(Error::EntriesTaken);
        }

        if has_snapshot {
            self.install(ready.snapshot(), ready.hs(), Origin::Ready)?;
        }
        self.save(ready.entries(), ready.hs())
    }

    /// Whether `ready` must have had entries. Without them, only a new term or vote needs a sync, and only stored
    /// entries are acknowledged.
    fn implies_entries(&self, ready: &Ready, stored: wal::HardState) -> bool {
        let (term, vote) = match ready.hs() {
            Some(given) => (given.term, given.vote),
            None => (stored.term, stored.vote),
        };
        if ready.must_sync() && term == stored.term && vote == stored.vote {
            return true;
        }

        ready.persisted_messages().iter().any(|message| {
            let accepts =
                message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
            accepts && message.term == term && message.index > self.log().last_index()
        })
    }

    /// Appends entries, which replace those from their first index on, and then stores the hard state. Both are durable
    /// when this returns, unless only the commit index has changed, which raft-rs learns again after a crash.
    ///
    /// Entries that fit a segment together are written atomically with the hard state. Of larger ones, a crash may keep
    /// only the first. Give it all entries of a `Ready`, after its snapshot.
    ///
    /// Repeating an earlier call loses nothing: entries that the log already has remove no later ones, and the term,
    /// the vote and the commit index do not go back.
    ///
    /// # Errors
    /// [`Error::Committed`] if an entry differs from one that is known to be committed, and [`Error::Occupied`] if
    /// from one of the same term. [`Error::Stale`] if new entries come with a hard state of an earlier term.
    /// [`Error::BeyondLog`] if the commit index lies beyond the entries. [`Error::Log`] for entries that leave a gap,
    /// replace compacted ones or exceed a segment, and if the disk is full or fails.
    pub fn save(&self, entries: &[Entry], hard_state: Option<&HardState>) -> Result<(), Error> {
        let records: Vec<_> = entries.iter().map(entry::encode).collect();
        let mut state = self.state();
        let before = state.hard_state;

        // If this call fails, a later one must not commit the entries that it was to replace (R1).
        let deferred_commit = std::mem::take(&mut state.deferred_commit);
        let has_new_term = hard_state.is_some_and(|given| given.term > before.term);
        let mut rest = self.without_repeated(&records, state.committed(), has_new_term)?;
        if let Some(given) = hard_state.filter(|given| given.term < before.term && !rest.is_empty())
        {
            return Err(Error::Stale { term: given.term, stored: before.term });
        }

        let last = rest.last().map_or_else(|| self.log().last_index(), |last| last.index);
        let wanted = hard_state_to_write(before, hard_state, deferred_commit, last)?;

        loop {
            let (batch, later) = rest.split_at(self.log().next_batch_len(rest));
            // Each batch has the hard state, as far as its entries justify the commit index (R1).
            let last = batch.last().map_or(u64::MAX, |last| last.index);
            let hard_state =
                wanted.map(|wanted| wal::HardState { commit: wanted.commit.min(last), ..wanted });
            let _ = self.log().append_replacing(&Batch { hard_state, ..Batch::of(batch) })?;

            state.hard_state = hard_state.unwrap_or(state.hard_state);
            state.track_changes(batch);
            if later.is_empty() {
                break;
            }
            rest = later;
        }

        let has_voted =
            before.term != state.hard_state.term || before.vote != state.hard_state.vote;
        if has_voted || !records.is_empty() { self.sync(state) } else { Ok(()) }
    }

    /// The part of `records` that must be written. Writing the others again would remove the entries after them (R5).
    fn without_repeated<'a>(
        &self,
        records: &'a [wal::Entry],
        committed: u64,
        has_new_term: bool,
    ) -> Result<&'a [wal::Entry], Error> {
        let last = self.log().last_index();
        let Some(first) = records.first() else { return Ok(records) };
        if first.index > last || first.index <= self.base() {
            return Ok(records);
        }

        for (at, record) in records.iter().enumerate() {
            let index = record.index;
            let next = first.index + at as u64;
            if index != next {
                return Err(wal::Error::Gap { index, lowest: next, next }.into());
            }

            let has_same_term = index <= last && self.log().term(index)? == record.term;
            if has_same_term && self.log().entry(index)? == *record {
                continue;
            }
            if index <= committed {
                return Err(Error::Committed { index });
            }
            if has_same_term {
                return Err(Error::Occupied { index });
            }
            return Ok(&records[at..]);
        }

        // The log has all these records. With a new term, that may be because one leader replaced entries and the next
        // leader restored some of them, within one `Ready`. Writing the last record again removes the entries after it.
        let end = &records[records.len() - 1..];
        Ok(if has_new_term && end[0].index > committed { end } else { &[] })
    }

    /// `MemStorageCore::append`, durably: [`save`](Self::save) without a hard state.
    ///
    /// If the log has all these entries already, it keeps the later ones. After two changes of the log within one
    /// `Ready`, raft-rs may expect them to go, so prefer [`persist`](Self::persist).
    ///
    /// # Errors
    /// As [`save`](Self::save).
    pub fn append(&self, entries: &[Entry]) -> Result<(), Error> {
        self.save(entries, None)
    }

    /// `MemStorageCore::set_hardstate`: the term and the vote are durable when this returns. It may come before or
    /// after the snapshot and the entries of the same `Ready`. So a commit index whose entry is missing, or may still
    /// be replaced, is written only with the next append. If none follows, raft-rs learns it again after the restart.
    ///
    /// # Errors
    /// [`Error::Log`].
    pub fn set_hardstate(&self, hard_state: &HardState) -> Result<(), Error> {
        let stored = self.state().hard_state;
        let commit = hard_state.commit;
        let last = self.log().last_index();
        if commit <= stored.commit {
            return self.save(&[], Some(hard_state));
        }

        // No leader of this term replaces a log that ends in this term, and entries beyond the stored term are those of
        // this `Ready`. Any other log may still yield to it (R1).
        let log_stays = commit <= last
            && self
                .log()
                .term(last)
                .is_ok_and(|term| term == hard_state.term || term > stored.term);
        if log_stays {
            return self.save(&[], Some(hard_state));
        }

        self.save(&[], Some(&HardState { commit: stored.commit, ..hard_state.clone() }))?;
        self.state().deferred_commit = commit;
        Ok(())
    }

    /// Stores the commit index of a `LightReady`, without a sync. The call is optional: with it, a restarted member
    /// applies these entries without waiting for a leader.
    ///
    /// # Errors
    /// [`Error::BeyondLog`], [`Error::Log`].
    pub fn set_commit(&self, index: u64) -> Result<(), Error> {
        let mut state = self.state();
        self.check_within(index)?;
        let hard_state =
            wal::HardState { commit: index.max(state.hard_state.commit), ..state.hard_state };
        let _ = self.log().append(&Batch::hard_state(hard_state))?;
        state.hard_state = hard_state;
        Ok(())
    }

    /// Stores the result of `RawNode::apply_conf_change` for the entry `index`, durably. Call it for every conf change,
    /// before you record the entry as applied. If you refuse the change, store the configuration that stays.
    ///
    /// # Errors
    /// [`Error::NoConfChange`], [`Error::NoInitialConfState`], [`Error::Log`].
    pub fn set_conf_state(&self, index: u64, conf: &ConfState) -> Result<(), Error> {
        self.store_conf_state(index, conf, Phase::Started)
    }

    pub(crate) fn store_conf_state(
        &self,
        index: u64,
        conf: &ConfState,
        phase: Phase,
    ) -> Result<(), Error> {
        let mut state = self.state();
        let confs = &state.metadata.confs;
        // Without a stored configuration, no conf change was compacted, so the first members hold at the beginning.
        let index = if confs.is_empty() { index.max(self.base()) } else { index };
        // A node that has started would not learn of them, and would apply conf changes to other members (R3).
        let is_first = phase == Phase::Opened
            && index == self.base()
            && (state.changes.is_empty() || confs.is_empty());

        if !is_first && !state.changes.contains(&index) {
            // A loop may name its first members at every start, or apply entries that a snapshot has replaced since.
            let is_repeated = index < self.base() || confs.get(&index) == Some(conf);
            return if is_repeated { Ok(()) } else { Err(Error::NoConfChange { index }) };
        }
        // A cluster that is bootstrapped by conf changes has the first of them at index 1.
        if !is_first && confs.is_empty() && !state.changes.contains(&1) {
            return Err(Error::NoInitialConfState { index });
        }

        if confs.get(&index) != Some(conf) {
            // A copy of the metadata would cost allocations for each configuration since the last compaction.
            let bytes = state.metadata.encode_with(index, conf);
            let _ = self.log().append(&Batch::default().with_metadata(bytes))?;
            state.metadata.confs.insert(index, conf.clone());
        }
        state.conf = conf.clone();
        self.sync(state)
    }

    pub(crate) fn log(&self) -> &Wal {
        &self.0.log
    }

    /// The largest entry in bytes, data and context together. Refuse larger proposals, because no member stores them.
    /// It holds on every member with the same segment size, however many configurations its log has.
    #[must_use]
    pub fn max_entry_size(&self) -> u64 {
        let _state = self.state(); // keeps the metadata from changing
        let room = self.log().batch_limit() + self.log().metadata().len() as u64;
        // Each segment begins with the metadata, which may take a quarter of it, up to 1 MiB.
        (room / 2).max(room.saturating_sub((1 << 20) + 1024)) & !4095
    }

    /// What the log has done since it was opened.
    #[must_use]
    pub fn stats(&self) -> wal::Stats {
        self.log().stats()
    }

    /// Syncs the log and unlocks the directory. Other handles can only read afterwards.
    ///
    /// # Errors
    /// [`Error::Log`]. The directory is unlocked all the same.
    pub fn close(self) -> Result<(), Error> {
        Ok(self.log().clone().close()?)
    }

    pub(crate) fn creating(&self) -> &Mutex<()> {
        &self.0.creating
    }

    pub(crate) fn files(&self) -> &SnapshotStore {
        &self.0.snapshots
    }

    /// The state is changed only after the log has taken the write, so it is valid also after a panic.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The index before the first entry. The log's snapshot mark holds it.
    pub(crate) fn base(&self) -> u64 {
        self.log().snapshot().map_or(0, |mark| mark.index)
    }

    pub(crate) fn check_within(&self, index: u64) -> Result<(), Error> {
        let last = self.log().last_index();
        if index > last { Err(Error::BeyondLog { index, last }) } else { Ok(()) }
    }

    /// Appends `batch` together with `metadata`, without a sync.
    pub(crate) fn write_metadata(
        &self,
        state: &mut State,
        metadata: Metadata,
        batch: Batch<'_>,
    ) -> Result<(), Error> {
        let batch = batch.with_metadata(metadata.encode());
        let _ = self.log().append_replacing(&batch)?; // `check_install` has allowed an installed mark
        state.metadata = metadata;
        state.hard_state = batch.hard_state.unwrap_or(state.hard_state);
        Ok(())
    }

    /// Gives the lock back, and makes all writes durable.
    pub(crate) fn sync(&self, state: MutexGuard<'_, State>) -> Result<(), Error> {
        drop(state);
        Ok(self.log().sync()?)
    }
}

/// The hard state that goes with entries up to `last`, if any. Without a `given` one, a deferred commit index that
/// these entries reach is written.
fn hard_state_to_write(
    stored: wal::HardState,
    given: Option<&HardState>,
    deferred_commit: u64,
    last: u64,
) -> Result<Option<wal::HardState>, Error> {
    let Some(given) = given else {
        let is_due = stored.commit < deferred_commit && deferred_commit <= last;
        return Ok(is_due.then_some(wal::HardState { commit: deferred_commit, ..stored }));
    };
    if given.commit > last {
        return Err(Error::BeyondLog { index: given.commit, last });
    }
    if given.term < stored.term {
        log::warn!(
            "ignored a hard state of term {}: the stored term is {}",
            given.term,
            stored.term
        );
        return Ok(None);
    }

    let precedes_vote = given.term == stored.term && given.vote == 0;
    let vote = if precedes_vote { stored.vote } else { given.vote };
    Ok(Some(wal::HardState::new(given.term, vote, given.commit.max(stored.commit))))
}
