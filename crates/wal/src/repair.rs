//! Plans and carries out the repair of a damaged log.
//!
//! Opening a log never repairs it. Recovery handles a torn tail, but damage to durable bytes needs an operator.
//! [`Options::plan_repair`](crate::Options::plan_repair) changes nothing. [`Plan::apply`] first copies every file that
//! it will touch to a directory beside the log, and then carries out the plan.
//!
//! **Do not repair the log of a cluster member to bring it back.** If a voter forgets what it acknowledged, the other
//! members can elect a leader that lacks a committed write, and the whole cluster loses it (Raft thesis, 3.8 and 11.2;
//! etcd's documentation says the same of a lost data directory). Remove the member, start it again with an empty
//! directory, and add it as a new one. Cut a log off only if it is the last copy.

use std::fmt;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::Serialize;

use crate::format::Position;
use crate::{Damage, EntryId, Error, HardState, Lsn, Options, SegmentId, SnapshotMark, TornTail};

mod apply;
pub use apply::{ApplyOptions, RepairError, Repaired};

mod diagnose;

mod display;

mod owner;

mod rebuild;

mod damaged_files;

mod replay;

mod salvage;

/// What is wrong with a log, and how it can be repaired. Making a plan changes nothing on disk.
///
/// Get a plan from [`Options::plan_repair`], show it to the operator, and then call [`apply`](Self::apply) while no
/// process has the log open.
///
/// ```
/// # let tmp = tempfile::tempdir()?;
/// # let dir = tmp.path().join("wal");
/// use oarlock_wal::{Options, repair::{Finding, Remedy}};
///
/// # Options::new().create(&dir, b"")?.close()?;
/// let plan = Options::new().plan_repair(&dir)?;
/// assert!(matches!((&plan.finding, &plan.remedy), (Finding::Whole, Remedy::Nothing)));
/// println!("{plan}"); // in words
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Plan {
    /// The directory of the log.
    pub dir: PathBuf,
    /// The damage that was found, if any.
    pub finding: Finding,
    /// The repair that is possible.
    pub remedy: Remedy,
    #[serde(skip)]
    options: Options,
    /// The intact snapshots, if the caller has checked them.
    #[serde(skip)]
    intact: Option<Vec<SnapshotMark>>,
}

/// What is wrong with a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "finding", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Finding {
    /// The log is intact.
    Whole,
    /// A crash left a torn tail, or the log is being written. Opening the log handles that, and loses nothing.
    Torn {
        /// The segment in which the torn tail begins.
        segment: SegmentId,
        /// The offset in that file.
        offset: u64,
        /// The length of the torn tail in bytes.
        bytes: u64,
    },
    /// Bytes that were durable are now invalid.
    Damaged {
        /// The damaged segment.
        segment: SegmentId,
        /// Bytes from the beginning of its file.
        offset: u64,
        /// What is wrong there.
        #[serde(serialize_with = "displayed")]
        damage: Damage,
        /// The first valid entry after the damage.
        first_after: Option<EntryId>,
    },
}

/// How a damaged log can be repaired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "remedy", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Remedy {
    /// Nothing needs to be done.
    Nothing,
    /// Remove segments at the front, up to the damaged one. The newest snapshot covers every entry in them, so nothing
    /// is lost if its file is intact: check that first.
    DropFront(DropFront),
    /// Keep the valid part up to the damage, and remove everything after it. No entry after the damage can be kept,
    /// because a log has no holes.
    Cut(Cut),
    /// No repair gives a log that its owner can use.
    None,
    /// Replace all segments by one that begins at a snapshot, which a cut would give up. It holds the entries that
    /// continue the snapshot, and the newest term and vote that can be read. Check first that the snapshot is intact.
    Rebuild(Rebuild),
}

/// The log that [`Remedy::Rebuild`] writes, and what it may lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Rebuild {
    /// The new segment.
    pub segment: SegmentId,
    /// The segments that it replaces.
    pub removed: Vec<SegmentId>,
    /// The snapshot at which the log will begin.
    pub snapshot: EntryId,
    /// The last entry that is kept, or else the snapshot's.
    pub last: EntryId,
    /// The hard state of the new log.
    pub hard_state: HardState,
    /// The entries after `last` that are known to have been there. There may have been more.
    pub lost: Option<RangeInclusive<u64>>,
    /// The parts of the new log that may be outdated. Empty if nothing is lost.
    pub doubts: Vec<Doubt>,
    /// The consequence of the loss.
    #[serde(rename = "weight")]
    pub severity: Severity,
    #[serde(skip)]
    conf: Bytes,
    #[serde(skip)]
    metadata: Bytes,
    #[serde(skip)]
    entries: Vec<salvage::Place>,
}

/// A part of a rebuilt log that may differ from what the log held before the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Doubt {
    /// Entries after the snapshot are lost, or may be.
    Entries,
    /// There may have been a newer term or vote.
    HardState,
    /// There may have been newer metadata. `oarlock-openraft` keeps its vote there.
    Metadata,
    /// The log does not prove that the snapshot was its newest.
    Snapshot,
}

/// The segments that [`Remedy::DropFront`] removes, and what stays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DropFront {
    /// The segments that are removed.
    pub removed: Vec<SegmentId>,
    /// The snapshot that covers them.
    pub snapshot: EntryId,
    /// The entries that stay. If the snapshot covers the first of them, the repaired log may begin with the second.
    pub kept: RangeInclusive<u64>,
    /// The hard state, which stays as it is.
    pub hard_state: HardState,
}

