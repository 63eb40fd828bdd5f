//! A segment: one file of the log, of fixed length, every block of it written or reserved before its first use.
//!
//! A segment knows its header, mark slots and footer, but not which of its entries are live.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::copy_io_error;
use crate::format::{
    ChecksumKey, FRAMES_START, Footer, FooterState, Position, SegmentHeader, Slot, SlotState,
    Trailer, read_frame_from,
};
use crate::vfs::{File, Vfs, ZEROS, is_name_lost};
use crate::{Damage, Error, Lsn, SegmentId};

mod files;
pub(crate) use files::Files;

mod lock;
use files::SegmentFile;
pub(crate) use lock::{CHECK_PERIOD, DirLock};

mod make;
use make::{Target, Urgency};

mod salvaged;
pub(crate) use salvaged::Salvaged;

mod pool;
pub(crate) use pool::{Layout, MAX_READY, Pool};

mod window;
pub(crate) use window::Window;

mod survey;
pub(crate) use survey::{LOCK, Listing, SPARE, Surveyed, open, survey};

/// A segment file. The index knows its entries.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    /// Length of the file.
    pub(crate) size: u32,
    /// Whether the file was another segment before: the bytes behind the frames are not zero then.
    pub(crate) recycled: bool,
    pub(crate) key: ChecksumKey,
    file: SegmentFile,
    /// Locked during each sync, and while a slot or the footer is written. Appends and reads never take it.
    sync_state: Mutex<SyncState>,
}

/// What the threads that sync a segment share.
#[derive(Debug, Default)]
struct SyncState {
    /// The last mark slot written.
    slot: Option<Slot>,
    /// Whether this process has made the footer durable. It is written only once, because readers then look entries up
    /// in it.
    has_footer: bool,
    /// The first operation under this lock that has failed.
    failure: Option<(&'static str, io::Error)>,
}

impl Segment {
    /// An existing segment, with its newest mark slot.
    fn new(
        files: &Arc<Files>,
        header: SegmentHeader,
        path: PathBuf,
        file: Box<dyn File>,
        slot: Option<Slot>,
    ) -> Self {
        let SegmentHeader { log_id, id, size, recycled } = header;
        let sync_state = Mutex::new(SyncState { slot, ..SyncState::default() });
        let file = SegmentFile::new(files, path, file);
        Self { id, size, recycled, key: ChecksumKey(log_id), file, sync_state }
    }

