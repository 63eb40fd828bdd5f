//! Opens the storage, and derives a state that raft-rs accepts from whatever a crash has left.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use oarlock_wal::{self as wal, Maintainer, Vfs, snapshot};
use raft::Config;
use raft::eraftpb::Snapshot;

use crate::metadata::{IMPORTING, Metadata};
use crate::storage::State;
use crate::{DiskStorage, Error, entry};

/// How to open a [`DiskStorage`], if the defaults do not fit.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// use oarlock_raft_storage::{Options, wal};
///
/// let options = Options::new().log(wal::Options::new().segment_size(8 << 20).mmap(false));
/// let (storage, snapshot) = options.create(&dir, &mut raft::Config::new(1))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    log: wal::Options,
    pub(crate) snapshots: snapshot::Options,
    pub(crate) has_maintainer: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Options {
    /// The defaults of `oarlock-wal`, with a thread that maintains the log.
    #[must_use]
    pub fn new() -> Self {
        Self { log: wal::Options::new(), snapshots: snapshot::Options::new(), has_maintainer: true }
    }

    /// The options of the log, such as the size of its segments, which limits that of an entry.
    #[must_use]
    pub fn log(mut self, options: wal::Options) -> Self {
        self.log = options;
        self
    }

    /// Puts the log and the snapshots on a simulated disk, and starts no thread, so that a test repeats exactly. Call
    /// it after [`log`](Self::log).
    #[must_use]
    pub fn simulated(self, disk: Arc<dyn Vfs>) -> Self {
        Self {
            log: self.log.vfs(disk.clone()),
            snapshots: self.snapshots.vfs(disk),
            has_maintainer: false,
        }
    }

    /// As [`DiskStorage::open`], with these options.
    ///
    /// # Errors
    /// As [`DiskStorage::open`].
    #[deprecated(note = "takes a lost log for a new one: use `create` and `open_existing`")]
    pub fn open(
        &self,
        dir: impl AsRef<Path>,
        config: &mut Config,
    ) -> Result<(DiskStorage, Option<Snapshot>), Error> {
        let dir = dir.as_ref();
        if self.log.exists(dir.join("wal"))? {
            self.open_existing(dir, config)
        } else {
            self.create(dir, config)
        }
    }

    /// As [`DiskStorage::create`], with these options.
    ///
    /// # Errors
    /// As [`DiskStorage::create`].
    pub fn create(
        &self,
        dir: impl AsRef<Path>,
        config: &mut Config,
    ) -> Result<(DiskStorage, Option<Snapshot>), Error> {
        let dir = dir.as_ref();
        if config.applied > 0 && !self.log.exists(dir.join("wal"))? {
            return Err(Error::LogMissing { dir: dir.into() });
        }
        let metadata = Metadata { member: config.id, ..Metadata::default() };
        self.start(self.unused_log(dir, config.id, &metadata.encode())?, dir, config)
    }

    /// As [`DiskStorage::open_existing`], with these options. It changes `config`, so build a new one for each opening,
    /// and give that very one to `RawNode::new`.
    ///
    /// # Errors
    /// As [`DiskStorage::open_existing`].
    pub fn open_existing(
        &self,
        dir: impl AsRef<Path>,
        config: &mut Config,
    ) -> Result<(DiskStorage, Option<Snapshot>), Error> {
        let dir = dir.as_ref();
        match self.log.open(dir.join("wal")) {
            Err(wal::Error::NotFound { .. }) => Err(Error::LogMissing { dir: dir.into() }),
            opened => self.start(opened?, dir, config),
        }
    }

    /// A log on which no member has run: a new one with `metadata`, an empty one, or that of an unfinished import.
    pub(crate) fn unused_log(
        &self,
        dir: &Path,
        member: u64,
        metadata: &[u8],
    ) -> Result<wal::Wal, Error> {
        let log_dir = dir.join("wal");
        if !self.log.exists(&log_dir)? {
            let snapshots = self.snapshots.clone().read_only(true).open(dir.join("snap"))?;
            if !snapshots.list().is_empty() {
                return Err(Error::LogMissing { dir: dir.into() });
            }
            return Ok(self.log.create(log_dir, metadata)?);
        }

        let log = self.log.open(log_dir)?;
        if log.metadata() != IMPORTING {
            let has_members = !own_metadata(&log, dir, member)?.confs.is_empty();
            let is_used = has_members
                || log.last_index() > 0
                || log.hard_state() != wal::HardState::default();
            if is_used {
                return Err(Error::LogExists { dir: dir.into() });
            }
        }
        Ok(log)
    }

    fn start(
        &self,
        log: wal::Wal,
        dir: &Path,
        config: &mut Config,
    ) -> Result<(DiskStorage, Option<Snapshot>), Error> {
        let mut metadata = own_metadata(&log, dir, config.id)?;
        if let Some(id) = metadata.snapshot {
            metadata = metadata.with_snapshot(id); // preview 1 kept `empty_at` beside a snapshot there
        }
        let state = State::new(metadata, conf_changes(&log)?, log.hard_state());

        let snapshots = self.snapshots.clone().open(dir.join("snap"))?;
        let maintainer = self.has_maintainer.then(|| Maintainer::spawn(&log)).transpose()?;
        let storage = DiskStorage::assemble(log, snapshots, maintainer, state);
        let snapshot = storage.resume_at(&mut config.applied)?;
        Ok((storage, snapshot))
    }
}

