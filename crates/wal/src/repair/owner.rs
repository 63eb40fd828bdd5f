//! What a snapshot mark means in the logs of Oarlock's own crates, which their metadata identifies.
//!
//! Nothing else in this crate looks into metadata. A repair has to, because it runs without the log's owner.

use bytes::Bytes;

use crate::SnapshotMark;
use crate::format::u64_at;

// Offsets in the metadata of `oarlock-raft-storage`, from `docs/internals/formats/wal.md`.
const SNAPSHOT_OFFSET: usize = 24;
const CONFS_OFFSET: usize = 40;

/// Begins the metadata of `oarlock-raft-storage`.
const RAFT_RS_MAGIC: &[u8] = b"OARRAFT\x01";
/// Begins the metadata of `oarlock-openraft`, unless that is JSON.
const OPENRAFT_MAGIC: &[u8] = b"OAROPEN\x02";
// How a log id of openraft begins in the two encodings of `oarlock-openraft`.
const JSON_LOG_ID: &[u8] = br#"{"leader_id":"#;
const MESSAGE_PACK_LOG_ID: &[u8] = b"\x82\xa9leader_id";
/// The name of a log id's last field, as MessagePack writes it.
const MESSAGE_PACK_INDEX_KEY: &[u8] = b"\xa5index";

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
        } else if metadata.starts_with(RAFT_RS_MAGIC) {
            Self::RaftRs
        } else if metadata.starts_with(OPENRAFT_MAGIC) || is_json_of_openraft(metadata) {
            Self::Openraft
        } else {
            Self::Other
        }
    }

    /// Whether the entries up to `mark` may be removed. `intact` lists the snapshots, if the caller has checked them.
    pub(super) fn can_spare(self, mark: &SnapshotMark, intact: Option<&[SnapshotMark]>) -> bool {
        match self {
            Self::Groups => false,
            // The adapters never read these entries again. Each mark of openraft's log encodes the purged log id.
            Self::RaftRs => true,
            Self::Openraft if !mark.conf.is_empty() => true,
            Self::Openraft | Self::Other => {
                intact.is_none_or(|all| all.iter().any(|one| one.id() == mark.id()))
            }
        }
    }
}

/// Whether `metadata` has the shape `{"vote":VOTE,"committed":LOG_ID}`. Both may be null, and a vote is never a number.
fn is_json_of_openraft(metadata: &[u8]) -> bool {
    let vote = metadata.strip_prefix(br#"{"vote":"#).and_then(<[u8]>::first);
    let committed = after_last(metadata, br#","committed":"#);
    vote.is_some_and(|first| !first.is_ascii_digit())
        && committed.is_some_and(|id| id == b"null}" || id.starts_with(JSON_LOG_ID))
}

/// Whether `oarlock-openraft` would write `mark` for a purge of the log with this `metadata`. The mark then has term 1,
/// and holds the log id whose index is one below its own.
pub(super) fn is_purge_mark(mark: &SnapshotMark, metadata: &[u8]) -> bool {
    let Some(index) = mark.index.checked_sub(1).filter(|_| mark.term == 1) else { return false };
    if !metadata.starts_with(OPENRAFT_MAGIC) {
        let end = format!(r#","index":{index}}}"#);
        return mark.conf.starts_with(JSON_LOG_ID) && mark.conf.ends_with(end.as_bytes());
    }

    // MessagePack writes a small number as one byte, and any other in big-endian order after a tag.
    let Some(bytes @ [_] | [_, bytes @ ..]) = after_last(&mark.conf, MESSAGE_PACK_INDEX_KEY) else {
        return false;
    };
    let encoded = bytes.iter().fold(0, |high, byte| (high << 8) | u64::from(*byte));
    mark.conf.starts_with(MESSAGE_PACK_LOG_ID) && encoded == index
}

fn after_last<'a>(bytes: &'a [u8], key: &[u8]) -> Option<&'a [u8]> {
    let at = bytes.windows(key.len()).rposition(|window| window == key)?;
    Some(&bytes[at + key.len()..])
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
