//! Keeps the snapshots of a state machine on disk.

use std::path::PathBuf;
use std::sync::Arc;

use openraft_0_9::storage::RaftStateMachine;
use openraft_0_9::{
    LogIdOptionExt, RaftSnapshotBuilder, RaftTypeConfig, Snapshot, SnapshotMeta, StorageIOError,
};

use super::{Applied, StorageResult};
use crate::snapshots::Files;
use crate::{Error, Options, SnapshotBytes};

/// Your state machine, whose state is in memory, with its newest snapshot on disk.
///
/// A snapshot that it builds or installs is durable before openraft learns of it, and so before the log is purged.
/// Followers get the one on disk, so your own `get_current_snapshot` may return `None`.
#[derive(Debug)]
pub struct DiskSnapshots<M> {
    machine: M,
    files: Arc<Files>,
    /// Whether the state machine came with a snapshot that is newer than the one on disk.
    has_unsaved: bool,
}

/// The snapshot builder of [`DiskSnapshots`].
#[derive(Debug)]
pub struct DiskSnapshotBuilder<B> {
    builder: B,
    files: Arc<Files>,
}

impl<M> DiskSnapshots<M> {
    /// Restores `machine` from the newest snapshot in `dir`, unless it has applied more. Use a directory beside that of
    /// the log, and open the log with the result. This call creates nothing.
    ///
    /// If `machine` brings a newer snapshot from another store, that one is used, and the import or `Raft::new` saves
    /// it.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if the file is damaged or of another program, [`Error::Encoding`] if it was written with
    /// other types, [`Error::StateMachine`].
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
        let stored = load::<C>(&files).await?;
        let own = machine.get_current_snapshot().await.map_err(Error::of_machine)?;
        let has_unsaved = own.as_ref().map(|own| &own.meta.last_log_id)
            > stored.as_ref().map(|stored| &stored.meta.last_log_id);
        let newest = if has_unsaved { own } else { stored };
        let (applied, _) = machine.applied_state().await.map_err(Error::of_machine)?;
        if let Some(Snapshot { meta, snapshot }) = newest
            && meta.last_log_id > applied
        {
            machine.install_snapshot(&meta, snapshot).await.map_err(Error::of_machine)?;
        }
        Ok(Self { machine, files, has_unsaved })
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
        .save(meta.last_log_id.next_index(), &meta, *snapshot)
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
        self.files
            .save(meta.last_log_id.next_index(), meta, bytes)
            .await
            .map_err(|error| StorageIOError::write_snapshot(None, error))?;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<C, Option<Snapshot<C>>> {
        if self.has_unsaved {
            let own = self.machine.get_current_snapshot().await?;
            if let Some(own) = own {
                save::<C>(&self.files, own).await?;
            }
            self.has_unsaved = false;
        }
        Ok(load::<C>(&self.files)
            .await
            .map_err(|error| StorageIOError::read_snapshot(None, error))?)
    }
}