    /// Creates a segment with what `fill` writes, durably and in one step.
    pub(crate) fn create_filled(
        files: &Arc<Files>,
        dir: &Path,
        header: SegmentHeader,
        fill: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> Result<(), Error> {
        let target =
            Target { files, dir, header, sync: true, replaces: false, defers_dir_sync: false };
        target.make(|| Urgency::Offline, fill).map(drop)
    }

    fn path(&self) -> &Path {
        &self.file.path
    }

    /// The open file. While it is held, writes and syncs of this segment use the same descriptor.
    pub(crate) fn open_file(&self) -> Result<Arc<dyn File>, Error> {
        self.file.get().map_err(|source| self.failed("open", source))
    }

    /// Keeps the file open like that of a new segment, because it is going to be written.
    pub(crate) fn keep_open(&self) -> Result<(), Error> {
        self.file.renew().map_err(|source| self.failed("open", source))
    }

    /// The file's path, if that is known to name another file or none.
    pub(crate) fn lost_name(&self) -> Option<&Path> {
        let has_name = self.file.get().and_then(|file| file.has_name(self.path()));
        is_name_lost(has_name).then(|| self.path())
    }

    /// Replaces the segment with a copy that has the frames up to the end of `unproven`, zeros behind them, and a mark
    /// slot for `durable`, or else the newest slot. The slot never says that the log was closed.
    ///
    /// Frames are never overwritten in place. A power cut during the write could destroy acknowledged frames, even if
    /// the same bytes are written. Nor are torn frames zeroed in place: if this process died before its sync, or the
    /// sync failed, the next process would see zeros in the page cache while the disk still had the old bytes.
    pub(crate) fn replace(
        &self,
        dir: &Path,
        unproven: Range<u32>,
        durable: Option<Position>,
        sync: bool,
    ) -> Result<(), Error> {
        let header =
            SegmentHeader { log_id: self.key.0, id: self.id, size: self.size, recycled: false };

        let before = self.sync_state.lock().slot;
        let counter = before.map_or(0, |slot| slot.counter) + 1;
        let before = before.map(|slot| Slot { clean: false, ..slot });
        let slot = durable.map(|durable| Slot { counter, durable, clean: false }).or(before);

        let _open = self.open_file()?;
        let target = Target {
            files: &self.file.files,
            dir,
            header,
            sync,
            replaces: true,
            defers_dir_sync: false,
        };

        let made = target.make(|| Urgency::Offline, |file| self.fill_copy(file, unproven, slot));
        made.map(drop).map_err(|error| match error {
            // A failed read of this segment is reported as such.
            Error::NotPrepared { path, source } => {
                source.downcast().unwrap_or_else(|source| Error::NotPrepared { path, source })
            }
            error => error,
        })
    }

    /// Writes this segment's frames, and then `slot`, to the file that replaces it.
    fn fill_copy(&self, to: &dyn File, unproven: Range<u32>, slot: Option<Slot>) -> io::Result<()> {
        self.copy_frames(unproven, to)?;
        let Some(slot) = slot else { return Ok(()) };
        to.write_all_at(&slot.encode(self.key, self.id), u64::from(slot.offset()))
    }

    /// Copies the frames up to the end of `unproven`, and checks those in that range. After a failed sync they may have
    /// been only in the page cache, which may have dropped them since the scan (W15).
    fn copy_frames(&self, unproven: Range<u32>, to: &dyn File) -> io::Result<()> {
        let mut window = Window::default();
        let mut at = FRAMES_START;
        while at < unproven.end {
            let bytes = if at < unproven.start {
                window.piece(self, at..unproven.start)
            } else {
                window.batches(self, at..unproven.end).and_then(|bytes| self.intact(bytes, at))
            };
            for piece in bytes.map_err(io::Error::other)?.chunks(ZEROS.len()) {
                to.write_all_at(piece, at.into())?;
                at += piece.len() as u32;
            }
        }
        Ok(())
    }

    /// The intact frames with which `bytes`, read at `offset`, begin. There must be one.
    fn intact<'a>(&self, bytes: &'a [u8], offset: u32) -> Result<&'a [u8], Error> {
        let start = Lsn::new(self.id, offset);
        let mut len = 0;
        while let Ok(frame) = read_frame_from(&bytes[len..], self.key, start.plus(len)) {
            len += frame.len();
        }
        if len > 0 { Ok(&bytes[..len]) } else { Err(self.changed(offset)) }
    }

    fn changed(&self, offset: u32) -> Error {
        let cause = format!(
            "the bytes at offset {offset} have changed since they were checked, as happens to a write that the disk \
             has failed: try again"
        );
        self.failed("recover", io::Error::new(io::ErrorKind::InvalidData, cause))
    }

    /// Removes the file, durably. Existing readers can continue.
    pub(crate) fn remove(&self, vfs: &dyn Vfs, dir: &Path, sync: bool) -> Result<(), Error> {
        vfs.remove(self.path()).map_err(Error::io("remove", self.path()))?;
        if sync { vfs.sync_dir(dir).map_err(Error::io("sync", dir)) } else { Ok(()) }
    }

    /// Removes the file, for callers that do not need its space at once (W9). The caller syncs the directory.
    fn remove_lazily(&self, vfs: &dyn Vfs) -> Result<(), Error> {
        vfs.remove_lazily(self.path()).map_err(Error::io("remove", self.path()))
    }

    /// Renames the file to that of a spare. Once the directory is synced, no crash brings it back as this segment, so
    /// it may be overwritten.
    fn rename_to_spare(&self, vfs: &dyn Vfs) -> Result<PathBuf, Error> {
        let spare = self.path().with_extension(SPARE);
        vfs.rename(self.path(), &spare).map_err(Error::io("rename", self.path()))?;
        Ok(spare)
    }

    /// Whether any reader holds bytes of the file.
    pub(crate) fn is_viewed(&mut self) -> bool {
        self.file.is_viewed()
    }

    /// Bytes that frames can take.
    pub(crate) fn capacity(&self) -> u64 {
        u64::from(self.size - FRAMES_START)
    }

    pub(crate) fn write(&self, bytes: &[u8], offset: u32) -> Result<(), Error> {
        let fits = self.check_fits(bytes.len(), offset);
        let written = fits.and_then(|()| self.file.get()?.write_all_at(bytes, u64::from(offset)));
        written.map_err(|source| self.failed("write to", source))
    }

