//! Prepares segments ahead, so that an append that needs a new one neither writes zeros nor syncs.
//!
//! The pool does not know the entries: the index decides which segments are released.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::{DirLock, Files, Segment, Target, Urgency};
use crate::format::{FRAMES_START, SegmentHeader};
use crate::vfs::{Access, is_out_of_descriptors};
use crate::{Error, SegmentId};

/// How many segments [`Pool::fill`] keeps ready. At full speed, one is used up while the next is prepared.
pub(crate) const READY: usize = 2;

/// How many prepared segments an opening takes over. A crash can leave more, if it loses the writes to many.
pub(crate) const MAX_READY: usize = 8;

/// How many released segments are kept as spares. Segments are released several at a time and used one by one.
pub(crate) const MAX_SPARES: usize = 4;

/// The size of the first segment of a log, unless the full size is smaller. Sizes double from there.
const FIRST_SEGMENT_SIZE: u32 = 4 << 20;

/// Where and how segments are created.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) files: Arc<Files>,
    pub(crate) dir: PathBuf,
    pub(crate) log_id: u64,
    /// The size of a segment; the first ones are smaller.
    pub(crate) segment_size: u32,
    pub(crate) sync: bool,
}

impl Layout {
    /// The size of segment `id`. The first ones are smaller, so that creating a log does not write 64 MiB of zeros.
    pub(crate) fn size(&self, id: SegmentId) -> u32 {
        let doublings = id.0.saturating_sub(1).min(8);
        FIRST_SEGMENT_SIZE
            .checked_shl(doublings)
            .map_or(self.segment_size, |size| size.min(self.segment_size))
    }

    fn target(&self, id: SegmentId, recycled: bool) -> Target<'_> {
        let header = SegmentHeader { log_id: self.log_id, id, size: self.size(id), recycled };
        Target {
            files: &self.files,
            dir: &self.dir,
            header,
            sync: self.sync,
            replaces: false,
            defers_dir_sync: true,
        }
    }

    /// Creates the first segment of a log, with `frames` at its head.
    pub(crate) fn make_first(&self, id: SegmentId, frames: &[u8]) -> Result<Segment, Error> {
        let segment = self.make(id, frames, || Urgency::Offline)?;
        self.sync_dir().map(|()| segment)
    }

    /// Fails with [`Error::NotPrepared`] if no descriptor is free to open the directory. Only that may be retried.
    fn sync_dir(&self) -> Result<(), Error> {
        if !self.sync {
            return Ok(());
        }
        self.files.vfs.sync_dir(&self.dir).map_err(|source| {
            if is_out_of_descriptors(&source) {
                Error::NotPrepared { path: self.dir.clone(), source }
            } else {
                Error::io("sync", &self.dir)(source)
            }
        })
    }

    fn make(
        &self,
        id: SegmentId,
        frames: &[u8],
        urgency: impl Fn() -> Urgency,
    ) -> Result<Segment, Error> {
        self.target(id, false).make(urgency, |file| file.write_all_at(frames, FRAMES_START.into()))
    }
}

/// Sums over the prepared segments.
#[derive(Debug)]
pub(crate) struct Totals {
    pub(crate) segments: u64,
    pub(crate) file_bytes: u64,
    /// The bytes that frames can take.
    pub(crate) frame_bytes: u64,
}

/// What has become of the file of a released segment.
#[derive(Debug)]
enum Retired {
    Removed,
    Spare(PathBuf),
}

/// The prepared segments behind the active one, oldest first.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) layout: Layout,
    pub(crate) lock: DirLock,
    /// Whether the log is being closed, so that no segment is prepared ahead.
    is_closing: AtomicBool,
    ready: Mutex<VecDeque<Arc<Segment>>>,
    /// The number of the segment to be prepared next. Locked while one is being prepared.
    next: Mutex<Option<SegmentId>>,
    /// That segment, if it is complete, but no descriptor was free to sync its name.
    unsynced_segment: Mutex<Option<Segment>>,
    /// The last retirement, until the directory is synced.
    unsynced_retirement: Mutex<Option<Retired>>,
    /// How many appends wait for a segment.
    waiting: AtomicU64,
    /// Whether appends have filled a segment since the log was opened.
    has_rolled: AtomicBool,
    /// Files of the full size that were segments before.
    spares: Mutex<Vec<PathBuf>>,
    /// How many segments were recycled.
    recycled: AtomicU64,
    /// Whether the last [`fill`](Self::fill) has failed for lack of space or descriptors.
    is_disk_full: AtomicBool,
    /// The free bytes of the active segment when they could last be read on a full disk.
    active_free: AtomicU64,
}

