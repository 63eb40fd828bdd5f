//! Builds raft-rs's node, with a state that it accepts, from whatever a crash has left.

use std::convert::identity;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use raft::eraftpb::{ConfState, Snapshot};
use raft::{Config, RawNode, Storage};
use slog::Logger;

use crate::storage::Phase;
use crate::{DiskStorage, Error};

/// A storage that is open, and has no node yet. [`start`](Self::start) builds that.
///
/// The members with which raft-rs starts depend on your applied index. So this is no `Storage`, and the storage comes
/// only together with its node:
///
/// ```compile_fail,E0277
/// # let (config, logger) = (raft::Config::new(1), slog::Logger::root(slog::Discard, slog::o!()));
/// let opened = oarlock_raft_storage::DiskStorage::open_existing("data", 1).unwrap();
/// let node = raft::RawNode::new(&config, opened, &logger);
/// ```
#[derive(Debug)]
pub struct Opened {
    storage: DiskStorage,
    start: Start,
    /// Whether the program has the stored snapshot, and so may have restored it.
    is_snapshot_read: AtomicBool,
}

/// Which start of a member this is.
#[derive(Debug)]
pub(crate) enum Start {
    First { dir: PathBuf },
    Later,
}

impl Opened {
    pub(crate) fn new(storage: DiskStorage, start: Start) -> Self {
        Self { storage, start, is_snapshot_read: AtomicBool::new(false) }
    }

    /// Names the first voters and learners of a new cluster, durably. Every one of them makes the same call. A member
    /// that is added later does not, and gets a snapshot from the leader. It does nothing if the storage is not empty,
    /// so call it at every start.
    ///
    /// The log then begins after index 1, in term 1. That makes raft-rs send a snapshot to a later member, which could
    /// not learn the first members from the entries.
    ///
    /// # Errors
    /// [`Error::Config`] if raft-rs cannot start with these members, and [`Error::Log`].
    pub fn initialize(&self, members: impl Into<ConfState>) -> Result<(), Error> {
        let members = members.into();
        check_members(&members)?;
        self.storage.initialize(members)
    }

    /// As [`DiskStorage::set_conf_state`]. While the log has no conf change, `index` may also be the one before its
    /// first entry. On an empty storage, index 0 has the effect of `MemStorage::initialize_with_conf_state`; prefer
    /// [`initialize`](Self::initialize).
    ///
    /// # Errors
    /// As [`DiskStorage::set_conf_state`].
    pub fn set_conf_state(&self, index: u64, conf: &ConfState) -> Result<(), Error> {
        check_members(conf)?;
        self.storage.store_conf_state(index, conf, Phase::Opened)
    }

    /// As [`DiskStorage::stored_snapshot`]. You may restore your state from the result, because the node then does not
    /// start before it: if `config.applied` is lower, [`start`](Self::start) returns this snapshot too.
    ///
    /// # Errors
    /// As [`DiskStorage::stored_snapshot`].
    pub fn stored_snapshot(&self) -> Result<Option<Snapshot>, Error> {
        let snapshot = self.storage.stored_snapshot()?;
        self.is_snapshot_read.store(true, Relaxed);
        Ok(snapshot)
    }

    /// Builds the node, in place of `RawNode::new`. Its `store()` is the storage.
    ///
    /// Set `config.applied` to the last index that your state machine has on disk, or to 0 if it lives in memory. If
    /// it is 0, or the log does not reach back that far, the result has any stored snapshot. You must then restore the
    /// state machine from it, because the node starts at its index.
    ///
    /// # Errors
    /// [`Error::ConfStateMissing`] if a conf change up to the applied index has no stored result.
    /// [`Error::MembersUnknown`], [`Error::BeyondLog`] and [`Error::Compacted`] if the log does not fit that index.
    /// [`Error::NotNew`] if it is not 0 after `create`. [`Error::OtherMember`] and [`Error::Config`] for a wrong
    /// `config`. [`Error::Snapshot`] and [`Error::Io`] if the snapshot is damaged.
    pub fn start(
        self,
        config: &Config,
        logger: &Logger,
    ) -> Result<(RawNode<DiskStorage>, Option<Snapshot>), Error> {
        self.start_with(config, logger, identity)
    }