/// The metadata of a whole log that belongs to `member`.
fn own_metadata(log: &wal::Wal, dir: &Path, member: u64) -> Result<Metadata, Error> {
    if log.metadata() == IMPORTING {
        return Err(Error::ImportUnfinished { dir: dir.into() });
    }
    let metadata =
        Metadata::decode(&log.metadata()).ok_or_else(|| Error::Foreign { dir: dir.into() })?;
    if metadata.member != member {
        return Err(Error::OtherMember { owner: metadata.member, given: member });
    }
    Ok(metadata)
}

/// The indexes of the conf changes in the log. It reads and checks every entry that is not compacted.
fn conf_changes(log: &wal::Wal) -> Result<BTreeSet<u64>, Error> {
    let mut indexes = BTreeSet::new();
    let first = log.snapshot().map_or(0, |mark| mark.index) + 1;
    let _ = log.without_maps().visit(first..log.last_index() + 1, |entry| {
        if entry::is_conf_change(entry.kind) {
            indexes.insert(entry.index);
        }
        ControlFlow::<()>::Continue(())
    })?;
    Ok(indexes)
}

impl DiskStorage {
    /// Creates the storage of the new member `config.id` in `dir`, at its first start. The result has the type that
    /// [`open_existing`](Self::open_existing) returns, but never a snapshot. While the storage is empty, the call can
    /// be repeated.
    ///
    /// # Errors
    /// [`Error::LogExists`] if the storage is not empty. [`Error::LogMissing`], before anything is created, if there
    /// are snapshots or `config.applied` is not 0. Otherwise as [`open_existing`](Self::open_existing).
    pub fn create(
        dir: impl AsRef<Path>,
        config: &mut Config,
    ) -> Result<(Self, Option<Snapshot>), Error> {
        Options::new().create(dir, config)
    }

    /// [`open_existing`](Self::open_existing) if `dir` has a log, and otherwise [`create`](Self::create).
    ///
    /// # Errors
    /// As those two.
    #[deprecated(note = "takes a lost log for a new one: use `create` and `open_existing`")]
    pub fn open(
        dir: impl AsRef<Path>,
        config: &mut Config,
    ) -> Result<(Self, Option<Snapshot>), Error> {
        #[expect(deprecated, reason = "this call is deprecated too")]
        Options::new().open(dir, config)
    }

