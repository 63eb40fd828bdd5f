//! Carries out a repair plan.
//!
//! A crash at any step leaves either a log that still cannot be opened, or one that opens with what the plan keeps.
//! Only files behind the last readable batch, covered by a snapshot, or replaced by a durable segment are removed, and
//! a segment appears by a rename. After a crash, make a new plan and apply it. Nothing is changed until the copy is
//! durable.

use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;

use super::damaged_files::DamagedFiles;
use super::{Cut, DropFront, Plan, Rebuild, Remedy, Severity};
use crate::format::FRAMES_START;
use crate::segment::{Listing, Salvaged};
use crate::vfs::{Access, BlockReader, Vfs};
use crate::{Damage, EntryId, Error, Options, ReadOnly, SegmentId};

/// How a plan is carried out.
///
/// ```
/// use oarlock_wal::repair::ApplyOptions;
/// let options = ApplyOptions::new().accept_loss(true).copy_to("/mnt/spare/before-repair");
/// # drop(options);
/// ```
#[derive(Clone, Debug, Default)]
pub struct ApplyOptions {
    accept_loss: bool,
    copy_to: Option<PathBuf>,
}

impl ApplyOptions {
    /// Refuses to lose anything that may have been acknowledged, and keeps the copy beside the log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether entries that were committed, or may have been acknowledged, may be cut off. Off by default.
    #[must_use]
    pub fn accept_loss(mut self, on: bool) -> Self {
        self.accept_loss = on;
        self
    }

    /// The directory for the copy. It must be missing or empty; choose another disk if this one is full. By default it
    /// is beside the log: `wal.before-repair-1`, or the next free number.
    #[must_use]
    pub fn copy_to(mut self, dir: impl Into<PathBuf>) -> Self {
        self.copy_to = Some(dir.into());
        self
    }
}

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Repaired {
    /// The copy of the files that were replaced or removed, with the plan in `PLAN.txt`, which also lists the blocks
    /// that were unreadable. `None` if there was nothing to repair.
    pub copy: Option<PathBuf>,
    /// The last entry of the repaired log.
    pub last: EntryId,
}

/// Why a plan was not carried out.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RepairError {
    /// The plan removes data that may have been acknowledged, and [`ApplyOptions::accept_loss`] is off. Nothing was
    /// changed.
    #[error("the part to be cut off was {}", match severity {
        Severity::Committed => "committed",
        _ => "durable or is unreadable, and may have been acknowledged",
    })]
    Loss {
        /// The consequence of the loss.
        severity: Severity,
    },
    /// The plan keeps nothing. Nothing was changed.
    #[error("nothing of the log can be kept")]
    NoRemedy,
    /// The log has changed since the plan was made: make a new plan. Nothing was changed.
    #[error("the log has changed since the plan was made")]
    Changed,
    /// The directory for the copy exists and is not empty. Nothing was changed.
    #[error("{} is not empty, so it cannot take the copy", dir.display())]
    CopyExists {
        /// The directory that was chosen for the copy.
        dir: PathBuf,
    },
    /// The copy failed, for lack of space or another reason. Nothing was changed; you can remove the partial copy.
    #[error("cannot make a copy in {}", dir.display())]
    Copy {
        /// The directory with the partial copy.
        dir: PathBuf,
        /// The error that ended the copy.
        source: Box<Error>,
    },
    /// The log is in use ([`Error::Locked`]), or the disk failed during the repair. The copy is complete; try again.
    #[error(transparent)]
    Log(#[from] Error),
}

crate::chain::debug_as_message!(RepairError);

/// The plan's file in the copy. Written last.
const MANIFEST: &str = "PLAN.txt";

/// The bytes of a segment that are copied at once.
const COPY_CHUNK: usize = 64 << 10;

impl Plan {
    /// Carries out the plan: locks the log, makes sure that nothing has changed, copies every file that will be
    /// touched, and syncs the copy. Then it repairs the log, and reads every byte of the result.
    ///
    /// # Errors
    /// [`RepairError`] says whether anything was changed.
    pub fn apply(&self, how: &ApplyOptions) -> Result<Repaired, RepairError> {
        let dir = &*self.dir;
        let _lock = self.options.lock(dir)?;
        let now = Self::new(&self.options, dir, self.intact.as_deref())?;
        if now.finding != self.finding || now.remedy != self.remedy {
            return Err(RepairError::Changed);
        }

        let touched = match &self.remedy {
            Remedy::Nothing => Vec::new(),
            Remedy::DropFront(front) => front.removed.clone(),
            Remedy::Cut(cut) => cut.rewritten.iter().chain(&cut.removed).copied().collect(),
            Remedy::Rebuild(rebuild) => rebuild.removed.clone(),
            Remedy::None => return Err(RepairError::NoRemedy),
        };
        let severity = self.severity();
        if severity > Severity::Nothing && !how.accept_loss {
            return Err(RepairError::Loss { severity });
        }

        let copy = if touched.is_empty() { None } else { Some(self.back_up(&touched, how)?) };

        match &self.remedy {
            Remedy::DropFront(DropFront { removed, .. }) => {
                for id in removed {
                    remove(&**self.options.files(), dir, *id)?;
                }
            }
            Remedy::Cut(cut) => cut_off(&self.options, dir, cut)?,
            Remedy::Rebuild(rebuild) => replace_all(&self.options, dir, rebuild)?,
            _ => {}
        }

        let log = self.options.open_read_only(dir)?;
        let index = log.last_index();
        let last = EntryId { term: log.term(index)?, index };
        Ok(Repaired { copy, last })
    }