    /// As [`start`](Self::start), for a `Storage` of your own around this one, which `wrap` builds. Its
    /// `initial_state` must return that of the storage inside.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_with<S: Storage>(
        self,
        config: &Config,
        logger: &Logger,
        wrap: impl FnOnce(DiskStorage) -> S,
    ) -> Result<(RawNode<S>, Option<Snapshot>), Error> {
        self.check(config)?;
        let (applied, snapshot) = self.resume_at(config.applied)?;

        let config = Config { applied, ..config.clone() };
        let node = RawNode::new(&config, wrap(self.storage), logger).map_err(Error::Config)?;
        Ok((node, snapshot))
    }

    fn check(&self, config: &Config) -> Result<(), Error> {
        config.validate().map_err(Error::Config)?; // `RawNode::new` would panic on the id 0

        let owner = self.storage.state().metadata.member;
        if config.id != owner {
            return Err(Error::OtherMember { owner, given: config.id });
        }

        match &self.start {
            Start::First { dir } if config.applied > 0 => {
                Err(Error::NotNew { dir: dir.clone(), applied: config.applied })
            }
            _ => Ok(()),
        }
    }

    /// Sets the state that raft-rs starts with. Returns its applied index, and the snapshot that leads there if that
    /// lies beyond `applied`.
    fn resume_at(&self, applied: u64) -> Result<(u64, Option<Snapshot>), Error> {
        let storage = &self.storage;
        let mut state = storage.state();
        let base = storage.base();
        let last = storage.log().last_index();
        let index = state.metadata.empty_at.max(applied);
        let mut snapshot = None;

        // An imported log may begin before the first index whose members are known. And a state that the program has
        // restored from the snapshot would get its commands twice (R2).
        let later = state.metadata.snapshot.filter(|id| id.index > index);
        let prefers_snapshot =
            state.precedes_known_members(index) || self.is_snapshot_read.load(Relaxed);
        if index < base || (later.is_some() && prefers_snapshot) {
            let id =
                state.metadata.snapshot.ok_or(Error::Compacted { applied, first: base + 1 })?;
            snapshot = Some(storage.read_snapshot(id, state.conf_at(id.index)?)?);
        } else if let Some(id) = later.filter(|_| applied == 0) {
            // A state in memory may still be restored from it after the start, unless it is damaged.
            snapshot = storage.read_snapshot(id, state.conf_at(id.index)?).ok();
        }
        let index = snapshot.as_ref().map_or(index, |snapshot| snapshot.get_metadata().index);

        storage.check_within(index)?;
        state.conf = state.conf_at(index)?;
        check_members(&state.conf)?;

        // The stored commit index may be older than what was applied. If it stayed below a conf change that was in
        // force, raft-rs would campaign with the members before that change (R2). A leader proposes a conf change only
        // after it has applied the previous one, so all but the last in the log are committed.
        let applied_change = state.metadata.confs.keys().next_back();
        let earlier_change = state.changes.iter().nth_back(1);
        let covered = state.metadata.snapshot.map_or(0, |id| id.index);
        let proven = applied_change.max(earlier_change).map_or(0, |index| *index).max(covered);
        state.hard_state.commit = state.hard_state.commit.max(index).max(proven);
        storage.check_within(state.hard_state.commit)?; // raft-rs would panic

        // A crash may have come between the entries of a new term and its hard state. No vote of that term was sent.
        let term = storage.log().term(last)?;
        if term > state.hard_state.term {
            state.hard_state.term = term;
            state.hard_state.vote = 0;
        }

        Ok((index, snapshot))
    }
}

/// Refuses members that raft-rs would not restore as they are, since it then panics.
fn check_members(conf: &ConfState) -> Result<(), Error> {
    let votes = |id| conf.voters.contains(id) || conf.voters_outgoing.contains(id);
    let leaves = |id| conf.voters_outgoing.contains(id) && !conf.voters.contains(id);
    let is_valid = !votes(&0)
        && conf.learners.iter().all(|id| *id != 0 && !votes(id))
        && conf.learners_next.iter().all(leaves)
        && (!conf.auto_leave || !conf.voters_outgoing.is_empty());
    if is_valid {
        return Ok(());
    }

    let reason = format!("each member needs one role, and an id other than 0: {conf:?}");
    Err(Error::Config(raft::Error::ConfChangeError(reason)))
}
