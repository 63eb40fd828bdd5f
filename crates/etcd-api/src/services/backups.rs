//! Backups that are being sent to clients.
//!
//! A backup is written to a file in the data directory at the disk's speed, and sent from there, so that a slow client
//! pins no history. The file is unlinked before the first write, so the system frees it when the member closes it or
//! crashes.
//!
//! The file is synced and freed in steps, because the log's syncs would otherwise wait for all of it.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_kv::{
    ReadError, Shared,
    backup::{Origin, SaveError},
};
use oarlock_wal::{
    NoRoom,
    vfs::{SyncPacer, above_stdio},
};
use parking_lot::Mutex;
use tonic::{Code, Status};

/// How many backups are written or sent at once.
const MAX_BACKUPS: usize = 4;

/// How long a client may read nothing while others want a backup.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

/// A backup leaves as much disk space free as it takes, for the next snapshot, and at most this: two segments of the
/// log.
const MAX_MARGIN_BYTES: u64 = 128 << 20;

/// The free space is checked whenever this many bytes were written.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;

/// The most bytes of one write, so that a large value does not exceed the piece between two syncs.
const MAX_WRITE_BYTES: usize = 256 << 10;

/// The file is freed in steps of this size, with at least this pause (W9).
const FREE_STEP: (u64, Duration) = (2 << 20, Duration::from_millis(2));

/// The file's name between its creation and its unlinking. A crash in between leaves an empty file, which the next
/// backup removes.
const NAME: &str = "backup.tmp";

/// The backups that are being sent. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Backups(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    slots: Mutex<Vec<Weak<BackupSlot>>>,
}

/// One of the limited slots for backups that are sent at once.
#[derive(Debug)]
pub(crate) struct BackupSlot(Mutex<State>);

#[derive(Debug)]
enum State {
    Writing,
    Sending {
        file: Arc<Unnamed>,
        since: Instant,
    },
    /// The client read nothing, and another one wanted a backup.
    GivenUp,
}

/// Why a client gets no backup, or only a part of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupFailure {
    /// All slots are taken.
    #[error("oarlock: {MAX_BACKUPS} backups are being sent already: try again later")]
    Busy,
    /// There is no room for the file.
    #[error(
        "oarlock: no room for a backup in the data directory: {0}; it needs up to twice its size"
    )]
    NoRoom(NoRoom),
    /// The file cannot be written or read.
    #[error("oarlock: cannot keep a backup in the data directory: {0}")]
    Io(io::Error),
    /// The store has freed versions that the backup needed, or was replaced.
    #[error(transparent)]
    Again(#[from] ReadError),
    /// The client was too slow.
    #[error("oarlock: the backup gave way to another one, because its client had read nothing \
        for {} s", IDLE_LIMIT.as_secs())]
    GivenUp,
}

impl Backups {
    /// Keeps the files in `dir`.
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self(Arc::new(Inner { dir, slots: Mutex::default() }))
    }

    /// Takes a slot for a backup. Dropping the slot frees it.
    pub(crate) fn slot(&self) -> Result<Arc<BackupSlot>, BackupFailure> {
        let mut slots = self.0.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.len() >= MAX_BACKUPS {
            let slots_in_use: Vec<_> = slots.iter().filter_map(Weak::upgrade).collect();
            let idlest = slots_in_use.iter().max_by_key(|slot| slot.idle_for());
            let idlest = idlest.ok_or(BackupFailure::Busy)?;
            if idlest.idle_for() < IDLE_LIMIT {
                return Err(BackupFailure::Busy);
            }
            *idlest.0.lock() = State::GivenUp;
            slots.retain(|slot| !std::ptr::eq(slot.as_ptr(), Arc::as_ptr(idlest)));
        }

        let slot = Arc::new(BackupSlot(Mutex::new(State::Writing)));
        slots.push(Arc::downgrade(&slot));
        Ok(slot)
    }

    /// Writes the present state of `store` to a file without a checksum, and returns the file's length. Blocks on the
    /// disk. Fails early once `is_wanted` returns false.
    pub(crate) fn write(
        &self,
        slot: &BackupSlot,
        store: &Shared,
        origin: Origin,
        is_wanted: impl Fn() -> bool,
    ) -> Result<u64, BackupFailure> {
        let (file, len) = fill(self.file()?, store, origin, is_wanted)?;
        *slot.0.lock() = State::Sending { file: Arc::new(file), since: Instant::now() };
        Ok(len)
    }

    /// A new file without a name. If the data directory was deleted, it is beside that, or a temporary file (S11).
    fn file(&self) -> io::Result<Unnamed> {
        let _one_at_a_time = self.0.slots.lock();
        match unnamed_file(&self.0.dir.join(NAME)) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) =>
            {
                let name = format!("oarlock-{}-{NAME}", std::process::id());
                std::path::absolute(&self.0.dir)
                    .and_then(|dir| unnamed_file(&dir.with_file_name(&name)))
                    .or_else(|_| unnamed_file(&std::env::temp_dir().join(&name)))
            }
            opened => opened,
        }
    }
}

