//! Why a node cannot start, and what to do.

use std::io;

use oarlock_logstore::{HeaderError, LogError, SnapshotError, SnapshotId};
use oarlock_membership::PlanError;
use oarlock_membership::record::RecordError;
use oarlock_wire::SnapshotHeadError;

use super::MetadataError;
use crate::error::{DirectoryVerdict, Remedy};

/// Why a node cannot start from the data on disk. Nothing was written, except perhaps with [`Log`](Self::Log).
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BootError {
    /// The log has the data of a member. Restart that member, or choose an empty directory for the new one.
    #[error(
        "the log belongs to member {id:x} of cluster {cluster_id:x} already: restart it instead"
    )]
    AlreadyInitialised {
        /// The member that owns the log.
        id: u64,
        /// The id of its cluster.
        cluster_id: u64,
    },
    /// The other members know this one by another data directory. Use that directory. If it is lost, remove the member
    /// and add it again: with an empty log it would vote again where it has voted before.
    #[error(
        "member {id:x} has run before, and its data is not here: give it its own directory, or remove it and add it \
         again"
    )]
    AlreadyStarted {
        /// The id of the member.
        id: u64,
    },
    /// The log has no owner. Bootstrap a cluster or join one first.
    #[error("the log belongs to no member yet: bootstrap a cluster or join one")]
    NotInitialised,
    /// The log has entries, but no record of its owner. Another program wrote it.
    #[error(
        "the log holds entries up to {last} but does not say whose they are: another program wrote it, choose \
         another directory"
    )]
    ForeignLog {
        /// The index of the last entry.
        last: u64,
    },
    /// The member id is 0, which no member has.
    #[error("a member's id is 0, which no member can have")]
    ZeroId,
    /// This member is not among the founders, or not in the members that a peer reported. Check its peer URLs.
    #[error("member {id:x} is not among the members given")]
    NotAMember {
        /// The id of the member.
        id: u64,
    },
    /// The list of founders has no voter, or contains members that cannot bootstrap a cluster.
    #[error("these members cannot bootstrap a cluster: {0}")]
    Founders(&'static str),
    /// The state machine could not write out the content of the backup, with which the cluster was to begin.
    #[error("the content of the backup cannot be written out")]
    Backup(#[source] io::Error),
    /// The backup's content differed between two writes, so the founders would start with different states. Make sure
    /// that nothing changes the state machine meanwhile, and that the view begins at its first byte each time.
    #[error(
        "the content of the backup changes each time that it is written out, so nothing was stored: pass a view that \
         repeats its bytes, such as a `BackupFile` or a `Vec<u8>`"
    )]
    BackupChanges,
    /// The backup has no bytes, like a file whose writing has failed, or a view whose reader is used up.
    #[error(
        "the backup is empty, so nothing was stored: check its file, and pass a view that repeats its bytes, such as \
         a `BackupFile` or a `Vec<u8>`. If the state really is empty, bootstrap without a backup"
    )]
    EmptyBackup,
    /// There is a snapshot, but the log has no owner: an earlier start ended while it bootstrapped a cluster from a
    /// backup. Bootstrap it from the backup again, or move the data aside first.
    #[error(
        "snapshot {0} is left of an unfinished bootstrap from a backup: repeat that bootstrap, or move the \
         data aside first"
    )]
    Unfinished(SnapshotId),
    /// The metadata record cannot be decoded.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// Committed entries are missing at the end: the disk lost acknowledged data. Other members rely on it, so this
    /// member must not vote any more. Remove it, and add it again as a new one.
    #[error(
        "the log ends at {last} but commit is {commit}: acknowledged entries were lost; \
         remove this member and add it again"
    )]
    LogShorterThanCommit {
        /// The commit index in the log's hard state.
        commit: u64,
        /// The index of the last entry.
        last: u64,
    },
    /// Entries are missing between the snapshot and the log. Restore the snapshot file, or replace the member.
    #[error(
        "entries {snapshot} < index < {first} are missing: restore the snapshot that holds them, or remove this \
         member and add it again"
    )]
    Gap {
        /// The last entry of the newest usable snapshot; 0 without one.
        snapshot: u64,
        /// The first entry in the log.
        first: u64,
    },
    /// The log needs a snapshot that is missing or damaged. Restore the file, or replace the member.
    #[error(
        "snapshot {needed} is missing or damaged, and the log begins after it: restore its file, start again if the \
         disk had an outage, or remove this member and add it again"
    )]
    SnapshotMissing {
        /// The snapshot that the log's newest mark names.
        needed: SnapshotId,
    },
    /// Indexes are not consecutive, or an entry cannot be read (0). The log is damaged.
    #[error(
        "entry {found} where {expected} should be: the log is damaged; remove this member and add it again"
    )]
    NotContiguous {
        /// The index of the entry that is out of sequence; 0 if it cannot be read.
        found: u64,
        /// The index that this entry should have.
        expected: u64,
    },
    /// Terms decrease, or begin below the snapshot's term. The log is damaged.
    #[error(
        "entry {index} has term {term} after term {previous}: the log is damaged; remove this member and add it again"
    )]
    TermGoesBack {
        /// The index of the entry.
        index: u64,
        /// The entry's term.
        term: u64,
        /// The term of the entry before it.
        previous: u64,
    },
    /// The last entry has a higher term than the hard state, which was written with it or before. The log is damaged.
    #[error(
        "the last entry has term {last_term}, the hard state {term}: the log is damaged; remove this member and add \
         it again"
    )]
    TermBehindLog {
        /// The term of the hard state.
        term: u64,
        /// The term of the last entry.
        last_term: u64,
    },
    /// Nodes of this version do not write such an entry. If a newer version wrote it, upgrade.
    #[error("entry {index} cannot be read: if a newer version wrote it, upgrade")]
    Entry {
        /// The index of the entry.
        index: u64,
        /// Why its header cannot be read.
        source: HeaderError,
    },
    /// The cluster is at a level that this version cannot read, or an entry in the log may still raise it there.
    /// Upgrade.
    #[error(
        "entry {index} raises the library level to {needed}, this version reads up to {reads}: upgrade this member"
    )]
    Level {
        /// The index of the entry.
        index: u64,
        /// The level to which it raises the cluster.
        needed: u32,
        /// The highest level that this version reads.
        reads: u32,
    },
    /// A conf change cannot be decoded. It must not be skipped, because the members would then have different
    /// configurations.
    #[error(
        "the conf change at entry {index} cannot be read: if a newer version wrote it, upgrade"
    )]
    Change {
        /// The index of the entry.
        index: u64,
        /// Why the conf change cannot be decoded.
        source: RecordError,
    },
    /// The log and the head of the snapshot have different configurations.
    #[error(
        "the log and the head of snapshot {0} disagree: restore the file that belongs to the log, or remove this \
         member and add it again"
    )]
    SnapshotDisagrees(SnapshotId),
    /// The log and its snapshot belong to different clusters, because files were mixed up.
    #[error(
        "the log is of cluster {log:x}, its snapshot of cluster {snapshot:x}: two data directories were mixed up"
    )]
    ForeignSnapshot {
        /// The cluster in the log's metadata.
        log: u64,
        /// The cluster in the snapshot's head.
        snapshot: u64,
    },
    /// This member was removed from the cluster. Move its data aside, and add it again under a new id.
    #[error(
        "member {id:x} was removed from the cluster: add it again as a new one; move its data aside, and delete that \
         only once the cluster is known to have it"
    )]
    Removed {
        /// The id of the member.
        id: u64,
    },
    /// This data does not allow a rescue.
    #[error("cannot restart as a cluster of one")]
    Plan(#[from] PlanError),
    /// The log cannot be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The snapshots cannot be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The head of a snapshot cannot be read.
    #[error("snapshot {id} cannot be used")]
    SnapshotHead {
        /// The snapshot whose head was read.
        id: SnapshotId,
        /// The fault of its head.
        source: SnapshotHeadError,
    },
    /// The rescue would discard entries that a state machine with its own data may have applied. Set
    /// [`Standalone::applied`](super::Standalone::applied).
    #[error(
        "the rescue would discard entries from {first} on, which the state machine's own data may contain: \
         set Standalone::applied to its applied index"
    )]
    AppliedUnknown {
        /// The first entry that would be discarded.
        first: u64,
    },
    /// The state machine's own data does not belong to this log, so the member was not rescued.
    #[error(transparent)]
    OwnData(Box<crate::StartError>),
    /// An earlier run has stored a verdict on this data directory. Only a rescue lifts it.
    #[error("member {id:x} {verdict}: {}", verdict.remedy())]
    #[non_exhaustive]
    DirectoryVerdict {
        /// The id of the member.
        id: u64,
        /// The fault that the earlier run found.
        verdict: DirectoryVerdict,
    },
}

