//! Implements [`LogStore`] with `oarlock-wal`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use oarlock_membership::record;
use oarlock_wal::{Ticket, Vfs, Wal, snapshot};
use prost::Message;

use super::reader::WalReader;
use crate::{
    HeaderError, LogBatch, LogError, LogReader, LogState, LogStore, SnapshotFiles, SnapshotMark,
    SnapshotStore, WalView, convert,
};

const LOG_TARGET: &str = "oarlock_raftnode::storage::wal_store";

/// The bytes that a batch keeps free for the configuration of a snapshot mark.
const MARK_RESERVE: u64 = 4 << 10;

/// How to create or open a [`WalStore`].
///
/// The options and the ways to open are those of [`oarlock_wal::Options`], applied to the log and its snapshots. To
/// dump, follow, examine or repair the log, use that type with the directory `<dir>/wal`.
///
/// ```
/// # let tmp = tempfile::tempdir()?;
/// # use oarlock_logstore::{LogStore, WalOptions};
/// let store = WalOptions::new(tmp.path()).segment_size(16 << 20).open_or_create()?;
/// assert_eq!(store.state()?.last_index, 0);
/// Box::new(store).close()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct WalOptions {
    dir: PathBuf,
    log: oarlock_wal::Options,
    snapshots: snapshot::Options,
}

/// Why a [`WalStore`] could not be opened.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum WalStoreError {
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] oarlock_wal::Error),
    /// The snapshots could not be opened.
    #[error(transparent)]
    Snapshots(#[from] snapshot::Error),
    /// There are snapshots, but no log. A new member has neither, so the log was lost. Nothing was changed. Restore the
    /// log, or replace the member.
    #[error("there are snapshots in {} and no log beside them", dir.display())]
    LogMissing {
        /// The directory of the snapshots.
        dir: PathBuf,
    },
}

crate::debug_as_message!(WalStoreError);

impl WalOptions {
    /// The log in `<dir>/wal` and the snapshots in `<dir>/snap`, both created with mode 0700. The defaults are those of
    /// [`oarlock_wal::Options`], except for [`verify`](Self::verify).
    #[must_use]
    pub fn new(dir: impl AsRef<Path>) -> Self {
        Self {
            dir: dir.as_ref().to_owned(),
            log: oarlock_wal::Options::new().verify(true),
            snapshots: snapshot::Options::new(),
        }
    }

    /// The size of a segment in bytes; see [`oarlock_wal::Options::segment_size`]. Defaults to 64 MiB.
    ///
    /// The largest request must fit into one segment. So a segment has to exceed
    /// `Config::max_request_bytes`, which defaults to 8 MiB, by the log's headers
    /// and its list of members; 32 KiB are enough for these with up to 8 KiB of names and URLs. With segments of 8 MiB
    /// or less, lower `max_request_bytes` too. Otherwise the start fails with
    /// `ConfigError::RequestBeyondLog`.
    #[must_use]
    pub fn segment_size(mut self, bytes: u64) -> Self {
        self.log = self.log.segment_size(bytes);
        self
    }

    /// The identity of a log that is created, for simulations; see [`oarlock_wal::Options::log_id`].
    #[must_use]
    pub fn log_id(mut self, id: u64) -> Self {
        self.log = self.log.log_id(id);
        self
    }

    /// Whether opening reads every byte of the log; see [`oarlock_wal::Options::verify`]. On by default, because etcd
    /// also reads its whole log: a member must know about damage before it votes, and not only when it is the leader
    /// and a follower needs the damaged entries. Snapshots release the log, which limits the time that opening takes.
    #[must_use]
    pub fn verify(mut self, on: bool) -> Self {
        self.log = self.log.verify(on);
        self
    }

    /// Whether entries are read through memory maps; see [`oarlock_wal::Options::mmap`]. On by default. Without maps, a
    /// block that becomes unreadable gives [`LogError::Corrupt`] instead of `SIGBUS`.
    #[must_use]
    pub fn mmap(mut self, on: bool) -> Self {
        self.log = self.log.mmap(on);
        self
    }

    /// Skips every sync. A crash can then lose everything. For throw-away data.
    #[must_use]
    pub fn unsafe_no_fsync(mut self, on: bool) -> Self {
        self.log = self.log.unsafe_no_fsync(on);
        self.snapshots = self.snapshots.unsafe_no_fsync(on);
        self
    }

    /// Receives the durations of appends and syncs, and each new segment.
    #[must_use]
    pub fn observer(mut self, observer: Arc<dyn oarlock_wal::Observer>) -> Self {
        self.log = self.log.observer(observer);
        self
    }

    /// The file system to use for both.
    #[must_use]
    pub fn vfs(mut self, vfs: Arc<dyn Vfs>) -> Self {
        self.log = self.log.vfs(vfs.clone());
        self.snapshots = self.snapshots.vfs(vfs);
        self
    }

