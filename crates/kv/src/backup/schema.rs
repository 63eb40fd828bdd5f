//! The names of etcd's buckets, and the encodings of their entries (`server/storage/schema` and
//! `server/storage/mvcc/revision.go`).

use prost::encoding::encode_varint;

use crate::table::version::Version;

/// Every version of every key, by revision.
pub(super) const KEY: &str = "key";
pub(super) const LEASE: &str = "lease";
pub(super) const ALARM: &str = "alarm";
/// How far the log was applied, and what was compacted.
pub(super) const META: &str = "meta";
/// Whether users are enabled.
pub(super) const AUTH: &str = "auth";
pub(super) const ROLES: &str = "authRoles";
pub(super) const USERS: &str = "authUsers";

/// The version of the cluster that the backup was taken from. A restored cluster has members of its own.
pub(super) const CLUSTER: &str = "cluster";
pub(super) const MEMBERS: &str = "members";
pub(super) const REMOVED: &str = "members_removed";

/// In [`META`]: the revisions of the last finished compaction and of the last scheduled one.
pub(super) const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// In [`META`]: the index of the last applied entry, in eight bytes, big-endian.
pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// In [`META`], since etcd 3.6.
pub(super) const STORAGE_VERSION: &[u8] = b"storageVersion";
/// In [`AUTH`]: one byte, 1 or 0.
pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
/// In [`AUTH`]: eight bytes, big-endian.
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

/// The end of a deletion's key in [`KEY`].
const DELETION: u8 = b't';

/// A change: the revision, its sub-revision, and whether it is a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RevisionKey {
    pub(super) revision: i64,
    pub(super) sub_revision: i64,
    pub(super) is_deletion: bool,
}

impl RevisionKey {
    /// Reads a key of [`KEY`]: both numbers in big-endian order, with `_` between them.
    pub(super) fn decode(key: &[u8]) -> Option<Self> {
        let (numbers, end) = key.split_at_checked(17)?;
        let (revision, rest) = numbers.split_at(8);
        let sub_revision = rest.strip_prefix(b"_")?;
        let is_deletion = match end {
            [] => false,
            [DELETION] => true,
            _ => return None,
        };
        Some(Self {
            revision: i64::from_be_bytes(revision.try_into().ok()?),
            sub_revision: i64::from_be_bytes(sub_revision.try_into().ok()?),
            is_deletion,
        })
    }

    /// Encodes the change as a key of [`KEY`].
    pub(super) fn encode(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(18);
        key.extend(self.revision.to_be_bytes());
        key.push(b'_');
        key.extend(self.sub_revision.to_be_bytes());
        key.extend(self.is_deletion.then_some(DELETION));
        key
    }
}

/// Appends `version` of the key `name` as etcd stores it: an `mvccpb.KeyValue`. That of a deletion has only the key.
///
/// This avoids a prost message, which would clone the key and the value. They take more memory once they are shared.
pub(super) fn encode_key_value(name: &[u8], version: &Version<'_>, out: &mut Vec<u8>) {
    put_bytes(1, name, out);
    if version.is_live() {
        put_number(2, version.created, out);
        put_number(3, version.modified, out);
        put_number(4, version.version, out);
        put_bytes(5, &version.value, out);
        put_number(6, version.lease, out);
    }
}

fn put_bytes(field: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        out.push(field << 3 | 2);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

fn put_number(field: u8, number: i64, out: &mut Vec<u8>) {
    if number != 0 {
        out.push(field << 3);
        encode_varint(number.cast_unsigned(), out);
    }
}

/// A lease as etcd stores it (`leasepb.Lease`). Its field `RemainingTTL` is neither read nor written, because the lease
/// may have been renewed after the backup. An etcd without checkpoints would also cut every renewal to that time.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    /// Seconds.
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
}
