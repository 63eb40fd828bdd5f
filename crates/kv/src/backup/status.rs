//! Computes the numbers of `etcdctl snapshot status`, without building a store.

use std::collections::BTreeSet;

use crc::{CRC_32_ISCSI, Crc, Table};
use prost::Message;

use super::{
    BackupError, Source,
    bolt::Database,
    schema::{self, RevisionKey},
    source::{database_len, verify, without_checksum},
};
use crate::pb::KeyValue;

/// `crc32fast` has only the other polynomial.
static CRC_32C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// The numbers that etcd's tools print for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// A CRC-32C of all buckets with their entries. It does not depend on how they are spread over pages.
    pub hash: u32,
    /// The revision of the last change in the backup; 0 if there is none.
    pub revision: i64,
    /// The number of keys that existed at the last revision. `etcdutl` 3.6 prints this number.
    pub total_keys: u64,
    /// Entries of all buckets. `etcdctl` 3.4 and 3.5 print this number as the total of keys.
    pub total_entries: u64,
    /// Bytes of the database, without a checksum.
    pub total_size: u64,
    /// Whether the database is followed by its checksum, which then matches. Without one, damage within a page can go
    /// unnoticed.
    pub has_checksum: bool,
    /// The version of its layout, such as `3.6.0`. etcd writes it since 3.6.
    pub version: Option<String>,
}

/// Scans a backup, and checks its pages, and its checksum if it has one.
///
/// # Errors
/// [`BackupError`]
pub fn status(from: &dyn Source) -> Result<Status, BackupError> {
    let (len, has_checksum) = database_len(from)?;
    let mut database = Database::open(from, len)?;
    match (has_checksum, without_checksum(len)) {
        (true, _) => verify(from, len)?,
        (false, BackupError::NoChecksum) => {} // copied from a data directory
        (false, error) => return Err(error),
    }

    let mut status = Status { total_size: database.size(), has_checksum, ..Status::default() };
    let mut hash = CRC_32C.digest();
    let mut live = BTreeSet::new();
    for (name, bucket) in database.buckets()? {
        hash.update(&name);
        let mut entry = 0;
        database.each(&bucket, &mut |key, value| {
            hash.update(key);
            hash.update(value);
            status.total_entries += 1;
            if name == schema::META.as_bytes() && key == schema::STORAGE_VERSION {
                status.version = Some(String::from_utf8_lossy(value).into_owned());
            }
            if name != schema::KEY.as_bytes() {
                return Ok(());
            }

            let what = "it is not a change of a key";
            let no_change = BackupError::Contradiction { bucket: schema::KEY, entry, what };
            let Some(made) = RevisionKey::decode(key) else { return Err(no_change) };
            let Ok(change) = KeyValue::decode(value) else { return Err(no_change) };

            status.revision = made.revision;
            if made.is_deletion {
                live.remove(&change.key);
            } else if !value.is_empty() {
                // An empty entry only marks a revision.
                live.insert(change.key);
            }
            entry += 1;
            Ok(())
        })?;
    }

    status.hash = hash.finalize();
    status.total_keys = live.len() as u64;
    Ok(status)
}

/// The revision of the store that a backup holds. It exceeds [`Status::revision`] if etcd has compacted the last change
/// away. This function keeps no keys in memory, and compares no checksum.
///
/// # Errors
/// [`BackupError`]
pub fn revision(from: &dyn Source) -> Result<i64, BackupError> {
    let (len, _) = database_len(from)?;
    let mut database = Database::open(from, len)?;

    let mut latest = 1; // an empty store
    for (name, bucket) in database.buckets()? {
        database.each(&bucket, &mut |key, value| {
            let is_compaction =
                name == schema::META.as_bytes() && schema::COMPACTIONS.contains(&key);
            if name == schema::KEY.as_bytes() || is_compaction {
                let made = RevisionKey::decode(if is_compaction { value } else { key });
                latest = made.map_or(latest, |made| latest.max(made.revision));
            }
            Ok(())
        })?;
    }
    Ok(latest)
}