/// Creates a file at `path`, in place of any that is there, and unlinks it.
fn unnamed_file(path: &Path) -> io::Result<Unnamed> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    fs::remove_file(path)?;
    above_stdio(file).map(Unnamed)
}

/// Writes the database to `file`, and returns its length.
fn fill(
    file: Unnamed,
    store: &Shared,
    origin: Origin,
    is_wanted: impl Fn() -> bool,
) -> Result<(Unnamed, u64), BackupFailure> {
    let mut file =
        GuardedFile { file, written: 0, next_check: 0, pacer: SyncPacer::new(), is_wanted };
    let len = store.backup(origin).write_database(&mut file)?;
    // The checksum is computed from what is read back, and only a sync reports a failed writeback (W15).
    file.file.0.sync_data()?;
    Ok((file.file, len))
}

impl BackupSlot {
    /// How long the client has read nothing.
    fn idle_for(&self) -> Duration {
        match &*self.0.lock() {
            State::Sending { since, .. } => since.elapsed(),
            _ => Duration::ZERO,
        }
    }

    /// The `len` bytes of the backup from `offset` on.
    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Bytes, BackupFailure> {
        let file = match &*self.0.lock() {
            State::Sending { file, .. } => Arc::clone(file),
            _ => return Err(BackupFailure::GivenUp),
        };
        let mut bytes = vec![0; len];
        file.0.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Records that the client has taken a part.
    pub(crate) fn note_progress(&self) {
        if let State::Sending { since, .. } = &mut *self.0.lock() {
            *since = Instant::now();
        }
    }
}

/// A file without a name, whose space is given back gradually when it is dropped.
#[derive(Debug)]
struct Unnamed(File);

impl Drop for Unnamed {
    fn drop(&mut self) {
        let (step, _) = FREE_STEP;
        let len = self.0.metadata().map_or(0, |metadata| metadata.len());
        if len <= step {
            return;
        }

        // After any error the file is closed, which frees the rest.
        let Ok(file) = self.0.try_clone() else { return };
        let thread = thread::Builder::new().name("oarlock-free".into());
        drop(thread.spawn(move || free_in_steps(&file, len)));
    }
}

fn free_in_steps(file: &File, len: u64) -> io::Result<()> {
    let (step, pause) = FREE_STEP;
    for steps_left in (0..len / step).rev() {
        let begun = Instant::now();
        file.set_len(steps_left * step)?;
        thread::sleep(begun.elapsed().max(pause));
    }
    Ok(())
}

/// The free space of a file system. `None` if it reports no size, as ramfs and some FUSE drivers do.
fn free_bytes(disk: &rustix::fs::StatVfs) -> Option<u64> {
    (disk.f_blocks > 0 && disk.f_frsize > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// A file whose writes fail when the disk is nearly full, or the client has gone.
struct GuardedFile<W> {
    file: Unnamed,
    written: u64,
    /// The value of `written` from which the free space is checked again.
    next_check: u64,
    pacer: SyncPacer,
    is_wanted: W,
}

impl<W: Fn() -> bool> Write for GuardedFile<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !(self.is_wanted)() {
            return Err(io::Error::other("nobody waits for the backup any more"));
        }

        let end = self.written + bytes.len() as u64;
        if end > self.next_check {
            let disk = rustix::fs::fstatvfs(&self.file.0)?;
            let needed = end.min(MAX_MARGIN_BYTES) + bytes.len() as u64 + CHECK_INTERVAL_BYTES;
            if free_bytes(&disk).is_some_and(|free| free < needed) {
                return Err(ErrorKind::StorageFull.into());
            }
            self.next_check = end + CHECK_INTERVAL_BYTES;
        }

        let written = self.file.0.write(&bytes[..bytes.len().min(MAX_WRITE_BYTES)])?;
        self.written += written as u64;
        self.pacer.wrote(written as u64, || {
            let begun = Instant::now();
            self.file.0.sync_data().map(|()| begun.elapsed())
        })?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.0.flush()
    }
}

impl<W> Read for GuardedFile<W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.0.read(buffer)
    }
}