    /// Writes consecutive pieces with one call.
    pub(crate) fn write_pieces(
        &self,
        pieces: &mut [IoSlice<'_>],
        offset: u32,
    ) -> Result<(), Error> {
        let fits = self.check_fits(pieces.iter().map(|piece| piece.len()).sum(), offset);
        let written =
            fits.and_then(|()| self.file.get()?.write_all_vectored_at(pieces, u64::from(offset)));
        written.map_err(|source| self.failed("write to", source))
    }

    /// A segment never grows: a file longer than its header says is damage. Callers have checked the length; if one has
    /// not, the write fails here, and the log is not damaged.
    fn check_fits(&self, len: usize, offset: u32) -> io::Result<()> {
        let fits = offset as usize + len <= self.size as usize;
        if fits { Ok(()) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    pub(crate) fn read(&self, buf: &mut [u8], offset: u32) -> Result<(), Error> {
        self.file.files.read(&*self.open_file()?, self.path(), Lsn::new(self.id, offset), buf)
    }

    /// Makes all earlier writes durable. It waits for a slot or a footer that another thread is writing.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.unless_failed(|_| self.sync_file())
    }

    /// Runs `work`, which may sync, under the lock. Once any such work has failed, all later work fails (W15).
    ///
    /// Linux reports a failed writeback once for each open file: to one sync, or on NFS to a write. Another thread's
    /// sync then succeeds, perhaps before the first thread has poisoned the log.
    fn unless_failed<T>(
        &self,
        work: impl FnOnce(&mut SyncState) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut state = self.sync_state.lock();
        if let Some((op, source)) = &state.failure {
            return Err(self.failed(op, copy_io_error(source)));
        }

        let done = work(&mut state);
        if let Err(Error::Io { op, source, .. }) = &done {
            state.failure = Some((op, copy_io_error(source)));
        }
        done
    }

    /// The caller runs within [`unless_failed`](Self::unless_failed).
    fn sync_file(&self) -> Result<(), Error> {
        self.open_file()?.sync_data().map_err(|source| self.failed("sync", source))
    }

    /// Wraps an I/O error. Unlike `Error::io`, it copies the path only after a failure.
    #[cold]
    pub(crate) fn failed(&self, op: &'static str, source: io::Error) -> Error {
        Error::Io { op, path: self.path().into(), source }
    }

    /// The durable position in the newest slot of this segment.
    pub(crate) fn slot_mark(&self) -> Lsn {
        self.sync_state.lock().slot.map_or(Lsn::default(), |slot| slot.durable.lsn)
    }

    /// Writes and syncs a mark slot, unless the newest one already covers `durable`. `clean` says that no frame follows
    /// `durable`. Because each slot is synced before the other is written, a crash can tear only one, with the header
    /// copy in its block. Returns whether it wrote.
    pub(crate) fn write_slot(&self, durable: Position, clean: bool) -> Result<bool, Error> {
        self.unless_failed(|SyncState { slot, .. }| {
            let wrote = self.put_slot(slot, durable, clean)?;
            if wrote {
                self.sync_file()?;
            }
            Ok(wrote)
        })
    }

    /// Marks the log as open from `durable` on. First writes and syncs the newest slot again, and then the new one.
    ///
    /// After a process died, or its sync failed, its last slot may be in the page cache only. If another slot were
    /// written before that one is durable, a crash could tear both.
    pub(crate) fn reopen(&self, durable: Position, sync: bool) -> Result<(), Error> {
        let _open = self.open_file()?;
        self.unless_failed(|SyncState { slot, .. }| {
            if sync && let Some(newest) = &*slot {
                self.rewrite_slot(newest)?;
                self.sync_file()?;
            }

            let wrote = self.put_slot(slot, durable, false)?;
            if wrote && sync {
                self.sync_file()?;
            }
            Ok(())
        })
    }

    /// Writes the newest slot again in its place, unless the other slot is damaged. A damaged slot was being written
    /// after `newest`, so `newest` is synced already; and as the only valid slot it must not be put at risk.
    fn rewrite_slot(&self, newest: &Slot) -> Result<(), Error> {
        let other = Slot { counter: newest.counter + 1, ..*newest }.offset();
        let mut bytes = [0; Slot::LEN];
        self.read(&mut bytes, other)?;
        if Slot::decode(&bytes, self.key, Lsn::new(self.id, other)) == SlotState::Damaged {
            return Ok(());
        }
        self.write(&newest.encode(self.key, self.id), newest.offset())
    }

    /// Writes the existing footer and the newest slot again, and syncs them. A process that died while it wrote them
    /// may have left them in the page cache only. A footer that the index uses must still be intact (W15).
    pub(crate) fn rewrite_footer(&self, trailer: &Trailer, is_used: bool) -> Result<(), Error> {
        let _open = self.open_file()?;
        let mut footer = vec![0; (self.size - trailer.table()) as usize];
        self.read(&mut footer, trailer.table())?;

        let end = &footer[footer.len().saturating_sub(Trailer::LEN)..];
        let found = Trailer::decode(end, self.key, self.id, self.size);
        let is_intact = found == FooterState::Valid(*trailer)
            && trailer.terms(&footer, self.key, self.id).is_some();
        if is_used && !is_intact {
            return Err(self.changed(trailer.table()));
        }

        self.unless_failed(|SyncState { slot, .. }| {
            self.write(&footer, trailer.table())?;
            if let Some(newest) = &*slot {
                self.rewrite_slot(newest)?;
            }
            self.sync_file()
        })
    }

    /// Writes the next slot without a sync, unless `slot` already says the same. Returns whether it wrote.
    fn put_slot(
        &self,
        slot: &mut Option<Slot>,
        durable: Position,
        clean: bool,
    ) -> Result<bool, Error> {
        if slot.is_some_and(|slot| slot.durable.lsn >= durable.lsn && slot.clean == clean) {
            return Ok(false);
        }
        let next = Slot { counter: slot.map_or(0, |slot| slot.counter) + 1, durable, clean };
        self.write(&next.encode(self.key, self.id), next.offset())?;
        *slot = Some(next);
        Ok(true)
    }

    /// Writes the footer of a sealed segment, if there is space for it, and a slot that names a later segment. One sync
    /// makes both durable; a crash may lose either. Returns whether there was anything to write.
    ///
    /// All entries in the footer must be durable, and so must the head of the next segment. The caller holds the
    /// [open file](Self::open_file).
    pub(crate) fn finish(&self, footer: Option<&Footer>, durable: Position) -> Result<bool, Error> {
        self.unless_failed(|SyncState { slot, has_footer, .. }| {
            let footer = footer.filter(|_| !*has_footer);
            let footer = footer.and_then(|footer| footer.encode(self.key, self.id, self.size));
            if let Some((at, bytes)) = &footer {
                self.write(bytes, *at)?;
            }

            let wrote_slot = self.put_slot(slot, durable, false)?;
            let wrote = wrote_slot || footer.is_some();
            if wrote {
                self.sync_file()?;
            }
            *has_footer |= footer.is_some();
            Ok(wrote)
        })
    }

    /// Whether the newest slot says that the log was closed here.
    pub(crate) fn closed(&self) -> bool {
        self.sync_state.lock().slot.is_some_and(|slot| slot.clean)
    }

    /// The bytes from `start` to `end` in the segment's map, or `None` if they have to be [copied](Self::copy). They
    /// must have been written completely. It does not wait for the disk.
    #[inline]
    pub(crate) fn view(&self, start: u32, end: u32) -> Result<Option<Bytes>, Error> {
        let view = self.file.view(start, self.len_of(start, end)?);
        view.map_err(|source| self.failed("map", source))
    }

    /// The bytes from `start` to `end`, read with `pread`.
    pub(crate) fn copy(&self, start: u32, end: u32) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; self.len_of(start, end)? as usize];
        self.read(&mut bytes, start).map(|()| bytes)
    }

    /// The length of a range. It was checked when it was recorded, but the disk may have changed it since.
    #[inline]
    fn len_of(&self, start: u32, end: u32) -> Result<u32, Error> {
        let len = end.checked_sub(start).filter(|_| end <= self.size);
        len.ok_or_else(|| Error::corrupt(self.id, start, Damage::Bounds { found: end }))
    }

    /// An error if the file's length is wrong.
    pub(crate) fn check_length(&self) -> Result<(), Error> {
        let found =
            self.open_file()?.len().map_err(Error::io("read the length of", self.path()))?;
        let expected = u64::from(self.size);
        if found == expected {
            Ok(())
        } else {
            let damage = Damage::Length { expected, found };
            Err(Error::corrupt(self.id, expected.min(found), damage))
        }
    }
}