    /// Whether a thread prepares segments, writes marks, and removes the files of a long release in the background; see
    /// [`oarlock_wal::Options::maintainer`]. On by default, except on a simulated disk. Without it, prepare and mark
    /// through [`WalStore::wal`]; each release then removes all its files at once.
    #[must_use]
    pub fn maintainer(mut self, on: bool) -> Self {
        self.log = self.log.maintainer(on);
        self
    }

    /// Whether the log exists.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn exists(&self) -> Result<bool, WalStoreError> {
        Ok(self.log.exists(self.dir.join("wal"))?)
    }

    /// Opens the existing log and snapshots. If another program has renamed the snapshot of the log's newest mark, it
    /// is [taken back](snapshot::SnapshotStore::take_back).
    ///
    /// # Errors
    /// As for [`oarlock_wal::Options::open`] and [`snapshot::Options::open`].
    pub fn open(self) -> Result<WalStore, WalStoreError> {
        let wal = self.log.open(self.dir.join("wal"))?;
        self.finish(wal)
    }

    /// Creates an empty log without metadata. It has no owner until `boot` has written one.
    ///
    /// # Errors
    /// As for [`oarlock_wal::Options::create`] and [`snapshot::Options::open`]. [`WalStoreError::LogMissing`] if there
    /// are snapshots: their log was lost, and a new one would lack entries that were acknowledged.
    pub fn create(self) -> Result<WalStore, WalStoreError> {
        let dir = self.dir.join("snap");
        if !self.exists()? && !self.snapshots.clone().open(&dir)?.list().is_empty() {
            return Err(WalStoreError::LogMissing { dir });
        }
        let wal = self.log.create(self.dir.join("wal"), &[])?;
        self.finish(wal)
    }

    /// Opens the existing log, or creates an empty one.
    ///
    /// # Errors
    /// As for [`open`](Self::open) and [`create`](Self::create).
    pub fn open_or_create(self) -> Result<WalStore, WalStoreError> {
        if self.exists()? { self.open() } else { self.create() }
    }

    /// Opens the log and the snapshots for reading, after checking every byte of the log. It takes no lock and writes
    /// nothing, so it works beside a running node.
    ///
    /// # Errors
    /// As for [`oarlock_wal::Options::open_read_only`] and [`snapshot::Options::open`].
    pub fn open_read_only(self) -> Result<WalView, WalStoreError> {
        let log = Arc::new(self.log.open_read_only(self.dir.join("wal"))?);
        let snapshots =
            SnapshotFiles::open_with(self.dir.join("snap"), self.snapshots.read_only(true))?;
        Ok(WalView { log, snapshots })
    }

    fn finish(self, wal: Wal) -> Result<WalStore, WalStoreError> {
        let snapshots = SnapshotFiles::open_with(self.dir.join("snap"), self.snapshots)?;
        if let Some(mark) = wal.snapshot() {
            snapshots.0.take_back(mark.index, mark.term)?;
        }
        Ok(WalStore { wal, snapshots, buffer: Vec::new() })
    }
}

/// A [`LogStore`] in files.
#[derive(Debug)]
pub struct WalStore {
    wal: Wal,
    snapshots: SnapshotFiles,
    /// Kept between appends to reuse its memory.
    buffer: Vec<oarlock_wal::Entry>,
}

impl WalStore {
    /// The log itself, for its statistics and its recovery report.
    #[must_use]
    pub const fn wal(&self) -> &Wal {
        &self.wal
    }

    /// The snapshots beside the log.
    #[must_use]
    pub fn snapshots(&self) -> Arc<dyn SnapshotStore> {
        Arc::new(self.snapshots.clone())
    }
}

impl LogStore for WalStore {
    fn state(&self) -> Result<LogState, LogError> {
        let wal = &self.wal;
        let first = wal.first_index();
        let last = wal.last_index();
        state(wal.metadata(), wal.hard_state(), wal.snapshot(), first, last)
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(WalReader::Written(self.wal.clone()))
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.buffer.clear();
        for entry in batch.entries {
            if !entry.context.is_empty() {
                return Err(LogError::Other(Box::new(HeaderError::Context)));
            }
            self.buffer.push(oarlock_wal::Entry {
                index: entry.index,
                term: entry.term,
                kind: convert::entry_kind_to_number(entry.get_entry_type()),
                data: convert::from_raft(entry.data.clone()),
            });
        }

        let batch = oarlock_wal::Batch {
            metadata: batch.metadata.clone(),
            install: batch.install.as_ref().map(Into::into),
            entries: &self.buffer,
            hard_state: batch.hard_state.as_ref().map(|state| oarlock_wal::HardState {
                term: state.term,
                vote: state.vote,
                commit: state.commit,
            }),
            compact: batch.compact.as_ref().map(Into::into),
        };

        let result = append(&self.wal, &batch);
        // The tail cache keeps the payloads if they are needed.
        self.buffer.clear();
        result.map(drop).map_err(log_error)
    }

    fn max_batch(&self) -> u64 {
        self.wal.batch_limit().saturating_sub(MARK_RESERVE)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.wal.sync().map_err(log_error)
    }