    /// Copies the segments that the repair touches. Returns the directory of the copy.
    fn back_up(&self, touched: &[SegmentId], how: &ApplyOptions) -> Result<PathBuf, RepairError> {
        let to = self.copy_dir(how)?;
        self.copy(touched, &to)
            .map_err(|error| RepairError::Copy { dir: to.clone(), source: error.into() })?;
        log::warn!(
            "repairing the log in {}; a copy of what is touched is in {}",
            self.dir.display(),
            to.display()
        );
        Ok(to)
    }

    fn copy_dir(&self, how: &ApplyOptions) -> Result<PathBuf, RepairError> {
        let vfs = &**self.options.files();
        if let Some(dir) = &how.copy_to {
            if !is_free(vfs, dir)? {
                return Err(RepairError::CopyExists { dir: dir.clone() });
            }
            return Ok(dir.clone());
        }

        let name = self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        for number in 1_u32.. {
            let dir = self.dir.with_file_name(format!("{name}.before-repair-{number}"));
            if is_free(vfs, &dir)? {
                return Ok(dir);
            }
        }
        Err(RepairError::CopyExists { dir: self.dir.clone() })
    }

    /// Copies segments, and the plan, durably.
    fn copy(&self, segments: &[SegmentId], to: &Path) -> Result<(), Error> {
        let vfs = &**self.options.files();
        vfs.create_dir_all(to).map_err(Error::io("create directory", to))?;

        let mut piece = vec![0; COPY_CHUNK];
        let mut manifest = self.to_string();
        for id in segments {
            let from = self.dir.join(id.to_string());
            let source = vfs.open(&from, Access::Read).map_err(Error::io("open", &from))?;
            let len = source.len().map_err(Error::io("read the length of", &from))?;

            let path = to.join(id.to_string());
            let reader = BlockReader { vfs: Some(vfs), path: &from, file: &*source };
            write(vfs, &path, |write| {
                let mut at = 0;
                while at < len {
                    piece.truncate((len - at).min(COPY_CHUNK as u64) as usize);
                    for block in reader.salvage(&mut piece, at)? {
                        manifest +=
                            &format!("unreadable, and not copied: {id}, 4 KiB at offset {block}\n");
                    }
                    write(&piece, at)?;
                    at += piece.len() as u64;
                }
                piece.resize(COPY_CHUNK, 0);
                Ok(())
            })?;
        }

        write(vfs, &to.join(MANIFEST), |write| write(manifest.as_bytes(), 0))?;
        vfs.sync_dir(to).map_err(Error::io("sync", to))
    }
}

/// Whether `dir` is missing or empty.
fn is_free(vfs: &dyn Vfs, dir: &Path) -> Result<bool, Error> {
    match vfs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        listed => Ok(listed.map_err(Error::io("list", dir))?.is_empty()),
    }
}

/// Writes a new file and syncs it.
fn write(
    vfs: &dyn Vfs,
    path: &Path,
    fill: impl FnOnce(&mut dyn FnMut(&[u8], u64) -> io::Result<()>) -> io::Result<()>,
) -> Result<(), Error> {
    let written = vfs.create_new(path).and_then(|file| {
        fill(&mut |bytes, at| file.write_all_at(bytes, at))?;
        file.sync_all()
    });
    written.map_err(|source| Error::of_copy(path, source))
}

fn remove(vfs: &dyn Vfs, dir: &Path, id: SegmentId) -> Result<(), Error> {
    let path = dir.join(id.to_string());
    vfs.remove(&path).map_err(Error::io("remove", &path))?;
    vfs.sync_dir(dir).map_err(Error::io("sync", dir))
}

/// Removes segments newest first, so that no step leaves a gap. Then replaces each segment that stays by a copy whose
/// marks match the shorter log.
fn cut_off(options: &Options, dir: &Path, cut: &Cut) -> Result<(), Error> {
    let files = options.segment_files(Access::Read);
    for id in cut.removed.iter().rev() {
        remove(&*files.vfs, dir, *id)?;
    }

    for (id, end) in &cut.ends {
        if cut.rewritten.contains(id) {
            let salvaged = Salvaged::open(&files, dir, *id)?;
            let salvaged = salvaged.ok_or_else(|| Error::corrupt(*id, 0_u64, Damage::Header))?;
            salvaged.segment.replace(dir, FRAMES_START..*end, Some(cut.end), true)?;
        }
    }
    Ok(())
}

/// Writes the new segment, reads it back, and then removes the old ones. After a crash in between, the new segment is a
/// valid end of the log, so the next plan drops the front.
fn replace_all(options: &Options, dir: &Path, rebuild: &Rebuild) -> Result<(), RepairError> {
    // The old segments are closed again before they are removed.
    let damaged_files =
        DamagedFiles::open(options, dir, &rebuild.removed)?.ok_or(RepairError::Changed)?;
    rebuild.write(&damaged_files)?;
    drop(damaged_files);

    let listing = Listing { segments: vec![rebuild.segment], ..Listing::default() };
    ReadOnly::read(options, dir, &listing)?;

    for id in &rebuild.removed {
        remove(&**options.files(), dir, *id)?;
    }
    Ok(())
}
