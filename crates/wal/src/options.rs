//! How to create, open and inspect a log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::format::{BLOCK, Checkpoint, ChecksumKey, Encoder, Position, Staging, first_frame};
use crate::log::Parts;
use crate::log::thread::Thread;
use crate::maintain::spawn_thread;
use crate::recover::{Recovered, Recoverer, Recovery};
use crate::scan::ScanMode;
use crate::segment::{DirLock, Files, Layout, Listing, MAX_READY, Pool, Segment};
use crate::vfs::{Access, RealVfs, Vfs};
use crate::{Dump, EntryId, Error, Follow, HardState, Lsn, Observer, ReadOnly, SegmentId, Wal};

/// How to create or open a log.
///
/// Set the options, then call [`open`](Self::open) if the log [`exists`](Self::exists), and [`create`](Self::create) if
/// not. A relative path is resolved once, so the log stays in its directory when the process changes its working
/// directory.
///
/// ```
/// # let tmp = tempfile::tempdir()?;
/// use oarlock_wal::{Batch, Entry, Options};
///
/// let dir = tmp.path().join("wal");
/// let log = Options::new().segment_size(8 << 20).create(&dir, b"member 1 of cluster 7")?;
/// let ticket = log.append(&Batch::of(&[Entry::new(1, 1, 0, "set x=1")]))?;
/// log.wait(ticket)?;
/// log.close()?;
///
/// let log = Options::new().open(&dir)?;
/// assert_eq!((log.metadata(), log.last_index()), ("member 1 of cluster 7".into(), 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    segment_size: u64,
    sync: bool,
    verify: bool,
    mmap: bool,
    /// `None` leaves it to the file system.
    maintainer: Option<bool>,
    log_id: Option<u64>,
    vfs: Arc<dyn Vfs>,
    observer: Option<Arc<dyn Observer>>,
}