impl Pool {
    /// `ready` are the prepared segments behind the active one, `last`.
    pub(crate) fn new(
        layout: Layout,
        lock: DirLock,
        last: SegmentId,
        ready: Vec<Arc<Segment>>,
    ) -> Self {
        let next = ready.last().map_or(last, |segment| segment.id).next();
        let active_free = AtomicU64::new(layout.size(last).into());
        Self {
            layout,
            lock,
            is_closing: AtomicBool::new(false),
            ready: Mutex::new(ready.into()),
            next: Mutex::new(next),
            waiting: AtomicU64::new(0),
            has_rolled: AtomicBool::new(false),
            unsynced_segment: Mutex::default(),
            unsynced_retirement: Mutex::default(),
            spares: Mutex::default(),
            recycled: AtomicU64::new(0),
            is_disk_full: AtomicBool::new(false),
            active_free,
        }
    }

    /// Takes over the spares of an earlier process that have the right length, up to the limit. Removes the others.
    pub(crate) fn adopt(&self, names: &[OsString]) -> Result<(), Error> {
        let Layout { files, dir, segment_size, .. } = &self.layout;
        let vfs = &*files.vfs;
        let mut spares = self.spares.lock();
        for path in names.iter().map(|name| dir.join(name)) {
            let len = vfs.open(&path, Access::Read).and_then(|file| file.len());
            let good = len.is_ok_and(|len| len == u64::from(*segment_size));
            if good && spares.len() < MAX_SPARES {
                spares.push(path);
            } else {
                vfs.remove(&path).map_err(Error::io("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Takes back a released segment: keeps it as a spare if possible, else removes it. A segment that a reader uses is
    /// removed, and its bytes stay readable while they are held (W5). The previous retirement must be
    /// [durable](Self::sync_retirement).
    pub(crate) fn retire(&self, mut segment: Arc<Segment>) -> Result<(), Error> {
        let vfs = &*self.layout.files.vfs;
        self.lock.check()?;

        let wanted =
            segment.size == self.layout.segment_size && self.spares.lock().len() < MAX_SPARES;
        // If this is the last reference, no new reader can appear.
        let is_reusable =
            wanted && Arc::get_mut(&mut segment).is_some_and(|owned| !owned.is_viewed());
        let retired = if is_reusable {
            Retired::Spare(segment.rename_to_spare(vfs)?)
        } else {
            segment.remove_lazily(vfs)?;
            Retired::Removed
        };

        *self.unsynced_retirement.lock() = Some(retired);
        self.sync_retirement().map(drop)
    }

    /// Makes the last retirement durable. Returns false if no descriptor is free for that.
    pub(crate) fn sync_retirement(&self) -> Result<bool, Error> {
        let mut unsynced = self.unsynced_retirement.lock();
        let Some(retired) = unsynced.take() else { return Ok(true) };
        match self.layout.sync_dir() {
            Err(Error::NotPrepared { .. }) => {
                *unsynced = Some(retired);
                return Ok(false);
            }
            synced => synced?,
        }

        if let Retired::Spare(spare) = retired {
            self.spares.lock().push(spare);
        }
        Ok(true)
    }

    /// The next segment, and whether it was prepared; if not, this call created it.
    pub(crate) fn take(&self) -> Result<(Arc<Segment>, bool), Error> {
        self.has_rolled.store(true, Ordering::Relaxed);
        let ready = self.ready.lock().pop_front();
        if let Some(segment) = ready {
            return Ok((self.named(segment)?, true));
        }

        let mut next = self.urgently(|| self.next.lock()); // waits for a preparation that is under way
        let ready = self.ready.lock().pop_front();
        if let Some(segment) = ready {
            return Ok((self.named(segment)?, true));
        }
        Ok((self.make(&mut next, || Urgency::Awaited)?, false))
    }

    /// The prepared `segment`, or a new one in its place if it was deleted while it waited (W10). A name that another
    /// file has taken is not reused.
    fn named(&self, segment: Arc<Segment>) -> Result<Arc<Segment>, Error> {
        let Some(path) = segment.lost_name().map(PathBuf::from) else { return Ok(segment) };
        self.lock.check()?;
        let id = segment.id;
        drop(segment); // frees its space

        log::warn!(
            "{} was deleted before the log has reached it, and is made again",
            path.display()
        );
        let made = self.layout.make(id, &[], || Urgency::Awaited);
        let durable = made.and_then(|made| self.layout.sync_dir().map(|()| made));
        durable.map(Arc::new).map_err(|error| {
            log::error!("{} cannot be made again: {error:?}", path.display());
            Error::Displaced { path }
        })
    }

    /// Prepares segments until [`READY`] are ready; returns how many it prepared.
    pub(crate) fn fill(&self) -> Result<usize, Error> {
        let mut made = 0;
        loop {
            let mut next = self.next.lock();
            if self.ready.lock().len() >= READY {
                self.is_disk_full.store(false, Ordering::Relaxed);
                return Ok(made);
            }

            let made_now = self.make(&mut next, || self.urgency());
            let has_failed = matches!(made_now, Err(Error::NotPrepared { .. }));
            if has_failed && self.urgency() == Urgency::Unwanted {
                return Err(Error::Closed);
            }
            let segment = made_now.inspect_err(|error| {
                self.is_disk_full.store(error.is_shortage(), Ordering::Relaxed);
            })?;

            self.ready.lock().push_back(segment);
            made += 1;
            MutexGuard::unlock_fair(next); // gives the lock to an append that waits for this segment
        }
    }

    /// Ends the preparation that is under way early, because closing waits for it.
    pub(crate) fn stop_filling(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Runs `work`, for which an append waits. Meanwhile, segments get no more zeros.
    pub(crate) fn urgently<T>(&self, work: impl FnOnce() -> T) -> T {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let done = work();
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        done
    }

    fn urgency(&self) -> Urgency {
        // A new log has no segment ready either, but nothing shows yet that its appends outrun the zeros.
        let is_behind = self.has_rolled.load(Ordering::Relaxed) && self.ready.lock().is_empty();
        if self.is_closing() {
            Urgency::Unwanted
        } else if is_behind || self.waiting.load(Ordering::Relaxed) > 0 {
            Urgency::Awaited
        } else {
            Urgency::Ahead
        }
    }

    fn make(
        &self,
        next: &mut Option<SegmentId>,
        urgency: impl Fn() -> Urgency,
    ) -> Result<Arc<Segment>, Error> {
        let id = next.ok_or(Error::Exhausted)?;
        self.lock.check()?;

        let unsynced = self.unsynced_segment.lock().take();
        let segment = if let Some(segment) = unsynced {
            segment
        } else if let Some(segment) = self.recycle(id, &urgency)? {
            segment
        } else {
            self.layout.make(id, &[], urgency)?
        };

        if let Err(error) = self.layout.sync_dir() {
            *self.unsynced_segment.lock() = error.is_shortage().then_some(segment);
            return Err(error);
        }
        *next = id.next();
        Ok(Arc::new(segment))
    }

    fn recycle(
        &self,
        id: SegmentId,
        urgency: impl Fn() -> Urgency,
    ) -> Result<Option<Segment>, Error> {
        let target = self.layout.target(id, true);
        if target.header.size != self.layout.segment_size {
            return Ok(None);
        }

        while let Some(spare) = self.next_spare() {
            let recycled = target.recycle(&spare, &urgency);
            if let Err(Error::NotPrepared { source, .. }) = &recycled
                && is_out_of_descriptors(source)
            {
                self.spares.lock().push(spare);
            }
            if let Some(made) = recycled? {
                self.recycled.fetch_add(1, Ordering::Relaxed);
                return Ok(Some(made));
            }
        }
        Ok(None)
    }

    fn next_spare(&self) -> Option<PathBuf> {
        self.spares.lock().pop() // the lock is not held during disk operations
    }

    /// How many segments were recycled, and how many spares there are.
    pub(crate) fn spares(&self) -> (u64, u64) {
        (self.recycled.load(Ordering::Relaxed), self.spares.lock().len() as u64)
    }

    /// The largest size of metadata, and of a snapshot's configuration. Both are repeated at the head of every segment,
    /// also of the smallest.
    pub(crate) fn metadata_limit(&self) -> u64 {
        let ready = self.ready.lock().iter().map(|s| s.size).min().unwrap_or(u32::MAX);
        u64::from(ready.min(FIRST_SEGMENT_SIZE).min(self.layout.segment_size) / 4)
    }

    /// The room that is left, if the disk is full. `active_free` reads that of the active segment, if it can.
    pub(crate) fn space_on_full_disk(
        &self,
        active_free: impl FnOnce() -> Option<u64>,
    ) -> Option<u64> {
        if !self.is_disk_full.load(Ordering::Relaxed) {
            return None;
        }

        if let Some(free) = active_free() {
            self.active_free.store(free, Ordering::Relaxed);
        }
        Some(self.active_free.load(Ordering::Relaxed) + self.totals().frame_bytes)
    }

    pub(crate) fn totals(&self) -> Totals {
        let ready = self.ready.lock();
        Totals {
            segments: ready.len() as u64,
            file_bytes: ready.iter().map(|segment| u64::from(segment.size)).sum(),
            frame_bytes: ready.iter().map(|segment| segment.capacity()).sum(),
        }
    }
}
