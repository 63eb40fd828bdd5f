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
use crate::scan::{Scan, TornBytes};
use crate::segment::{Listing, Segment, Surveyed};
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

/// Cuts off a torn tail, and makes the valid frames durable. Returns whether it changed anything; the scan is outdated
/// then, and a second one will find nothing to repair.
///
/// If the disk is full, it removes prepared segments and `spares`, and takes them out of the scan and of `spares`.
pub(crate) fn repair(
    vfs: &dyn Vfs,
    dir: &Path,
    scan: &mut Scan,
    surveyed: &mut Vec<Surveyed>,
    spares: &mut Vec<OsString>,
    sync: bool,
    report: &mut Recovery,
) -> Result<bool, Error> {
    let Scan { torn_bytes, ready, ends, end, proven, state, .. } = scan;
    let torn_ids: Vec<SegmentId> = torn_bytes.iter().map(|part| part.segment.id).collect();
    let is_torn = |segment: &Segment| torn_ids.contains(&segment.id);
    let first = ready.iter().position(|segment| is_torn(segment)).unwrap_or(ready.len());

    // Segments that hold pieces of the tail are removed, but only after all pieces have durable copies.
    let keep = ready.iter().rposition(|segment| is_torn(segment)).map_or(0, |last| last + 1);
    let mut reclaimable = Reclaimable { vfs, dir, ready, keep, surveyed, spares, sync };
    if let Some(tail) = &mut report.torn {
        for part in &*torn_bytes {
            tail.set_aside.push(reclaimable.retry_with_space(|| set_aside(vfs, dir, part, sync))?);
        }
        // The scan must not hold a removed file open, or its space is not freed.
        torn_bytes.retain(|part| reclaimable.ready.iter().all(|ready| ready.id != part.segment.id));
    }

    if sync {
        // This also covers a segment that was renamed to its final name just before the process died.
        vfs.sync_dir(dir).map_err(Error::io("sync", dir))?;
    }

    // Newest first, so that no crash leaves a hole.
    reclaimable.keep = first;
    while reclaimable.ready.len() > first {
        reclaimable.drop_ready()?;
    }
    reclaimable.keep = 0;

    let mut active = ends.last().map(|(segment, _)| segment);
    for (segment, at) in &*ends {
        let from = match segment.id.cmp(&proven.segment()) {
            Ordering::Less => *at,
            Ordering::Equal => proven.offset().max(FRAMES_START),
            Ordering::Greater => FRAMES_START,
        };
        let unproven = if sync { at.saturating_sub(from) } else { 0 };
        if unproven > 0 || is_torn(segment) {
            let durable = Some(*end).filter(|all| sync && all.lsn.segment() == segment.id);
            // A footer is written only for durable frames, and the scan may have skipped them.
            let from =
                if state.index.footer_len(segment.id).is_some() { *at } else { from.min(*at) };
            reclaimable.retry_with_space(|| segment.replace(dir, from..*at, durable, sync))?;
            report.rewritten += u64::from(unproven);
            active = active.filter(|active| active.id != segment.id);
        }
    }

    // If the log was closed at its end, that mark must be cleared before anything is written behind it.
    if let Some(active) = active
        && (sync || active.closed())
    {
        active.reopen(*end, sync)?;
    }
    Ok(report.torn.is_some() || report.rewritten > 0)
}

/// The files that recovery may remove when the disk is full, so that a full disk does not keep the log from opening.
struct Reclaimable<'a> {
    vfs: &'a dyn Vfs,
    dir: &'a Path,
    /// Prepared segments; the first `keep` of them must stay.
    ready: &'a mut Vec<Arc<Segment>>,
    keep: usize,
    /// The opened segments, each of which keeps its file open.
    surveyed: &'a mut Vec<Surveyed>,
    spares: &'a mut Vec<OsString>,
    sync: bool,
}

impl Reclaimable<'_> {
    /// Repeats `attempt` until there is enough space, or no file is left to remove.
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

    /// Removes the newest prepared segment that may go, or else a spare. Returns whether there was one.
    fn remove_one_file(&mut self) -> Result<bool, Error> {
        if self.ready.len() > self.keep {
            return self.drop_ready().map(|()| true);
        }
        let Some(spare) = self.spares.pop().map(|name| self.dir.join(name)) else {
            return Ok(false);
        };
        self.vfs.remove(&spare).map_err(Error::io("remove", &spare))?;
        Ok(true)
    }

    fn drop_ready(&mut self) -> Result<(), Error> {
        let Some(newest) = self.ready.pop() else { return Ok(()) };
        // A removed file takes space while it is open.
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

/// Makes the newest footer durable, and its mark slot. Older footers are durable, because each is synced before the
/// next one is written.
pub(crate) fn resync_newest_footer(segments: &[Surveyed], scan: &Scan) -> Result<(), Error> {
    let newest = segments.iter().rev().find(|one| one.footer != FooterState::Missing);
    match newest.map(|one| (&one.segment, one.footer)) {
        Some((segment, FooterState::Valid(trailer))) => {
            let is_used = scan.state.index.footer_len(segment.id).is_some();
            segment.rewrite_footer(&trailer, is_used)
        }
        _ => Ok(()), // a footer that does not read back is written again later
    }
}