/// In smaller segments the headers would take most of the space.
const MIN_SEGMENT: u64 = 32 << 10;
/// Larger segments could not be prepared in time.
const MAX_SEGMENT: u64 = 1 << 30;

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Options {
    /// The defaults: 64 MiB segments, every sync done, a thread for maintenance, the operating system's file system.
    #[must_use]
    pub fn new() -> Self {
        Self {
            segment_size: 64 << 20,
            sync: true,
            verify: false,
            mmap: true,
            maintainer: None,
            log_id: None,
            vfs: Arc::new(RealVfs),
            observer: None,
        }
    }

    /// Bytes after which the log rolls to a new segment. Defaults to 64 MiB, as in etcd. The value is clamped to
    /// between 32 KiB and 1 GiB, and rounded down to a multiple of 4 KiB. The first segments of a log are smaller: the
    /// first has 4 MiB, and each further one doubles in size.
    ///
    /// With small segments, compaction frees space sooner. The size may change each time the log is opened.
    ///
    /// # The largest entry and the largest batch
    ///
    /// A batch must fit into one segment of the full size; the smaller first segments do not limit it. The payloads of
    /// a batch, plus 32 bytes for each entry, can take **the segment size less 13 KiB**, less the log's metadata and
    /// the configuration in its newest snapshot mark, which every segment repeats. Metadata and marks in the batch
    /// count as payloads. The largest entry is a batch of one.
    ///
    /// [`Wal::batch_limit`] returns the limit of an open log. A batch that does not fit fails with [`Error::TooLarge`].
    /// So keep the size above the largest request that your service accepts, on every member.
    ///
    /// ```
    /// # let tmp = tempfile::tempdir()?;
    /// use oarlock_wal::{Batch, Entry, Error, Options};
    ///
    /// let log = Options::new().segment_size(64 << 10).create(tmp.path(), b"")?;
    /// let append = |index, len| log.append(&Batch::of(&[Entry::new(index, 1, 0, vec![0; len])]));
    /// assert!(append(1, (64 - 13) << 10).is_ok());
    /// assert!(matches!(append(2, (64 - 12) << 10), Err(Error::TooLarge { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn segment_size(mut self, bytes: u64) -> Self {
        self.segment_size = bytes;
        self
    }

    /// Whether opening reads every byte of the log. Off by default: opening then reads only the last segment and the
    /// footers of the others, which have checksums. Entries are checked when they are read.
    ///
    /// With the default, damage to an old entry is found later, when a follower or the state machine needs that entry.
    /// Turn this on where damage must be known at once and a slow start is acceptable.
    /// [`open_read_only`](Self::open_read_only) always reads everything.
    #[must_use]
    pub fn verify(mut self, on: bool) -> Self {
        self.verify = on;
        self
    }

    /// Whether entries are read through memory maps, without a copy. On by default.
    ///
    /// A block of a map that the disk cannot read ends the process with `SIGBUS`. Without maps, the log reads with
    /// `pread`, which is slower, and such a block is an [`Error::Corrupt`]; a disk that fails as a whole gives
    /// [`Error::Io`]. Opening, verifying and repairing always use `pread`, and so does a log on a file system that
    /// refuses maps.
    ///
    /// Under a limit on address space (`ulimit -v`), the maps of all logs take at most a quarter of what the rest of
    /// the process leaves. A log that needs more gives up its maps, and reads with `pread` for a while.
    #[must_use]
    pub fn mmap(mut self, on: bool) -> Self {
        self.mmap = on;
        self
    }

    /// Whether the log starts a thread that maintains it. On by default, except on a
    /// [simulated disk](Vfs::is_simulated).
    ///
    /// The thread prepares segments, marks an idle log within 100 ms and a busy one every 500 ms, and checks once a
    /// second that the directory is still there. It also removes the files that a long [`release`](Wal::release) has
    /// left. It ends when the log is closed, dropped or poisoned.
    ///
    /// Without it, call [`Wal::prepare`], [`Wal::finish_segment`] and [`Wal::idle`] yourself. Otherwise appends wait
    /// for new segments, and damage to anything that was written since the opening can look like a torn tail.
    #[must_use]
    pub fn maintainer(mut self, on: bool) -> Self {
        self.maintainer = Some(on);
        self
    }

    /// Skips every sync: [`Wal::wait`] returns at once, and a crash can lose everything. For tests and throw-away data;
    /// opening such a log logs a warning. Off by default.
    #[must_use]
    pub fn unsafe_no_fsync(mut self, on: bool) -> Self {
        self.sync = !on;
        self
    }

    /// Sets the id of a new log, for simulations that must be reproducible. Random by default, so that a segment of one
    /// log never passes for one of another.
    #[must_use]
    pub fn log_id(mut self, id: u64) -> Self {
        self.log_id = Some(id);
        self
    }

    /// The file system to use. [`RealVfs`] by default.
    #[must_use]
    pub fn vfs(mut self, vfs: Arc<dyn Vfs>) -> Self {
        self.vfs = vfs;
        self
    }

    /// Receives the durations of appends and syncs, and each roll. None by default.
    #[must_use]
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = Some(observer);
        self
    }

    /// Whether there is a log in `dir`. If [`create`](Self::create) was interrupted, there is none.
    ///
    /// # Errors
    /// [`Error::Io`] if the directory cannot be listed. A directory that does not exist is not an error.
    pub fn exists(&self, dir: impl AsRef<Path>) -> Result<bool, Error> {
        let listing = Listing::read(&*self.vfs, dir.as_ref())?;
        Ok(listing.is_some_and(|listing| !listing.segments.is_empty()))
    }

    /// Creates a log in `dir`, and the directory too. The log is durable when this returns; after a crash before that,
    /// there is none. `metadata` belongs to the owner, and [`Batch::metadata`](crate::Batch::metadata) replaces it.
    ///
    /// # Errors
    /// [`Error::AlreadyExists`], [`Error::Locked`], [`Error::NoSpace`], [`Error::Io`], or [`Error::TooLarge`] if the
    /// metadata takes more than a quarter of the first segment. If no thread can be started, the error is
    /// [`Error::Io`], and no log was created: try again.
    pub fn create(&self, dir: impl AsRef<Path>, metadata: &[u8]) -> Result<Wal, Error> {
        let dir = &self.absolute(dir.as_ref())?;
        if self.exists(dir)? {
            return Err(Error::AlreadyExists { dir: dir.into() });
        }

        self.vfs.create_dir_all(dir).map_err(Error::io("create directory", dir))?;
        let lock = self.lock(dir)?;
        if self.exists(dir)? {
            return Err(Error::AlreadyExists { dir: dir.into() });
        }
        let thread = self.thread(dir)?;

        let files = self.segment_files(Access::ReadWrite);
        let layout = self.layout(files, dir, self.log_id.unwrap_or_else(random_log_id));
        let first = SegmentId(1);
        let bytes = metadata.len() as u64;
        let limit = u64::from(layout.size(first) / 4);
        if bytes > limit {
            return Err(Error::TooLarge { bytes, limit });
        }

        let mut frames = Staging::default();
        let start = first_frame(first);
        let mut encoder =
            Encoder::new(&mut frames, ChecksumKey(layout.log_id), start, 0, Lsn::default());
        let metadata = bytes::Bytes::copy_from_slice(metadata);
        let checkpoint = Checkpoint::new(metadata, HardState::default(), EntryId::default(), None);
        encoder.checkpoint(&checkpoint);
        let (end, chain) = encoder.end();
        let segment = Arc::new(layout.make_first(first, frames.whole().unwrap_or_default())?);

        let mut state = crate::state::State::default();
        state.begin(&checkpoint);
        state.index.begin_segment(segment.clone());
        let end = Position { lsn: end, chain, last: EntryId::default() };
        // The segment was synced completely before it got its name.
        let proven = if self.sync { end.lsn } else { Lsn::default() };

        self.warn_if_unsafe(dir);
        log::info!("created the log {:016x} in {}", layout.log_id, dir.display());
        Wal::assemble(Parts {
            state,
            end,
            proven,
            active: segment,
            pool: Pool::new(layout, lock, first, Vec::new()),
            unfinished: Vec::new(),
            recovery: Recovery::default(),
            observer: self.observer.clone(),
            thread,
        })
    }

    /// Opens the log in `dir`, or creates one with `metadata` if there is none. A lost log cannot be told from one that
    /// was never created, so call [`open`](Self::open) if you know that one must exist.
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// let options = oarlock_wal::Options::new();
    /// options.open_or_create(dir.path(), b"first")?.close()?;
    /// assert_eq!(options.open_or_create(dir.path(), b"second")?.metadata(), "first");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As for [`open`](Self::open) and [`create`](Self::create).
    pub fn open_or_create(&self, dir: impl AsRef<Path>, metadata: &[u8]) -> Result<Wal, Error> {
        let dir = self.absolute(dir.as_ref())?;
        if self.exists(&dir)? { self.open(dir) } else { self.create(dir, metadata) }
    }

    /// Opens the log in `dir`. It checks the log, as thoroughly as [`verify`](Self::verify) says, sets a torn tail
    /// aside, and makes the rest durable before it returns.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::Locked`], [`Error::Corrupt`] and [`Error::UnknownVersion`] (nothing was changed),
    /// [`Error::NoSpace`] if recovery from a crash needs more space (free some and open again), [`Error::Io`], also if
    /// no thread can be started.
    pub fn open(&self, dir: impl AsRef<Path>) -> Result<Wal, Error> {
        let dir = &self.absolute(dir.as_ref())?;
        if !self.exists(dir)? {
            return Err(Error::NotFound { dir: dir.into() });
        }
        let lock = self.lock(dir)?;
        let thread = self.thread(dir)?;

        let files = self.segment_files(Access::ReadWrite);
        let mode = if self.verify { ScanMode::Everything } else { ScanMode::Footers };
        let recoverer = Recoverer::read(&files, dir, mode, self.sync)?;
        let Recovered { mut scan, report, spares } = recoverer.recover()?;
        report.log(dir);
        self.warn_if_unsafe(dir);

        let Some((active, _)) = scan.ends.last() else {
            return Err(Error::NotFound { dir: dir.into() });
        };
        let active = active.clone();
        let layout = self.layout(files, dir, active.key.0);

        self.remove_unwanted(&mut scan.ready, &layout)?;
        active.keep_open()?;
        for segment in &scan.ready {
            segment.keep_open()?;
        }

        let proven = if self.sync { scan.end.lsn } else { scan.proven };
        let pool = Pool::new(layout, lock, active.id, scan.ready);
        pool.adopt(&spares)?;
        Wal::assemble(Parts {
            end: scan.end,
            proven,
            pool,
            active,
            unfinished: scan.unfinished,
            state: scan.state,
            recovery: report,
            observer: self.observer.clone(),
            thread,
        })
    }

    /// Removes the prepared segments beyond `MAX_READY`, and those from the first one on that was prepared with a
    /// smaller segment size: even a checkpoint may not fit into it.
    fn remove_unwanted(&self, ready: &mut Vec<Arc<Segment>>, layout: &Layout) -> Result<(), Error> {
        let first_short = ready.iter().position(|segment| segment.size < layout.size(segment.id));
        let keep = first_short.unwrap_or(MAX_READY).min(MAX_READY);
        while ready.len() > keep
            && let Some(newest) = ready.pop()
        {
            newest.remove(&*self.vfs, &layout.dir, self.sync)?;
        }
        Ok(())
    }

    /// Opens the log in `dir` for reading, after checking every byte of it. It takes no lock, writes nothing and
    /// repairs nothing. [`ReadOnly::recovery`] reports a torn tail, or one that is being written.
    ///
    /// # Errors
    /// As [`open`](Self::open), but never [`Error::Locked`].
    pub fn open_read_only(&self, dir: impl AsRef<Path>) -> Result<ReadOnly, Error> {
        ReadOnly::open(self, &self.absolute(dir.as_ref())?)
    }

    /// Reads the records of the log in `dir` one by one, for people to read. Neither locks nor writes.
    ///
    /// # Errors
    /// As for [`open_read_only`](Self::open_read_only), but only the segments' headers and names are checked.
    pub fn dump(&self, dir: impl AsRef<Path>) -> Result<Dump, Error> {
        Dump::open(self.segment_files(Access::Read), &self.absolute(dir.as_ref())?)
    }

    /// Reads the batches of the log in `dir` while another process or thread writes them. Neither locks nor writes.
    ///
    /// ```
    /// # let tmp = tempfile::tempdir()?;
    /// # let dir = tmp.path().join("wal");
    /// use oarlock_wal::{Batch, Entry, FollowEvent, Options};
    ///
    /// let log = Options::new().create(&dir, b"member 1")?;
    /// let mut follow = Options::new().follow(&dir)?;
    /// while follow.poll()? != FollowEvent::Nothing {} // what was written before
    /// let _ = log.append(&Batch::of(&[Entry::new(1, 1, 0, "set x=1")]))?;
    /// assert!(matches!(follow.poll()?, FollowEvent::Batch(records) if records.len() == 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::Io`].
    pub fn follow(&self, dir: impl AsRef<Path>) -> Result<Follow, Error> {
        Follow::open(self.segment_files(Access::Read), &self.absolute(dir.as_ref())?)
    }

    pub(crate) fn files(&self) -> &Arc<dyn Vfs> {
        &self.vfs
    }

    pub(crate) fn absolute(&self, dir: &Path) -> Result<PathBuf, Error> {
        self.vfs.absolute(dir).map_err(Error::io("resolve", dir))
    }

    pub(crate) fn segment_files(&self, access: Access) -> Arc<Files> {
        Files::new(self.vfs.clone(), access, self.mmap)
    }

    fn layout(&self, files: Arc<Files>, dir: &Path, log_id: u64) -> Layout {
        let size = self.segment_size.clamp(MIN_SEGMENT, MAX_SEGMENT) & !u64::from(BLOCK - 1);
        Layout { files, dir: dir.into(), log_id, segment_size: size as u32, sync: self.sync }
    }

    pub(crate) fn lock(&self, dir: &Path) -> Result<DirLock, Error> {
        DirLock::take(&*self.vfs, dir)
    }

    fn thread(&self, dir: &Path) -> Result<Option<Thread>, Error> {
        let is_wanted = self.maintainer.unwrap_or_else(|| !self.vfs.is_simulated());
        is_wanted.then(|| spawn_thread(dir)).transpose()
    }

    fn warn_if_unsafe(&self, dir: &Path) {
        if !self.sync {
            log::warn!(
                "UNSAFE: fsync is off for the log in {}: a crash or power loss will lose acknowledged data",
                dir.display()
            );
        }
    }
}

fn random_log_id() -> u64 {
    getrandom::u64().expect("the system has random numbers")
}