    /// Opens the storage of the member `config.id` in `dir`, and never creates one. It reads the whole log once.
    ///
    /// Set `config.applied` to the last index that your state machine has on disk, or to 0 if it lives in memory. If
    /// the log does not reach back that far, the result has the snapshot from which you must restore the state machine,
    /// and `config.applied` becomes its index.
    ///
    /// **This call changes `config`, so build a new one for each opening, also for a retry, and give that very one to
    /// `RawNode::new`.** With a used `Config`, no snapshot is returned, and your state lacks its commands. With a
    /// second one for `RawNode::new`, raft-rs can hand you commands that your state already has.
    ///
    /// ```
    /// # use oarlock_raft_storage::DiskStorage;
    /// # use raft::{Config, RawNode};
    /// # let dir = tempfile::tempdir()?;
    /// # let logger = slog::Logger::root(slog::Discard, slog::o!());
    /// # DiskStorage::create(&dir, &mut Config::new(1))?;
    /// for _start in 1..=2 {
    ///     let mut config = Config { heartbeat_tick: 3, ..Config::new(1) }; // inside the loop, with all your settings
    ///     let (storage, snapshot) = DiskStorage::open_existing(&dir, &mut config)?;
    ///     let state = snapshot.map(|snapshot| snapshot.data).unwrap_or_default();
    ///     let node = RawNode::new(&config, storage, &logger)?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::ConfStateMissing`] if a conf change up to the applied index has no stored result.
    /// [`Error::LogMissing`] and [`Error::ImportUnfinished`] if there is no whole log.
    /// [`Error::MembersUnknown`], [`Error::BeyondLog`] and [`Error::Compacted`] if the log does not fit that index.
    /// [`Error::OtherMember`] and [`Error::Foreign`] for a wrong directory. [`Error::Log`], [`Error::Snapshot`] and
    /// [`Error::Io`] for a directory that is in use or damaged.
    pub fn open_existing(
        dir: impl AsRef<Path>,
        config: &mut Config,
    ) -> Result<(Self, Option<Snapshot>), Error> {
        Options::new().open_existing(dir, config)
    }

    /// Sets the state that raft-rs starts with. Raises `applied` to the log's beginning, with a snapshot if need be.
    fn resume_at(&self, applied: &mut u64) -> Result<Option<Snapshot>, Error> {
        let mut state = self.state();
        let base = self.base();
        let last = self.log().last_index();
        let mut index = state.metadata.empty_at.max(*applied);
        let mut snapshot = None;

        // An imported log may begin before the first index whose members are known.
        let has_later_snapshot = state.metadata.snapshot.is_some_and(|id| id.index > index);
        let lacks_members = has_later_snapshot && state.precedes_known_members(index);
        if index < base || lacks_members {
            let id = state
                .metadata
                .snapshot
                .ok_or(Error::Compacted { applied: *applied, first: base + 1 })?;
            index = id.index;
            snapshot = Some(self.read_snapshot(id, state.conf_at(index)?)?);
        }

        self.check_within(index)?;
        state.conf = state.conf_at(index)?;

        // The stored commit index may be older than what was applied. If it stayed below a conf change that was in
        // force, raft-rs would campaign with the members before that change (R2). A leader proposes a conf change only
        // after it has applied the previous one, so all but the last in the log are committed.
        let applied_change = state.metadata.confs.keys().next_back();
        let earlier_change = state.changes.iter().nth_back(1);
        let covered = state.metadata.snapshot.map_or(0, |id| id.index);
        let proven = applied_change.max(earlier_change).map_or(0, |index| *index).max(covered);
        state.hard_state.commit = state.hard_state.commit.max(index).max(proven);

        // A crash may have come between the entries of a new term and its hard state. No vote of that term was sent.
        let term = self.log().term(last)?;
        if term > state.hard_state.term {
            state.hard_state.term = term;
            state.hard_state.vote = 0;
        }

        *applied = index;
        Ok(snapshot)
    }
}
