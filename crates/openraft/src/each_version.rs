//! The calls whose text is the same for both versions of openraft. Each version's module compiles this file for itself.
#![allow(clippy::duplicate_mod, reason = "the versions have no trait in common")]

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_wal::Stats;

use super::raft::storage::RaftStateMachine;
use super::raft::{LogIdOptionExt, RaftTypeConfig};
use super::{LogStore, Meta, Of, RESTORES_SNAPSHOT, Started};
use crate::codec::Types;
use crate::open::Start;
use crate::owner::collect_announced;
use crate::snapshots::{Claim, Files};
use crate::{Encoding, Error, Options};

pub(super) type LogIdOf<C> = <Of<C> as Types>::LogId;

/// openraft's `next_index`, which does not panic at the highest index. No log reaches that, so it follows all entries.
pub(super) trait IndexAfter: LogIdOptionExt {
    fn index_after(&self) -> u64 {
        self.index().map_or(0, |index| index.saturating_add(1))
    }
}

impl<T: LogIdOptionExt> IndexAfter for T {}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Creates the log of a new member in `dir`, at its first start. While the log is empty, the call can be repeated.
    ///
    /// # Errors
    /// [`Error::LogExists`] if the log is not empty. [`Error::LogMissing`], before anything is created, if `machine`
    /// has applied entries or has a snapshot. Otherwise as [`open_existing`](Self::open_existing).
    pub async fn create<E: Encoding, M: RaftStateMachine<C>>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        machine: M,
    ) -> Result<(Self, Started<M>), Error> {
        Self::start(options, dir.into(), machine, Start::First).await
    }

    /// Opens the log in `dir` for the state machine `machine`, and never creates one.
    ///
    /// # Errors
    /// [`Error::LogMissing`] and [`Error::ImportUnfinished`] if there is no whole log. [`Error::Compacted`] if
    /// `machine` lacks purged entries, and [`Error::StateMachine`] if it fails. [`Error::WrongEncoding`].
    /// [`Error::LogStale`] if the vote is older than the last entry of `machine`.
    /// [`Error::SnapshotsOfOtherLog`], or [`Error::Snapshot`] if the directory of [`DiskSnapshots`] is in use.
    /// [`Error::Wal`] if the directory is in use or damaged, [`Error::Codec`] if it has another program's log.
    pub async fn open_existing<E: Encoding, M: RaftStateMachine<C>>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        machine: M,
    ) -> Result<(Self, Started<M>), Error> {
        Self::start(options, dir.into(), machine, Start::Later).await
    }

    async fn start<E: Encoding, M: RaftStateMachine<C>>(
        options: &Options<E>,
        dir: PathBuf,
        mut machine: M,
        start: Start,
    ) -> Result<(Self, Started<M>), Error> {
        let (applied, found) = collect_announced(applied(&mut machine)).await;
        let applied = applied?;
        let snapshots = found.snapshots;
        let reached =
            if applied.is_some() { applied.clone() } else { covered(&mut machine).await? };
        let log = options.start::<Of<C>>(dir, start, reached, snapshots.clone()).await?;

        let first = log.last_purged()?.index_after();
        if applied.index_after() < first {
            let will_restore = RESTORES_SNAPSHOT && snapshots.is_none(); // `DiskSnapshots` has done so
            if !will_restore || covered(&mut machine).await?.index_after() < first {
                return Err(Error::Compacted { first });
            }
        }

        if let Some(files) = snapshots {
            files.require(applied.index_after());
            log.owner.claim(files, None).await?;
        }
        Ok(Self::started(log, machine))
    }

    /// Tells whether `request` can be stored. Call it before `Raft::client_write`, because openraft stops a leader
    /// whose log refuses an entry. It encodes and decodes on the calling thread, and does not touch the disk. Every
    /// member with the same encoding and segment size stores an accepted request.
    ///
    /// # Errors
    /// [`Error::Encoding`], or with JSON also [`Error::Codec`], if the request is too deep or does not come back
    /// unchanged, for which a serialization that is not deterministic can be the cause. [`Error::Wal`] if it is too
    /// large. Refuse that request; the log is unharmed.
    pub fn check_request(&self, request: &C::D) -> Result<(), Error> {
        self.log.check_request(request)
    }

    /// What the log has done since it was opened.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.log.wal.stats()
    }

    /// Syncs the log, and unlocks it and its snapshots. Dropping the last handle does so too, but blocks the thread.
    ///
    /// # Errors
    /// [`Error::Wal`]. The directory is unlocked all the same.
    pub async fn close(self) -> Result<(), Error> {
        let closed = self.log.run(|log| {
            log.owner.release(Claim::Closed);
            Ok(log.wal.clone().close()?)
        });
        closed.await
    }
}

/// The last entry in the current snapshot of `machine`.
pub(super) async fn covered<C: RaftTypeConfig>(
    machine: &mut impl RaftStateMachine<C>,
) -> Result<Option<LogIdOf<C>>, Error> {
    let snapshot = machine.get_current_snapshot().await.map_err(Error::of_machine)?;
    Ok(snapshot.and_then(|snapshot| snapshot.meta.last_log_id))
}

/// The last entry that `machine` has applied.
pub(super) async fn applied<C: RaftTypeConfig>(
    machine: &mut impl RaftStateMachine<C>,
) -> Result<Option<LogIdOf<C>>, Error> {
    Ok(machine.applied_state().await.map_err(Error::of_machine)?.0)
}

/// Fails unless `machine` reports the snapshot that it has just installed. openraft would otherwise apply the
/// snapshot's entries again, or run with old members (R9).
pub(super) async fn check_installed<C: RaftTypeConfig>(
    machine: &mut impl RaftStateMachine<C>,
    meta: &Meta<C>,
) -> Result<(), Error> {
    let (applied, members) = machine.applied_state().await.map_err(Error::of_machine)?;
    if applied.index_after() < meta.last_log_id.index_after() {
        return Err(Error::SnapshotNotReported { field: "last_log_id" });
    }
    if applied == meta.last_log_id && members.membership() != meta.last_membership.membership() {
        return Err(Error::SnapshotNotReported { field: "last_membership" });
    }
    Ok(())
}

/// Your state machine, whose state is in memory, with its newest snapshot on disk.
///
/// A snapshot that it builds or installs is durable before openraft learns of it, and so before the log is purged.
/// Followers get the one on disk, so your own `get_current_snapshot` may return `None`. The wrapper dereferences to
/// your state machine.
///
/// Give `Raft::new` the wrapper or a clone of it, which has a clone of your state machine, and saves to the same
/// directory. The bare state machine saves no snapshot, so the log then keeps its entries.
#[derive(Clone, Debug)]
pub struct DiskSnapshots<M> {
    pub(super) machine: M,
    pub(super) files: Arc<Files>,
}

/// The snapshot builder of [`DiskSnapshots`].
#[derive(Debug)]
pub struct DiskSnapshotBuilder<B> {
    pub(super) builder: B,
    pub(super) files: Arc<Files>,
}

impl<M> Deref for DiskSnapshots<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}

impl<M> DerefMut for DiskSnapshots<M> {
    fn deref_mut(&mut self) -> &mut M {
        &mut self.machine
    }
}
