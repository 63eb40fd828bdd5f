//! What can go wrong, who caused it, and what to do next.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use crate::{EntryId, Lsn, SegmentId};

/// Why the log could not be opened, read or written.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The index was released or replaced by a snapshot (below `first`: raft's `Compacted`), or never appended (above
    /// `last`: raft's `Unavailable`). An empty log has `first == last + 1`.
    #[error("index {index} is outside [{first}, {last}]")]
    OutOfRange {
        /// The index that was asked for.
        index: u64,
        /// The first entry that can be read.
        first: u64,
        /// The last entry that can be read.
        last: u64,
    },

    /// The entries do not continue the log, or do not follow each other. The caller's fault; nothing was written.
    #[error("entry {index} cannot be appended: it must be within [{lowest}, {next}]")]
    Gap {
        /// The first entry that does not fit.
        index: u64,
        /// The lowest index allowed. Nothing at or below a snapshot mark is ever overwritten.
        lowest: u64,
        /// The highest index allowed: the one after the preceding entry.
        next: u64,
    },

    /// The batch would remove entries that no Raft leader has replaced: it repeats an earlier append, another thread
    /// has taken its index, or it installs a snapshot that the log continues. The caller's fault; nothing was written.
    #[error(
        "the log already holds entry {index} in this term, or has a later hard state, and the batch would remove the \
         entries up to {last}: add records with Wal::push, and mark your own snapshot with Batch::compact; to replace \
         on purpose, as a Raft loop must if it splits a Ready or calls request_snapshot, call Wal::append_replacing"
    )]
    Occupied {
        /// The batch's first entry, or the last one that its installed snapshot covers.
        index: u64,
        /// The log's last entry.
        last: u64,
    },

    /// A snapshot mark names an index that the log cannot confirm. The caller's fault; nothing was written.
    #[error(
        "a snapshot at index {index} cannot be marked: it must be within [{lowest}, {highest}]"
    )]
    MarkOutOfRange {
        /// The mark's index.
        index: u64,
        /// The lowest index allowed: that of the previous mark.
        lowest: u64,
        /// The highest index allowed: the last entry, or no bound for an installed snapshot.
        highest: u64,
    },

    /// A snapshot mark and the log disagree about the term of an entry. The caller's fault; nothing was written.
    #[error(
        "a snapshot at index {index} of term {given} cannot be marked: the log holds term {held}"
    )]
    MarkTerm {
        /// The mark's index.
        index: u64,
        /// The mark's term.
        given: u64,
        /// The term that the log has there.
        held: u64,
    },

    /// The term is 2^56 or more, and an entry has only 56 bits for it. The caller's fault; nothing was written.
    #[error("entry {index} has term {term}, which does not fit into 56 bits")]
    TermTooLarge {
        /// The index of the entry with this term.
        index: u64,
        /// The term that does not fit.
        term: u64,
    },

    /// The batch, or a part of it, is larger than a segment can hold. The caller's fault; nothing was written.
    /// Write less at once, or use larger segments. Metadata has at most 1 MiB, however large the segments are.
    #[error("{bytes} bytes exceed the limit of {limit} bytes: write less at once")]
    TooLarge {
        /// The size that was asked for.
        bytes: u64,
        /// The largest size allowed.
        limit: u64,
    },

    /// Entries that no snapshot covers cannot be released. The caller's fault; nothing was released.
    #[error("entries before {before} cannot be released: the newest snapshot ends at {covered}")]
    NotCovered {
        /// The index given to `release`.
        before: u64,
        /// The newest snapshot mark's index; 0 if there is none.
        covered: u64,
    },

    /// No space for the next segment; [`NoRoom`] says whether the disk, the quota or a file size limit ran out. The log
    /// is whole and readable; nothing of the batch was written. Appends succeed again when there is space.
    #[error("no space to prepare {}", path.display())]
    NoSpace {
        /// The segment that could not be created.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },

    /// The next segment could not be prepared for a reason other than disk space, such as a lack of file descriptors.
    /// The log is whole and readable; nothing of the batch was written. Try again: the next preparation ignores what
    /// the failed one left.
    #[error("cannot prepare {}", path.display())]
    NotPrepared {
        /// The segment that could not be created.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },

    /// An earlier write or sync failed, so the contents of the disk are unknown: open the log again to recover. The log
    /// never retries a sync, because a second one may report success without having written anything.
    #[error("the log is poisoned by an earlier i/o failure")]
    Poisoned {
        /// The first failure.
        #[source]
        cause: Arc<Self>,
    },

    /// A [`Vfs`](crate::Vfs) or one of its files has panicked in the middle of a change. This is the cause of an
    /// [`Error::Poisoned`].
    #[error("a call of the Vfs has panicked: let it return its errors, and open the log again")]
    Panicked,

    /// This process is a forked copy of the one that has opened the log. Nothing was written.
    #[error("the log belongs to process {opener}, which has opened it: fork before you open it")]
    Forked {
        /// The id of that process.
        opener: u32,
    },

    /// The log was closed through another handle.
    #[error("the log is closed")]
    Closed,

    /// Another process, or another handle in this one, has the log open for writing.
    #[error("{} is locked{}", path.display(), holder.map(|pid| format!(" by process {pid}")).unwrap_or_default())]
    Locked {
        /// The lock file.
        path: PathBuf,
        /// The process that holds the lock, if its id could be read.
        holder: Option<u32>,
    },

    /// There is no log in this directory.
    #[error("no log in {}", dir.display())]
    NotFound {
        /// The directory that was searched.
        dir: PathBuf,
    },

    /// There is a log in this directory already: open it, or choose another directory.
    #[error("there is a log in {} already", dir.display())]
    AlreadyExists {
        /// The directory that holds the log.
        dir: PathBuf,
    },

    /// A newer version of this crate wrote the segment. Use that version; nothing was changed.
    #[error("{segment}, offset {offset}: unknown {what} {found}")]
    UnknownVersion {
        /// The segment that cannot be read.
        segment: SegmentId,
        /// Bytes from the beginning of the segment's file.
        offset: u64,
        /// What is unknown: the version of the format, the kind of a frame, or a flag.
        what: &'static str,
        /// The unknown number.
        found: u32,
    },

    /// Bytes that were durable are now invalid, which a crash cannot cause. Nothing was changed. Replace the member, or
    /// restore the directory from a copy.
    #[error(
        "{segment}, offset {offset}: {damage}{}{}",
        last_good.map(|id| format!("; last good entry before: {id}")).unwrap_or_default(),
        first_after.map(|id| format!("; first good entry after: {id}")).unwrap_or_default()
    )]
    Corrupt {
        /// The damaged segment.
        segment: SegmentId,
        /// Bytes from the beginning of its file.
        offset: u64,
        /// What is wrong there.
        damage: Damage,
        /// The last valid entry before the damage.
        last_good: Option<EntryId>,
        /// The first valid entry after the damage.
        first_after: Option<EntryId>,
        /// Everything before this position is known to have been durable; zero if the damage is certain without that
        /// proof.
        proven: Lsn,
    },

    /// A file operation failed. No acknowledged write is lost.
    #[error("cannot {op} {}", path.display())]
    Io {
        /// The operation that failed.
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },

    /// Every segment number has been used, after 2^32 segments.
    #[error("the log has used every segment number")]
    Exhausted,

    /// A truncation reaches into the newest snapshot, or to index 0. The caller's fault; nothing was written.
    #[error(
        "the log cannot be truncated from index {index}: only entries from {lowest} on may be removed"
    )]
    Covered {
        /// The index given to `truncate`.
        index: u64,
        /// The lowest index allowed: the one after the newest snapshot mark.
        lowest: u64,
    },

    /// Another thread replaced entries that this read had already passed, so the rest would belong to another log.
    /// Read again.
    #[error("entries before {index} were replaced while they were read: read again")]
    Overwritten {
        /// The first entry that was not read.
        index: u64,
    },

    /// The log's directory, its lock file or the segment being written was deleted, moved or replaced while the log was
    /// open. This poisons the log. Writes that were acknowledged until then are only in the old files: if those were
    /// moved, open them at their new place. Otherwise the member has lost its data, and must not return under its id.
    #[error(
        "{} was deleted, moved or replaced while the log was open, so a restart would not find further writes: \
         put the directory back and restart, or else treat this member's data as lost",
        path.display()
    )]
    Displaced {
        /// The name that no longer leads to the log's file.
        path: PathBuf,
    },
}

