//! Every state that a crash can leave, and how opening repairs it.
//!
//! A crash during recovery, at any step, leaves a state that the next opening repairs in the same way. A torn tail is
//! copied durably before it is removed. The valid frames are written to a new file without the tail, which then
//! replaces the segment in one step.
//!
//! After a killed process, the page cache shows written bytes like durable ones. So recovery does not trust anything it
//! reads to be durable: it replaces files only with durable ones, and writes slots and footers again.
//!
//! This module does not tell a torn tail from damage: `scan` has decided that before.

use std::cmp::Ordering;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::format::{FRAMES_START, FooterState};
use crate::scan::{Scan, ScanMode, TornBytes, scan};
use crate::segment::{Files, Listing, Segment, Surveyed, survey};
use crate::vfs::{Access, File, Vfs};
use crate::{EntryId, Error, SegmentId};

/// What opening the log found, and what it repaired.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// One or more batches that a crash cut off. None of them is known to have been durable.
    pub torn: Option<TornTail>,
    /// The last entry of the log.
    pub last: EntryId,
    /// Valid bytes that were not proven to be durable. They were written again and synced, because a killed process
    /// leaves its unsynced writes readable.
    pub rewritten: u64,
    /// Removed temporary files of segments that were being prepared.
    pub temporaries: Vec<OsString>,
    /// Copies of the segment header that are invalid while another copy is valid, by segment and offset. No crash
    /// damages the first copy: if it is listed here, check the disk.
    pub damaged_headers: Vec<(SegmentId, u32)>,
    /// Segments with a footer that was complete and is now invalid, or that contradicts the frames. Nothing is lost:
    /// the segment was read instead, and the footer is written again. No crash causes this, so check the disk.
    pub damaged_footers: Vec<SegmentId>,
    /// Files in the directory that do not belong to the log. They were not touched.
    pub unknown: Vec<OsString>,
}

/// The partial write that a crash left at the end of a log. It was cut off, and copied to files beside the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TornTail {
    /// The segment in which the tail begins.
    pub segment: SegmentId,
    /// The offset of the tail in that file.
    pub offset: u64,
    /// The length of the tail in bytes: in each segment, from the first invalid byte to the last that is not zero.
    pub bytes: u64,
    /// The copies, one for each segment. Empty if the log was opened read-only.
    pub set_aside: Vec<PathBuf>,
}

impl Recovery {
    pub(crate) fn of(surveyed: &[Surveyed], listing: &Listing, scan: &Scan) -> Self {
        let damaged = surveyed
            .iter()
            .flat_map(|one| one.damaged_headers.iter().map(|offset| (one.segment.id, *offset)));
        Self {
            temporaries: listing.temporaries.clone(),
            unknown: listing.unknown.clone(),
            damaged_headers: damaged.collect(),
            damaged_footers: scan.damaged_footers.clone(),
            torn: TornTail::of(&scan.torn_bytes),
            last: scan.end.last,
            ..Self::default()
        }
    }

    /// Logs the findings for the operator.
    pub(crate) fn log(&self, dir: &Path) {
        let dir = dir.display();
        if let Some(torn) = &self.torn {
            let TornTail { segment, offset, bytes, set_aside } = torn;
            let to =
                set_aside.first().map(|path| format!(" to {}", path.display())).unwrap_or_default();
            log::warn!(
                "a crash tore the end of the log in {dir}: {bytes} bytes from {segment}, offset {offset} were cut \
                 off and copied{to}; none of them is known to have been durable"
            );
        }

        for (segment, offset) in &self.damaged_headers {
            log::warn!(
                "a copy of the header of {dir}/{segment}, at offset {offset}, is damaged, and another one is used: \
                 check the disk"
            );
        }
        for segment in &self.damaged_footers {
            log::warn!(
                "the footer of {dir}/{segment} is damaged, and is written again: check the disk"
            );
        }
        for name in &self.unknown {
            log::warn!("{dir}/{} does not belong to the log, and is ignored", name.display());
        }

        let Self { last, rewritten, .. } = self;
        log::info!("opened the log in {dir}, which ends at {last}");
        log::debug!("synced the last {rewritten} bytes of the log in {dir} again, as a precaution");
    }
}

impl TornTail {
    pub(crate) fn of(torn_bytes: &[TornBytes]) -> Option<Self> {
        let first = torn_bytes.first()?;
        Some(Self {
            segment: first.segment.id,
            offset: first.start.into(),
            bytes: torn_bytes.iter().map(|part| u64::from(part.end - part.start)).sum(),
            set_aside: Vec::new(),
        })
    }
}