    fn release(&mut self, before: u64) -> Result<(), LogError> {
        let released = self.wal.release(before).map_err(log_error)?;
        if released.segments > 0 {
            let oarlock_wal::Released { segments, bytes, .. } = released;
            log::info!(
                target: LOG_TARGET, before, segments, bytes;
                "freed {segments} segments of the log, {bytes} bytes: a snapshot covers the entries before {before}"
            );
        }
        Ok(())
    }

    fn size(&self) -> u64 {
        self.wal.size()
    }

    fn close(self: Box<Self>) -> Result<(), LogError> {
        self.wal.close().map_err(log_error)
    }
}

/// Appends a batch. A snapshot mark repeats the metadata and the hard state, so that a repair needs no record before it
/// (W14). If there is no room for them, the mark goes alone, because it frees space.
///
/// A batch replaces entries of any term (W19), since the node splits a large `Ready`, and asks for snapshots.
fn append(wal: &Wal, batch: &oarlock_wal::Batch<'_>) -> Result<Ticket, oarlock_wal::Error> {
    use oarlock_wal::Error::{NoSpace, NotPrepared, TooLarge};
    if batch.compact.is_none() && batch.install.is_none() {
        return wal.append_replacing(batch);
    }

    let mut complete = batch.clone();
    complete.metadata.get_or_insert_with(|| wal.metadata());
    complete.hard_state.get_or_insert_with(|| wal.hard_state());
    match wal.append_replacing(&complete) {
        Err(NoSpace { .. } | NotPrepared { .. } | TooLarge { .. }) => wal.append_replacing(batch),
        result => result,
    }
}

/// The state of a log, with this crate's types.
pub(super) fn state(
    metadata: Bytes,
    hard_state: oarlock_wal::HardState,
    snapshot: Option<oarlock_wal::SnapshotMark>,
    first_index: u64,
    last_index: u64,
) -> Result<LogState, LogError> {
    let oarlock_wal::HardState { term, vote, commit } = hard_state;
    let hard_state = convert::hard_state(term, vote, commit);
    let snapshot = snapshot.map(mark_from_wal).transpose()?;
    Ok(LogState { metadata, hard_state, snapshot, first_index, last_index })
}

/// The mark as a [`WalStore`] writes it, for [`oarlock_wal::Options::plan_repair_with`].
impl From<&SnapshotMark> for oarlock_wal::SnapshotMark {
    fn from(mark: &SnapshotMark) -> Self {
        let conf = convert::conf_state_to_record(&mark.conf_state).encode_to_vec();
        Self::new(mark.index, mark.term, conf)
    }
}

fn mark_from_wal(mark: oarlock_wal::SnapshotMark) -> Result<SnapshotMark, LogError> {
    let record = record::ConfState::decode_checked(&mark.conf).map_err(|error| {
        let detail = format!("snapshot mark {}: {error}", mark.index);
        LogError::Corrupt { detail, place: None }
    })?;
    let conf_state = convert::conf_state_from_record(record);
    Ok(SnapshotMark { index: mark.index, term: mark.term, conf_state })
}

/// The error that a store on `oarlock-wal` returns for one of its log.
impl From<oarlock_wal::Error> for LogError {
    fn from(error: oarlock_wal::Error) -> Self {
        log_error(error)
    }
}

pub(super) fn log_error(error: oarlock_wal::Error) -> LogError {
    use oarlock_wal::Error;
    match error {
        Error::OutOfRange { index, first, .. } if index < first => {
            LogError::Compacted { index, first }
        }
        Error::OutOfRange { index, last, .. } => LogError::Unavailable { index, last },
        Error::Overwritten { index } => LogError::Unavailable { index, last: index - 1 },
        Error::Gap { index, next, .. } => LogError::Gap { found: index, expected: next },
        Error::TooLarge { bytes, .. } => LogError::TooLarge { bytes },
        Error::NotCovered { before, .. } => LogError::NoMark { before },
        // The texts of these errors contain the path, and so do the errors themselves, available by
        // `io::Error::get_ref`.
        Error::NoSpace { ref source, .. } | Error::NotPrepared { ref source, .. }
            if error.is_shortage() =>
        {
            LogError::NoSpace { source: io::Error::new(source.kind(), error) }
        }
        Error::Poisoned { cause } => LogError::Poisoned { cause: Some(Box::new(cause)) },
        Error::Closed => LogError::Poisoned { cause: Some(Box::new(error)) },
        Error::Corrupt { segment, offset, .. } | Error::UnknownVersion { segment, offset, .. } => {
            let place = Some((segment.to_string().into(), offset));
            LogError::Corrupt { detail: error.to_string(), place }
        }
        Error::NotPrepared { ref source, .. } => {
            LogError::Io { op: "make room in", source: io::Error::new(source.kind(), error) }
        }
        Error::Io { op, ref source, .. } => {
            LogError::Io { op, source: io::Error::new(source.kind(), error) }
        }
        other => LogError::Other(Box::new(other)),
    }
}