crate::chain::debug_as_message!(Error);

/// What is wrong with bytes that were durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// No copy of the segment's header is valid, or two valid ones disagree.
    #[error("no trustworthy segment header")]
    Header,
    /// The file was renamed or copied: its header has another segment number.
    #[error("this is segment {found} under another name")]
    Renamed {
        /// The number in the header.
        found: SegmentId,
    },
    /// The segment belongs to another log.
    #[error("the segment belongs to log {found:016x}, not to log {expected:016x}")]
    Foreign {
        /// The id of this log.
        expected: u64,
        /// The id in the segment's header.
        found: u64,
    },
    /// The file was truncated or has grown.
    #[error("the file is {found} bytes long, not {expected}")]
    Length {
        /// The length that the header gives.
        expected: u64,
        /// The length of the file.
        found: u64,
    },
    /// A segment is missing between two others, or a missing segment held entries that no snapshot covers.
    #[error("the segment is missing")]
    Missing,
    /// Neither of the two mark slots is valid. A crash can tear only one.
    #[error("both mark slots are damaged")]
    MarkSlots,
    /// A mark's checksum is not that of the frame which ends at its position.
    #[error("a mark was taken after a frame with checksum {expected:08x}, not {found:08x}")]
    Mark {
        /// The checksum in the mark.
        expected: u32,
        /// The checksum of the frame that ends there; 0 if none does.
        found: u32,
    },
    /// The checksum of a frame or an entry does not match.
    #[error("checksum is {found:08x}, not {expected:08x}")]
    Checksum {
        /// The checksum of the bytes.
        expected: u32,
        /// The checksum stored with them.
        found: u32,
    },
    /// A frame does not continue the one before it.
    #[error("the frame follows one with checksum {found:08x}, not {expected:08x}")]
    Chain {
        /// The checksum of the frame before.
        expected: u32,
        /// The checksum that this frame names as its predecessor's.
        found: u32,
    },
    /// The length of a frame or an entry exceeds the rest of the segment, or contradicts the lengths of its parts.
    #[error("impossible length {found}")]
    Bounds {
        /// The length that the frame or the entry claims.
        found: u32,
    },
    /// A batch ends before its last frame.
    #[error("the batch is incomplete")]
    Incomplete,
    /// The checksums match, but the contents contradict earlier records: a checkpoint differs, or entries leave a gap.
    /// The most likely causes are two writers, or a defect of this crate.
    #[error("the contents contradict what was written before")]
    Contradiction,
    /// The disk fails to read the 4 KiB at this offset each time, while it reads other blocks. The cause is a bad
    /// sector, or a mismatch of the file system's own checksum.
    #[error("the disk cannot read this block (input/output error)")]
    Unreadable,
}

