//! Keeps the snapshots of a state machine on disk.

use std::path::PathBuf;
use std::sync::Arc;

use openraft_0_9::storage::RaftStateMachine;
use openraft_0_9::{RaftSnapshotBuilder, RaftTypeConfig, Snapshot, SnapshotMeta, StorageIOError};

use super::each_version::{IndexAfter, applied, check_installed};
use super::{Applied, DiskSnapshotBuilder, DiskSnapshots, StorageResult};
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
        C::SnapshotData: SnapshotBytes,
    {
        let files = Files::new(options.snapshot_disk.clone(), dir.into())?;
        let own = machine.get_current_snapshot().await.map_err(Error::of_machine)?;
        let applied = applied(&mut machine).await?.index_after();
        let covered = own.as_ref().map_or(0, |own| own.meta.last_log_id.index_after());
        files.require(covered.max(applied));

        if let Some(Snapshot { meta, snapshot }) = load::<C>(&files).await?.or(own)
            && meta.last_log_id.index_after() > applied
        {
            machine.install_snapshot(&meta, snapshot).await.map_err(Error::of_machine)?;
            check_installed(&mut machine, &meta).await?;
            files.require(meta.last_log_id.index_after());
        }
        Ok(Self { machine, files })
    }
}

async fn load<C: RaftTypeConfig>(files: &Arc<Files>) -> Result<Option<Snapshot<C>>, Error>
where
    C::SnapshotData: SnapshotBytes,
{
    Ok(files.load().await?.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(data) }))
}

async fn save<C: RaftTypeConfig>(
    files: &Arc<Files>,
    Snapshot { meta, snapshot }: Snapshot<C>,
) -> StorageResult<C, Snapshot<C>>
where
    C::SnapshotData: SnapshotBytes,
{
    let data = files
        .save(meta.last_log_id.index_after(), &meta, *snapshot)
        .await
        .map_err(|error| StorageIOError::write_snapshot(None, error))?;
    Ok(Snapshot { meta, snapshot: Box::new(data) })
}

impl<C: RaftTypeConfig, B: RaftSnapshotBuilder<C>> RaftSnapshotBuilder<C> for DiskSnapshotBuilder<B>
where
    C::SnapshotData: SnapshotBytes,
{
    async fn build_snapshot(&mut self) -> StorageResult<C, Snapshot<C>> {
        let built = self.builder.build_snapshot().await?;
        save::<C>(&self.files, built).await
    }
}

impl<C: RaftTypeConfig, M: RaftStateMachine<C>> RaftStateMachine<C> for DiskSnapshots<M>
where
    C::SnapshotData: SnapshotBytes,
{
    type SnapshotBuilder = DiskSnapshotBuilder<M::SnapshotBuilder>;

    async fn applied_state(&mut self) -> StorageResult<C, Applied<C>> {
        announce(|found| found.snapshots = Some(self.files.clone()));
        self.machine.applied_state().await
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<C, Vec<C::R>>
    where
        I: IntoIterator<Item = C::Entry> + Send,
        I::IntoIter: Send,
    {
        self.machine.apply(entries).await
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<C, Box<C::SnapshotData>> {
        self.machine.begin_receiving_snapshot().await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let builder = self.machine.get_snapshot_builder().await;
        DiskSnapshotBuilder { builder, files: self.files.clone() }
    }

    /// Saves the snapshot only after the state machine has accepted it, so that a bad one replaces no good one.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<C::NodeId, C::Node>,
        snapshot: Box<C::SnapshotData>,
    ) -> StorageResult<C, ()> {
        let bytes = (*snapshot)
            .into_bytes()
            .map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        let copy = SnapshotBytes::from_bytes(bytes.clone())
            .map_err(|error| StorageIOError::write_snapshot(None, &error))?;
        self.machine.install_snapshot(meta, Box::new(copy)).await?;
        let checked = check_installed(&mut self.machine, meta).await;
        checked.map_err(StorageIOError::write_state_machine)?;

        self.files
            .save(meta.last_log_id.index_after(), meta, bytes)
            .await
            .map_err(|error| StorageIOError::write_snapshot(None, error))?;
        Ok(())
    }

    /// Builds a snapshot if the file is damaged, missing, or older than the state that was wrapped.
    async fn get_current_snapshot(&mut self) -> StorageResult<C, Option<Snapshot<C>>> {
        let stored = load::<C>(&self.files).await;
        let stored = stored.map_err(|error| StorageIOError::read_snapshot(None, error))?;
        if stored.is_some() || self.files.required() == 0 {
            return Ok(stored);
        }
        self.get_snapshot_builder().await.build_snapshot().await.map(Some)
    }
}
