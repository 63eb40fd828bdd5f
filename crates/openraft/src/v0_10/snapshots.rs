//! Keeps the snapshots of a state machine on disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_core::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{RaftSnapshotBuilder, RaftTypeConfig, Snapshot};

use super::each_version::{IndexAfter, applied, check_installed};
use super::{DiskSnapshotBuilder, DiskSnapshots};
use crate::owner::announce;
use crate::snapshots::Files;
use crate::{Error, Options, SnapshotBytes};

impl<M> DiskSnapshots<M> {
    /// Restores `machine` from the newest snapshot in `dir`, unless it has applied more. This call creates nothing.
    /// Open the log with the result: the directory then belongs to that log, and is locked until the log is closed.
    ///
    /// If `machine` brings a newer state or snapshot from another store, the import or `Raft::new` saves that.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if the file is of another program, or is damaged and newer than `machine`.
    /// [`Error::Encoding`] if it was written with other types, [`Error::StateMachine`].
    /// [`Error::SnapshotNotReported`] if the `install_snapshot` of `machine` ignores its `meta`.
    pub async fn open<C, E>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        mut machine: M,
    ) -> Result<Self, Error>
    where
        C: RaftTypeConfig,
        M: RaftStateMachine<C>,
        M::SnapshotData: SnapshotBytes,
    {
        let files = Files::new(options.snapshot_disk.clone(), dir.into())?;
        let own = machine.get_current_snapshot().await.map_err(Error::of_machine)?;
        let applied = applied(&mut machine).await?.index_after();
        let covered = own.as_ref().map_or(0, |own| own.meta.last_log_id.index_after());
        files.require(covered.max(applied));

        if let Some(Snapshot { meta, snapshot }) = load::<C, M::SnapshotData>(&files).await?.or(own)
            && meta.last_log_id.index_after() > applied
        {
            machine.install_snapshot(&meta, snapshot).await.map_err(Error::of_machine)?;
            check_installed(&mut machine, &meta).await?;
            files.require(meta.last_log_id.index_after());
        }
        Ok(Self { machine, files })
    }
}

async fn load<C: RaftTypeConfig, Data: SnapshotBytes>(
    files: &Arc<Files>,
) -> Result<Option<SnapshotOf<C, Data>>, Error> {
    Ok(files.load().await?.map(|(meta, data)| Snapshot { meta, snapshot: data }))
}

async fn save<C: RaftTypeConfig, Data: SnapshotBytes>(
    files: &Arc<Files>,
    Snapshot { meta, snapshot }: SnapshotOf<C, Data>,
) -> io::Result<SnapshotOf<C, Data>> {
    let data = files.save(meta.last_log_id.index_after(), &meta, snapshot).await?;
    Ok(Snapshot { meta, snapshot: data })
}

impl<C: RaftTypeConfig, B: RaftSnapshotBuilder<C>> RaftSnapshotBuilder<C> for DiskSnapshotBuilder<B>
where
    B::SnapshotData: SnapshotBytes,
{
    type SnapshotData = B::SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, B::SnapshotData>> {
        let built = self.builder.build_snapshot().await?;
        save::<C, _>(&self.files, built).await
    }
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C>> RaftStateMachine<C> for DiskSnapshots<M>
where
    M::SnapshotData: SnapshotBytes,
{
    type SnapshotData = M::SnapshotData;
    type SnapshotBuilder = DiskSnapshotBuilder<M::SnapshotBuilder>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        announce(|found| found.snapshots = Some(self.files.clone()));
        self.machine.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        self.machine.apply(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        let builder = self.machine.try_create_snapshot_builder(force).await?;
        Some(DiskSnapshotBuilder { builder, files: self.files.clone() })
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let builder = self.machine.get_snapshot_builder().await;
        DiskSnapshotBuilder { builder, files: self.files.clone() }
    }

    /// Saves the snapshot only after the state machine has accepted it, so that a bad one replaces no good one.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<C>,
        snapshot: M::SnapshotData,
    ) -> io::Result<()> {
        let bytes = snapshot.into_bytes()?;
        let copy = SnapshotBytes::from_bytes(bytes.clone())?;
        self.machine.install_snapshot(meta, copy).await?;
        check_installed(&mut self.machine, meta).await?;
        self.files.save(meta.last_log_id.index_after(), meta, bytes).await?;
        Ok(())
    }

    /// Builds a snapshot if the file is damaged, missing, or older than the state that was wrapped.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, M::SnapshotData>>> {
        let stored = load::<C, _>(&self.files).await?;
        if stored.is_some() || self.files.required() == 0 {
            return Ok(stored);
        }

        let force = true;
        let Some(mut builder) = self.try_create_snapshot_builder(force).await else {
            return Err(io::Error::other(
                "try_create_snapshot_builder(true) must return a builder",
            ));
        };
        builder.build_snapshot().await.map(Some)
    }
}