impl Error {
    /// Whether the log cannot grow for now, because disk space or file descriptors have run out. Nothing was written,
    /// and the call succeeds again once some are free.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        match self {
            Self::NoSpace { .. } => true,
            Self::NotPrepared { source, .. } => is_out_of_descriptors(source),
            _ => false,
        }
    }

    /// Wraps an error of the operating system, for `map_err`.
    pub(crate) fn io(op: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { op, path, source }
    }

    /// The error for a failed write of a copy: [`Self::NoSpace`] if room is lacking, otherwise [`Self::Io`].
    pub(crate) fn of_copy(path: &Path, source: io::Error) -> Self {
        if NoRoom::of(&source).is_some() {
            Self::NoSpace { path: path.into(), source }
        } else {
            Self::io("write", path)(source)
        }
    }

    /// Damage that is certain without a mark that proves it.
    pub(crate) fn corrupt(segment: SegmentId, offset: impl Into<u64>, damage: Damage) -> Self {
        Self::Corrupt {
            segment,
            offset: offset.into(),
            damage,
            last_good: None,
            first_after: None,
            proven: Lsn::default(),
        }
    }
}

/// A copy for a second caller, since `io::Error` cannot be cloned.
pub(crate) fn copy_io_error(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

/// Whether `error` says that the process (`EMFILE`) or the system (`ENFILE`) has no free file descriptor.
#[must_use]
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Which limit keeps a file from growing. Its `Display` text says what to do about it.
///
/// Get it from the `source` of [`Error::NoSpace`], or of the [`Io`](crate::snapshot::Error::Io) error of a snapshot
/// file.
///
/// ```
/// use oarlock_wal::NoRoom;
/// use std::io::{Error, ErrorKind};
///
/// assert_eq!(NoRoom::of(&Error::from(ErrorKind::QuotaExceeded)), Some(NoRoom::Quota));
/// assert_eq!(NoRoom::of(&Error::from(ErrorKind::PermissionDenied)), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[doc(alias = "ENOSPC", alias = "SpaceLimit")]
pub enum NoRoom {
    /// The space of the file system (`ENOSPC`).
    #[error("the disk is full: make room on it")]
    Disk,
    /// The quota of the user or the project (`EDQUOT`).
    #[error("the disk quota is used up: raise it, or make room within it")]
    Quota,
    /// The size limit of one file (`EFBIG`). The default action of SIGXFSZ ends the process before it sees this error.
    #[error(
        "the limit on the size of a file is reached: raise it (LimitFSIZE= in a systemd unit, ulimit -f)"
    )]
    FileSize,
}

impl NoRoom {
    /// The limit that `error` reports, if it reports one.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<Self> {
        match error.kind() {
            io::ErrorKind::StorageFull => Some(Self::Disk),
            io::ErrorKind::QuotaExceeded => Some(Self::Quota),
            io::ErrorKind::FileTooLarge => Some(Self::FileSize),
            _ => None,
        }
    }
}
