//! Keeps the snapshots of a state machine on disk.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_core::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{LogIdOptionExt, RaftSnapshotBuilder, RaftTypeConfig, Snapshot};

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
        M::SnapshotData: SnapshotBytes,
    {
        let files = Files::new(options.snapshot_disk.clone(), dir.into())?;
        let stored = load::<C, M::SnapshotData>(&files).await?;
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

async fn load<C: RaftTypeConfig, Data: SnapshotBytes>(
    files: &Arc<Files>,
) -> Result<Option<SnapshotOf<C, Data>>, Error> {
    Ok(files.load().await?.map(|(meta, data)| Snapshot { meta, snapshot: data }))
}

async fn save<C: RaftTypeConfig, Data: SnapshotBytes>(
    files: &Arc<Files>,
    Snapshot { meta, snapshot }: SnapshotOf<C, Data>,
) -> io::Result<SnapshotOf<C, Data>> {
    let data = files.save(meta.last_log_id.next_index(), &meta, snapshot).await?;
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
        self.files.save(meta.last_log_id.next_index(), meta, bytes).await?;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, M::SnapshotData>>> {
        if self.has_unsaved {
            let own = self.machine.get_current_snapshot().await?;
            if let Some(own) = own {
                save::<C, _>(&self.files, own).await?;
            }
            self.has_unsaved = false;
        }
        Ok(load::<C, _>(&self.files).await?)
    }
}