/// A log that has been read, and that may still need repairs. Its owner holds the directory's lock.
pub(crate) struct Recoverer<'a> {
    files: &'a Arc<Files>,
    vfs: &'a dyn Vfs,
    dir: &'a Path,
    mode: ScanMode,
    sync: bool,
    /// The opened segments, each of which keeps its file open.
    surveyed: Vec<Surveyed>,
    /// The names of the released segments that are kept to be recycled.
    spares: Vec<OsString>,
    report: Recovery,
    scan: Scan,
}

/// A log that needs no more repairs. It lacks the prepared segments and spares that were removed to make room.
pub(crate) struct Recovered {
    pub(crate) scan: Scan,
    pub(crate) report: Recovery,
    pub(crate) spares: Vec<OsString>,
}

impl<'a> Recoverer<'a> {
    /// Lists, surveys and scans the segments in `dir`, and changes nothing.
    pub(crate) fn read(
        files: &'a Arc<Files>,
        dir: &'a Path,
        mode: ScanMode,
        sync: bool,
    ) -> Result<Self, Error> {
        let vfs = &*files.vfs;
        let listing = Listing::read(vfs, dir)?.unwrap_or_default();
        let surveyed = survey(files, dir, &listing.segments)?;
        let scan = scan(&surveyed, mode)?;
        let report = Recovery::of(&surveyed, &listing, &scan);
        Ok(Self { files, vfs, dir, mode, sync, surveyed, spares: listing.spares, report, scan })
    }

    /// Cuts off a torn tail, and makes the valid frames durable.
    pub(crate) fn recover(mut self) -> Result<Recovered, Error> {
        let was_closed = self.scan.ends.last().is_some_and(|(active, _)| active.closed());
        self.remove_temporaries()?;

        // No piece of the tail is removed before all pieces have durable copies.
        self.set_tail_aside()?;
        if self.sync {
            // This also covers a segment that was renamed to its final name just before the process died.
            self.vfs.sync_dir(self.dir).map_err(Error::io("sync", self.dir))?;
        }

        self.remove_torn_prepared()?;
        let replaced = self.rewrite_unproven()?;
        self.reopen_slot(&replaced)?;

        let is_scan_outdated = self.report.torn.is_some() || self.report.rewritten > 0;
        if is_scan_outdated {
            self.read_again()?;
        }
        if self.sync && !was_closed {
            self.resync_newest_footer()?;
        }
        Ok(Recovered { scan: self.scan, report: self.report, spares: self.spares })
    }

    fn remove_temporaries(&self) -> Result<(), Error> {
        for name in &self.report.temporaries {
            let path = self.dir.join(name);
            self.vfs.remove(&path).map_err(Error::io("remove", &path))?;
        }
        Ok(())
    }

    /// Copies each piece of the torn tail to a file beside the log.
    fn set_tail_aside(&mut self) -> Result<(), Error> {
        let Self { vfs, dir, sync, .. } = *self;
        for part in self.scan.torn_bytes.clone() {
            let copy = self.retry_with_space(|| set_aside(vfs, dir, &part, sync))?;
            if let Some(tail) = &mut self.report.torn {
                tail.set_aside.push(copy);
            }
        }
        Ok(())
    }

    /// Removes the prepared segments from the first one on that holds a piece of the tail.
    fn remove_torn_prepared(&mut self) -> Result<(), Error> {
        // Newest first, so that no crash leaves a hole.
        while self.scan.ready.iter().any(|segment| self.is_torn(segment)) {
            self.remove_newest_prepared()?;
        }
        Ok(())
    }

    /// Replaces each segment that holds a piece of the tail, or frames that are not proven to be durable, with a
    /// durable copy of its valid frames. Returns the segments that it replaced.
    fn rewrite_unproven(&mut self) -> Result<Vec<SegmentId>, Error> {
        let Self { dir, sync, .. } = *self;
        let Scan { end, proven, .. } = self.scan;

        let mut replaced = Vec::new();
        for (segment, at) in self.scan.ends.clone() {
            let from = match segment.id.cmp(&proven.segment()) {
                Ordering::Less => at,
                Ordering::Equal => proven.offset().max(FRAMES_START),
                Ordering::Greater => FRAMES_START,
            };
            let unproven = if sync { at.saturating_sub(from) } else { 0 };
            if unproven == 0 && !self.is_torn(&segment) {
                continue;
            }

            // A footer is written only for durable frames, and the scan may have skipped them.
            let has_footer = self.scan.state.index.footer_len(segment.id).is_some();
            let from = if has_footer { at } else { from.min(at) };
            let durable = (sync && end.lsn.segment() == segment.id).then_some(end);
            self.retry_with_space(|| segment.replace(dir, from..at, durable, sync))?;

            self.report.rewritten += u64::from(unproven);
            replaced.push(segment.id);
        }
        Ok(replaced)
    }