/// Where [`Remedy::Cut`] ends the log, and what is lost after that position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Cut {
    /// Where the log will end.
    pub at: Lsn,
    /// The first entry that is kept.
    pub first: u64,
    /// The last entry that is kept.
    pub last: EntryId,
    /// The hard state at the cut. It is outdated if a newer one is lost, and a member whose term or vote goes back can
    /// vote twice.
    pub hard_state: HardState,
    /// The newest snapshot mark before the cut.
    pub snapshot: Option<EntryId>,
    /// Segments that are written again, without the part after the cut and with correct marks.
    pub rewritten: Vec<SegmentId>,
    /// Segments after the cut; all are removed.
    pub removed: Vec<SegmentId>,
    /// What is known about the part that is lost.
    pub lost: Lost,
    #[serde(skip)]
    end: Position,
    /// The segments that stay, and where the frames of each end.
    #[serde(skip)]
    ends: Vec<(SegmentId, u32)>,
}

/// What is known about the part of a log that a [`Cut`] removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Lost {
    /// The number of valid records in that part.
    pub records: u64,
    /// The size of those records in bytes.
    pub bytes: u64,
    /// The entries known to have been there, from readable records and from marks. There may have been more.
    pub entries: Option<RangeInclusive<u64>>,
    /// The highest index known to be committed, from any readable record. If it exceeds the last entry kept, committed
    /// entries are lost.
    pub commit: u64,
    /// The newest readable hard state in that part.
    pub hard_state: Option<HardState>,
    /// How far the log is proven to have been durable.
    pub proven: Lsn,
    /// Whether some of that part cannot be read: a segment is missing or has no header, a file is truncated, a block is
    /// unreadable, or both mark slots are damaged. Marks may have been lost with it, so their absence proves nothing.
    pub unseen: bool,
    /// The consequence of the loss.
    #[serde(rename = "weight")]
    pub severity: Severity,
}

/// How bad a loss is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Nothing in that part was ever known to be durable, so none of it was acknowledged.
    #[default]
    Nothing,
    /// The part was durable, or some of it cannot be read and may have been. Votes and entries in it may have been
    /// acknowledged, and entries committed.
    Acknowledged,
    /// Entries in that part were committed.
    Committed,
}

impl Options {
    /// Finds out what is wrong with the log in `dir`, and how it can be repaired. Neither locks nor writes.
    ///
    /// The plan knows only the snapshots that the log still names, and takes them to be intact. If you can check your
    /// snapshots, prefer [`plan_repair_with`](Self::plan_repair_with).
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::UnknownVersion`], [`Error::Io`]. Damage is not an error; the plan describes it.
    pub fn plan_repair(&self, dir: impl AsRef<Path>) -> Result<Plan, Error> {
        Plan::new(self, &self.absolute(dir.as_ref())?, None)
    }

    /// As [`plan_repair`](Self::plan_repair), given the marks of the snapshots that you have found `intact`. The plan
    /// keeps what these hold even if their marks in the log are damaged, and relies on no other snapshot.
    ///
    /// The logs of `oarlock-raft-storage` and `oarlock-openraft` need no marks in `intact`. A given mark is ignored if
    /// the adapter could not open a log that is rebuilt from it.
    ///
    /// # Errors
    /// As [`plan_repair`](Self::plan_repair).
    pub fn plan_repair_with(
        &self,
        dir: impl AsRef<Path>,
        intact: &[SnapshotMark],
    ) -> Result<Plan, Error> {
        Plan::new(self, &self.absolute(dir.as_ref())?, Some(intact))
    }
}

impl Plan {
    fn new(options: &Options, dir: &Path, intact: Option<&[SnapshotMark]>) -> Result<Self, Error> {
        let (finding, remedy) = match options.open_read_only(dir) {
            Ok(log) => match log.recovery().torn {
                Some(TornTail { segment, offset, bytes, .. }) => {
                    (Finding::Torn { segment, offset, bytes }, Remedy::Nothing)
                }
                None => (Finding::Whole, Remedy::Nothing),
            },
            Err(Error::Corrupt { segment, offset, damage, first_after, .. }) => {
                let remedy = diagnose::remedy(options, dir, intact)?;
                (Finding::Damaged { segment, offset, damage, first_after }, remedy)
            }
            Err(error) => return Err(error),
        };

        let intact = intact.map(<[_]>::to_vec);
        Ok(Self { dir: dir.into(), finding, remedy, options: options.clone(), intact })
    }

    /// The snapshot that has to be intact, because the remedy removes entries that it covers.
    #[must_use]
    pub fn relies_on(&self) -> Option<EntryId> {
        match &self.remedy {
            Remedy::DropFront(front) => Some(front.snapshot),
            Remedy::Rebuild(rebuild) => Some(rebuild.snapshot),
            _ => None,
        }
    }

    /// The consequence of what the remedy removes.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match &self.remedy {
            Remedy::Cut(cut) => cut.lost.severity,
            Remedy::Rebuild(rebuild) => rebuild.severity,
            _ => Severity::Nothing,
        }
    }
}

fn displayed<S: serde::Serializer>(value: &impl fmt::Display, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(value)
}
