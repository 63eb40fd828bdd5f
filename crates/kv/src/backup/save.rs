//! Writes a store as a backup. The layout of pages is left to `bolt`.

use std::io::{self, Read, Seek, SeekFrom, Write};

use oarlock_auth::Users;
use prost::Message;
use rpds::RedBlackTreeMapSync;
use sha2::{Digest, Sha256};

use super::{
    bolt::{File, Writer},
    origin::Origin,
    schema::{self, RevisionKey},
    versions::{Piece, Versions},
};
use crate::{
    ReadError, Shared, Store,
    shared::Pinned,
    store::{alarm::Alarms, lease::StoredLease},
    table::Table,
};

/// Why a backup was not written. Discard the partial file.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// The file could not be written or read: free some space, or choose another file.
    #[error("the backup cannot be written")]
    Io(#[from] io::Error),
    /// Writing took so long that the store freed versions which the backup needed, or a snapshot replaced the store.
    /// Retry the backup.
    #[error(transparent)]
    Read(#[from] ReadError),
}

crate::chain::debug_as_message!(SaveError);

/// A store at one moment, as a backup holds it.
#[derive(Debug)]
struct Contents {
    versions: Versions,
    compacted: i64,
    revision: i64,
    leases: RedBlackTreeMapSync<i64, StoredLease>,
    alarms: Alarms,
    users: Users,
    origin: Origin,
}

/// Calls a function with the store's table. The table has to keep the versions until all are written.
type WithTable<'a> =
    dyn FnMut(&mut dyn FnMut(&Table) -> Result<bool, ReadError>) -> Result<bool, ReadError> + 'a;

impl Contents {
    fn new(store: &Store, origin: Origin) -> Self {
        Self {
            versions: Versions::new(store),
            compacted: store.compacted,
            revision: store.revision,
            leases: store.leases.by_id(),
            alarms: store.alarms.clone(),
            users: store.users.clone(),
            origin,
        }
    }

    /// Writes the database to `to`, which has to be empty. Returns its length.
    fn write_to(self, to: &mut dyn File, look: &mut WithTable<'_>) -> Result<u64, SaveError> {
        let Self { mut versions, compacted, revision, leases, alarms, users, origin } = self;
        let mut writer = Writer::new(to)?;
        let alarms = alarms.iter().map(|alarm| (alarm.encode_to_vec(), String::new()));
        bucket(&mut writer, schema::ALARM, alarms.collect())?;
        super::users::write(&mut writer, &users)?;
        let version = (b"clusterVersion".to_vec(), origin.version.clone());
        bucket(&mut writer, schema::CLUSTER, vec![version])?;

        let mut piece = Piece::default();
        let mut more = true;
        let mut last = 0;
        while more {
            versions.sort();
            more = look(&mut |table| versions.step(table, &mut piece))?;
            for (made, value) in piece.iter() {
                writer.put(&made.encode(), value)?;
                last = made.revision;
            }
            piece.clear();
        }
        if last < revision && revision == compacted {
            // etcd's tools take the revision from the last entry. `etcdutl snapshot restore --bump-revision` writes the
            // same mark.
            let mark = RevisionKey { revision, sub_revision: 0, is_deletion: false };
            writer.put(&mark.encode(), &[])?;
        }
        writer.end_bucket(schema::KEY)?;

        // Ids are sorted by their bytes, so negative ones come last.
        let positive = leases.iter().filter(|(id, _)| **id > 0);
        for (id, lease) in positive.chain(leases.iter().filter(|(id, _)| **id < 0)) {
            let lease = schema::Lease { id: *id, ttl: lease.ttl };
            writer.put(&id.to_be_bytes(), &lease.encode_to_vec())?;
        }
        writer.end_bucket(schema::LEASE)?;

        let members = origin.members.iter().map(|member| (member_key(member.id), member.to_json()));
        bucket(&mut writer, schema::MEMBERS, members.collect())?;
        let removed = origin.removed.iter().map(|id| (member_key(*id), "removed".to_owned()));
        bucket(&mut writer, schema::REMOVED, removed.collect())?;

        writer.put(b"confState", origin.conf_state().as_bytes())?;
        writer.put(schema::CONSISTENT_INDEX, &origin.index.to_be_bytes())?;
        if compacted >= 0 {
            let at = RevisionKey { revision: compacted, sub_revision: 0, is_deletion: false };
            for name in schema::COMPACTIONS {
                writer.put(name, &at.encode())?;
            }
        }
        writer.put(b"term", &origin.term.to_be_bytes())?;
        writer.end_bucket(schema::META)?;

        let len = writer.finish()?;
        to.flush()?;
        Ok(len)
    }
}

fn member_key(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

/// Writes a bucket with few entries, in any order.
fn bucket(
    writer: &mut Writer<'_>,
    name: &str,
    mut entries: Vec<(Vec<u8>, String)>,
) -> io::Result<()> {
    entries.sort_unstable();
    for (key, value) in &entries {
        writer.put(key, value.as_bytes())?;
    }
    writer.end_bucket(name)
}

/// Appends the SHA-256 of all `len` bytes of `file`. Returns the new length.
fn append_checksum(file: &mut dyn File, len: u64) -> io::Result<u64> {
    let mut hash = Sha256::new();
    let mut piece = vec![0; 64 << 10];
    let mut at = 0;
    file.seek(SeekFrom::Start(0))?;
    while at < len {
        let next = (len - at).min(piece.len() as u64);
        let piece = &mut piece[..next as usize];
        file.read_exact(piece)?;
        hash.update(piece);
        at += next;
    }

    let sum = hash.finalize();
    file.write_all(&sum)?;
    file.flush()?;
    Ok(len + sum.len() as u64)
}

impl Store {
    /// Writes the store to `to`, which has to be empty, as `etcdctl snapshot save` would. `origin` describes the
    /// cluster. Returns the backup's length in bytes.
    ///
    /// # Errors
    /// The errors of `to`.
    pub fn write_backup<F: Read + Write + Seek>(
        &self,
        origin: Origin,
        to: &mut F,
    ) -> Result<u64, SaveError> {
        let len = Contents::new(self, origin).write_to(to, &mut |step| step(&self.table))?;
        Ok(append_checksum(to, len)?)
    }
}

/// A point-in-time view of a store, which can be written as a backup while the store changes.
#[derive(Debug)]
pub struct SharedBackup {
    contents: Contents,
    pinned: Pinned,
}

impl SharedBackup {
    /// Writes the backup to `to`, as [`Store::write_backup`] does, a piece at a time.
    ///
    /// # Errors
    /// The errors of `to`; and a [`ReadError`] if writing took too long or the store was replaced.
    pub fn write_to<F: Read + Write + Seek>(self, to: &mut F) -> Result<u64, SaveError> {
        let len = self.write_database(to)?;
        Ok(append_checksum(to, len)?)
    }

    /// Writes only the backup's database, and returns its length in bytes. A backup is this database followed by its
    /// SHA-256, which a server can compute while it sends the file.
    ///
    /// # Errors
    /// As for [`write_to`](Self::write_to).
    pub fn write_database<F: Read + Write + Seek>(self, to: &mut F) -> Result<u64, SaveError> {
        let Self { contents, pinned } = self;
        contents.write_to(to, &mut |step| pinned.with_table(step)?)
    }
}

impl Shared {
    /// A view of the store as it is now, which can be written as a [backup](crate::backup) while the store changes.
    /// `origin` describes the cluster.
    ///
    /// The backup may pin as much compacted history as an [`image`](Self::image).
    #[must_use]
    pub fn backup(&self, origin: Origin) -> SharedBackup {
        let (contents, pinned) =
            self.pin_store(|store| (Contents::new(store, origin), store.first_change));
        SharedBackup { contents, pinned }
    }
}