impl BootError {
    /// The operator's remedy for a fault in the data. `None` if the fault is in the call or in the machine.
    #[must_use]
    pub const fn remedy(&self) -> Option<Remedy> {
        Some(match self {
            Self::Removed { .. } => Remedy::Join,
            Self::DirectoryVerdict { verdict, .. } => verdict.remedy(),
            Self::ForeignLog { .. } | Self::ForeignSnapshot { .. } => Remedy::PutBack,
            Self::Metadata(MetadataError::Version(_))
            | Self::Entry { .. }
            | Self::Level { .. }
            | Self::Change { .. }
            | Self::SnapshotHead {
                source: SnapshotHeadError::Version(_) | SnapshotHeadError::Level { .. },
                ..
            } => Remedy::Upgrade,
            Self::AlreadyStarted { .. }
            | Self::LogShorterThanCommit { .. }
            | Self::Gap { .. }
            | Self::SnapshotMissing { .. }
            | Self::NotContiguous { .. }
            | Self::TermGoesBack { .. }
            | Self::TermBehindLog { .. }
            | Self::SnapshotDisagrees(_)
            | Self::SnapshotHead { source: SnapshotHeadError::Checksum, .. }
            | Self::Log(LogError::Corrupt { .. })
            | Self::Snapshot(SnapshotError::Corrupt { .. } | SnapshotError::NotFound(_)) => {
                Remedy::Replace
            }
            _ => return None,
        })
    }
}

oarlock_logstore::debug_as_message!(BootError);