impl<W> Seek for GuardedFile<W> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.0.seek(to)
    }
}

impl From<io::Error> for BackupFailure {
    fn from(error: io::Error) -> Self {
        NoRoom::of(&error).map_or_else(|| Self::Io(error), Self::NoRoom)
    }
}

impl From<SaveError> for BackupFailure {
    fn from(error: SaveError) -> Self {
        match error {
            SaveError::Io(error) => error.into(),
            SaveError::Read(error) => error.into(),
            other => Self::Io(io::Error::other(other)),
        }
    }
}

impl From<BackupFailure> for Status {
    fn from(failure: BackupFailure) -> Self {
        let code = match failure {
            BackupFailure::Busy | BackupFailure::NoRoom(_) => Code::ResourceExhausted,
            BackupFailure::Io(_) => Code::Internal,
            BackupFailure::Again(_) | BackupFailure::GivenUp => Code::Unavailable,
        };
        Self::new(code, failure.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Like a disk that has failed a writeback, `/dev/zero` takes writes, reads back zeros, and fails a sync.
    #[cfg(target_os = "linux")]
    #[test]
    fn no_backup_is_sent_from_a_file_whose_end_cannot_be_synced() {
        let file = OpenOptions::new().read(true).write(true).open("/dev/zero").expect("there");
        let filled = fill(
            Unnamed(file),
            &Shared::new(oarlock_kv::Store::default(), 0),
            Origin::default(),
            || true,
        );
        assert!(matches!(filled, Err(BackupFailure::Io(_))), "W15: {filled:?}");
    }

    #[test]
    fn a_backup_gives_way_only_if_its_client_takes_no_part() {
        let backups = Backups::new(PathBuf::new());
        let begin_long_ago = |_| {
            let slot = backups.slot().expect("a free slot");
            let file = Arc::new(Unnamed(File::open("/dev/zero").expect("there")));
            let since = Instant::now().checked_sub(IDLE_LIMIT).expect("an earlier time");
            *slot.0.lock() = State::Sending { file, since };
            slot
        };
        let [idle, reading @ ..]: [_; MAX_BACKUPS] = std::array::from_fn(begin_long_ago);
        for slot in &reading {
            slot.note_progress();
        }

        let _next = backups.slot().expect("the slot of the idle client");

        assert!(matches!(idle.read(0, 1), Err(BackupFailure::GivenUp)));
        assert!(matches!(backups.slot(), Err(BackupFailure::Busy)));
        assert!(reading.iter().all(|slot| slot.read(0, 1).is_ok()));
    }

    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        let mut disk = rustix::fs::statvfs(".").expect("a directory");
        for (blocks, available, block_bytes, free) in
            [(0, 0, 512, None), (9, 2, 0, None), (9, 0, 512, Some(0)), (9, 2, 512, Some(1024))]
        {
            (disk.f_blocks, disk.f_bavail, disk.f_frsize) = (blocks, available, block_bytes);
            assert_eq!(free_bytes(&disk), free);
        }
    }
}