    /// Marks the log as open in a slot of the active segment. A `replaced` segment has such a slot already.
    fn reopen_slot(&self, replaced: &[SegmentId]) -> Result<(), Error> {
        // If the log was closed at its end, that mark must be cleared before anything is written behind it.
        if let Some((active, _)) = self.scan.ends.last()
            && !replaced.contains(&active.id)
            && (self.sync || active.closed())
        {
            active.reopen(self.scan.end, self.sync)?;
        }
        Ok(())
    }

    /// Scans the repaired files, which have nothing left to repair. The report stays that of the first scan.
    fn read_again(&mut self) -> Result<(), Error> {
        let repaired = Self::read(self.files, self.dir, self.mode, self.sync)?;
        self.scan = repaired.scan;
        self.surveyed = repaired.surveyed;
        Ok(())
    }

    /// Makes the newest footer durable, and its mark slot. Older footers are durable, because each is synced before the
    /// next one is written.
    fn resync_newest_footer(&self) -> Result<(), Error> {
        let newest = self.surveyed.iter().rev().find(|one| one.footer != FooterState::Missing);
        match newest.map(|one| (&one.segment, one.footer)) {
            Some((segment, FooterState::Valid(trailer))) => {
                let is_used = self.scan.state.index.footer_len(segment.id).is_some();
                segment.rewrite_footer(&trailer, is_used)
            }
            _ => Ok(()), // a footer that does not read back is written again later
        }
    }

    /// Whether `segment` holds a piece of the torn tail.
    fn is_torn(&self, segment: &Segment) -> bool {
        self.scan.torn_bytes.iter().any(|part| part.segment.id == segment.id)
    }

    /// Repeats `attempt` until there is enough space, or no file is left to remove. A full disk must not keep the log
    /// from opening.
    fn retry_with_space<T>(
        &mut self,
        mut attempt: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        loop {
            let result = attempt();
            if !matches!(result, Err(Error::NoSpace { .. })) {
                return result;
            }

            let has_made_room = self.remove_one_file()?;
            if !has_made_room {
                return result;
            }
        }
    }

    /// Removes the newest prepared segment, or else a spare. Returns whether there was one to remove.
    fn remove_one_file(&mut self) -> Result<bool, Error> {
        // A segment with a piece of the tail stays, because that piece may have no durable copy yet.
        if self.scan.ready.last().is_some_and(|newest| !self.is_torn(newest)) {
            self.remove_newest_prepared()?;
            return Ok(true);
        }

        let Some(spare) = self.spares.pop().map(|name| self.dir.join(name)) else {
            return Ok(false);
        };
        self.vfs.remove(&spare).map_err(Error::io("remove", &spare))?;
        Ok(true)
    }

    fn remove_newest_prepared(&mut self) -> Result<(), Error> {
        let Some(newest) = self.scan.ready.pop() else { return Ok(()) };

        // A removed file takes space while it is open.
        self.scan.torn_bytes.retain(|part| part.segment.id != newest.id);
        self.surveyed.retain(|one| one.segment.id != newest.id);
        newest.remove(self.vfs, self.dir, self.sync)
    }
}

/// Copies a piece of a torn tail to a new file, durably.
fn set_aside(vfs: &dyn Vfs, dir: &Path, part: &TornBytes, sync: bool) -> Result<PathBuf, Error> {
    let mut bytes = vec![0; (part.end - part.start) as usize];
    part.segment.read(&mut bytes, part.start)?;

    let path = dir.join(format!("{:08x}.torn-{:08x}", part.segment.id.0, part.start));
    let (file, path) =
        create_copy_file(vfs, &path, &bytes).map_err(|source| Error::of_copy(&path, source))?;

    let kept = file.write_all_at(&bytes, 0);
    let kept = kept.and_then(|()| if sync { file.sync_all() } else { Ok(()) });
    if let Err(source) = kept {
        let _ = vfs.remove(&path); // a partial copy; the original is still there
        return Err(Error::of_copy(&path, source));
    }
    Ok(path)
}

/// Creates a file with this name, or with a number added to it. A copy from an earlier recovery is overwritten only if
/// its contents are a prefix of `bytes`.
fn create_copy_file(
    vfs: &dyn Vfs,
    path: &Path,
    bytes: &[u8],
) -> io::Result<(Box<dyn File>, PathBuf)> {
    let mut name = path.to_owned();
    let mut tries = 1_u32;
    loop {
        match vfs.create_new(&name) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created.map(|file| (file, name)),
        }

        let file = vfs.open(&name, Access::ReadWrite)?;
        let len = file.len()?.min(bytes.len() as u64 + 1) as usize;
        let mut existing = vec![0; len];
        file.read_exact_at(&mut existing, 0)?;
        if bytes.starts_with(&existing) {
            return Ok((file, name)); // an earlier attempt to copy the same tail was interrupted, or met a full disk
        }

        name = path.as_os_str().to_owned().into();
        name.as_mut_os_string().push(format!("-{tries}"));
        tries += 1;
    }
}
