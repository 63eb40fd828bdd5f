//! What a snapshot mark means in the logs of Oarlock's own crates, which their metadata identifies.
//!
//! Nothing else in this crate looks into metadata. A repair has to, because it runs without the log's owner.

use bytes::Bytes;

use crate::SnapshotMark;
use crate::format::u64_at;

// Offsets in the metadata of `oarlock-raft-storage`, from `docs/internals/formats/wal.md`.
const SNAPSHOT_OFFSET: usize = 24;
const CONFS_OFFSET: usize = 40;

/// The crate that wrote a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Owner {
    /// `oarlock-grouplog`. Its mark only says where replay begins, and live entries lie before it.
    Groups,
    /// `oarlock-raft-storage`. Its mark says where the log was compacted, and its metadata names the snapshot.
    RaftRs,
    /// `oarlock-openraft`. Its mark says where the log was purged, and its metadata holds the vote.
    Openraft,
    /// Any other program, whose marks stand for snapshots.
    #[default]
    Other,
}

impl Owner {
    pub(super) fn of(metadata: &[u8]) -> Self {
        if metadata.starts_with(b"oarlock-grouplog") {
            Self::Groups
        } else if metadata.starts_with(b"OARRAFT\x01") {
            Self::RaftRs
        } else if metadata.starts_with(b"OAROPEN\x02") || metadata.starts_with(b"{\"vote\":") {
            Self::Openraft
        } else {
            Self::Other
        }
    }

    /// Whether the entries up to `mark` may be removed. `intact` lists the snapshots, if the caller has checked them.
    pub(super) fn can_spare(self, mark: &SnapshotMark, intact: Option<&[SnapshotMark]>) -> bool {
        match self {
            Self::Groups => false,
            Self::RaftRs | Self::Openraft => true, // they never read these entries again
            Self::Other => intact.is_none_or(|all| all.iter().any(|one| one.id() == mark.id())),
        }
    }
}

/// A mark for the snapshot that the metadata of `oarlock-raft-storage` names.
pub(super) fn named_snapshot(metadata: &[u8]) -> Option<SnapshotMark> {
    let [index, term] = [0, 8].map(|at| u64_at(metadata, SNAPSHOT_OFFSET + at));
    (Owner::of(metadata) == Owner::RaftRs && index > 0).then(|| SnapshotMark::new(index, term, ""))
}

/// The metadata of `oarlock-raft-storage` without the results of conf changes after `last`. It would take these
/// entries to be committed.
pub(super) fn without_confs_after(metadata: &Bytes, last: u64) -> Bytes {
    let mut at = CONFS_OFFSET;
    while at < metadata.len() && u64_at(metadata, at) <= last {
        at += 16; // the index and `auto_leave`
        for _list_of_ids in 0..4 {
            at += 8 + 8 * u64_at(metadata, at).min(metadata.len() as u64) as usize;
        }
    }
    metadata.slice(..at.min(metadata.len()))
}
