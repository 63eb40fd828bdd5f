//! Bootstraps a member from the directory that etcd's `snapshot restore` has made, as `oarlock snapshot restore` would
//! have from the same backup (D5). etcd's files are only read, and its database is renamed afterwards.
//!
//! One batch of the log completes the import, and gives the log its owner. Until then, each start begins it anew.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::Path,
};

use oarlock_etcd_api::snapshot_content;
use oarlock_etcd_config::{
    Config,
    etcd_data::{self, RestoredMember},
};
use oarlock_kv::{
    Store,
    backup::{self, Checksum, UsersPolicy},
};
use oarlock_membership::Cluster;
use oarlock_raftnode::bootstrap::bootstrap_from_backup;
use oarlock_raftnode::storage::WalStore;

use super::{
    BackupFile, refused,
    restore::{bump, cannot, describe_users, levels, sync, warn_of_omissions},
};
use crate::{
    exit::{Failure, Kind},
    fault,
};

/// The file beside our log that says which database was imported: a line with its [`content`], and its [`stamp`].
const RECORD: &str = "imported";

/// A restored member that was read, and is not written yet.
pub(crate) struct Import {
    id: u64,
    cluster: Cluster,
    store: Store,
    content: String,
    /// Locked, so that no etcd starts meanwhile.
    database: BackupFile,
}

impl Import {
    /// Reads what a member without data of its own has to import, if anything. Writes nothing.
    ///
    /// # Errors
    /// There is data of etcd that cannot be imported, or the flags do not fit it.
    pub(crate) fn read(config: &Config) -> Result<Option<Self>, Failure> {
        let Some(RestoredMember { id, cluster }) = etcd_data::to_import(config)? else {
            warn_of_unused_bump(config);
            return Ok(None);
        };

        let path = etcd_data::database(&config.data_dir);
        let database = BackupFile::open(&path)?;
        // Any other error means that the file system has no locks.
        let is_locked = matches!(database.0.try_lock_shared(), Err(TryLockError::WouldBlock));
        if is_locked {
            let error = format!("an etcd, or one of its tools, has {} open", path.display());
            return Err(Failure::new(Kind::InUse, error).at(path, None).help("stop it first"));
        }

        log::info!(target: "oarlock_server::start", "importing the restored {}", path.display());
        // The restore has verified the checksum, and cut it off.
        let restored = backup::read(&database, Checksum::Ignored, UsersPolicy::Keep);
        let restored = restored.map_err(|error| refused(&error, &path))?;
        // The restore sets this index last, to that of its log's last entry.
        if restored.applied_index != cluster.members().len() as u64 {
            let reason = "an etcd has run on it with another log, or its restore was interrupted";
            return Err(etcd_data::not_served(&path, reason).into());
        }

        warn_of_omissions(&restored);
        let mut store = restored.store;
        bump(&mut store, config.import_bump(), Some(config.max_levels))?;

        let cluster = cluster.bootstrapped_at(levels(Some(config.max_levels), &store)?);
        let content = content(&database).map_err(|error| refused(&error, &path))?;
        Ok(Some(Self { id, cluster, store, content, database }))
    }

    /// Bootstraps the member in `log`, which has no owner.
    ///
    /// # Errors
    /// The directory cannot be written. The next start imports again.
    pub(crate) fn write(self, config: &Config, log: &mut WalStore) -> Result<(), Failure> {
        let Self { id, cluster, store, content, database } = self;
        record(&config.member_dir(), &content, &database)?;

        let revision = store.revision();
        let keys = store.size().keys;
        let users = describe_users(&store);
        let snapshots = log.snapshots();
        bootstrap_from_backup(log, &*snapshots, id, &cluster, &mut snapshot_content(store))
            .map_err(|error| fault::boot(&error))?;
        etcd_data::keep_etcd_out(&config.data_dir)?;

        log::info!(
            target: "oarlock_server::start",
            "imported {keys} keys at revision {revision} to {}; member/snap/db is now member/snap/imported.db, \
             gets no later write, and can be deleted",
            config.member_dir().display()
        );
        for line in users.lines() {
            log::info!(target: "oarlock_server::start", "{line}");
        }
        Ok(())
    }
}

/// Refuses an imported directory over which another restore was copied: the operator expects that one to be served.
///
/// # Errors
/// etcd's database is not the one that was imported (exit 64).
pub(crate) fn check_import(config: &Config) -> Result<(), Failure> {
    warn_of_unused_bump(config);

    let dir = config.member_dir();
    let path = etcd_data::database(&config.data_dir);
    if !etcd_data::is_nested(&config.data_dir) || !path.exists() {
        return Ok(());
    }

    let database = BackupFile::open(&path)?;
    let recorded = fs::read_to_string(dir.join(RECORD)).unwrap_or_default();
    let (imported, last_stamp) = recorded.split_once('\n').unwrap_or_default();
    if stamp(&database).is_ok_and(|stamp| stamp == last_stamp) {
        return Ok(());
    }

    // An etcd that is started here by mistake creates an empty database, before it meets the barrier.
    if is_empty(&database) && etcd_data::is_database_renamed(&config.data_dir) {
        return fs::remove_file(&path).map_err(|error| cannot("remove", &path, error));
    }

    // A copy of a directory that an earlier release has imported has another stamp, too.
    let is_same = content(&database).is_ok_and(|content| content == imported);
    if is_same && !etcd_data::is_database_renamed(&config.data_dir) {
        log::warn!(
            target: "oarlock_server::start",
            "{} is taken for a copy of the database that was imported, and is not served: if it is a new restore, \
             repeat that into an empty --data-dir",
            path.display()
        );
        return Ok(());
    }

    let what = if is_same { "a new restore of" } else { "not" };
    let error =
        format!("{} is {what} the database that was imported to {}", path.display(), dir.display());
    Err(Failure::new(Kind::Usage, error).at(&path, None).help(
        "nothing was changed. To serve the backup, restore it into a new or empty --data-dir. To go on with \
         oarlock's data, move this file away",
    ))
}

/// Warns of a `--bump-revision` at a start that imports nothing. It is no error: the flag may be left from the import.
fn warn_of_unused_bump(config: &Config) {
    if config.given_bump.is_some() && config.force_new.is_none() {
        log::warn!(
            target: "oarlock_server::start",
            "--bump-revision has no effect, because this start neither imports a directory of etcdutl nor has \
             --force-new-cluster: take it out, or a later rescue will use it"
        );
    }
}

/// Whether `database` has no keys, and no entry was ever applied to it.
fn is_empty(database: &BackupFile) -> bool {
    let has_no_keys = backup::status(database).is_ok_and(|status| status.total_keys == 0);
    if !has_no_keys {
        return false;
    }
    let restored = backup::read(database, Checksum::Ignored, UsersPolicy::Keep);
    restored.is_ok_and(|restored| restored.applied_index == 0)
}

/// Identifies the entries of a database. Reads all of it.
fn content(database: &BackupFile) -> Result<String, backup::BackupError> {
    let status = backup::status(database)?;
    Ok(format!("hash {:x}, revision {}", status.hash, status.revision))
}

/// Changes whenever the file is written or replaced.
fn stamp(database: &BackupFile) -> io::Result<String> {
    let file = database.0.metadata()?;
    Ok(format!("{} bytes, changed at {}.{:09}\n", file.len(), file.ctime(), file.ctime_nsec()))
}

/// Replaces the [`RECORD`] in `dir`, durably.
fn record(dir: &Path, content: &str, database: &BackupFile) -> Result<(), Failure> {
    let path = dir.join(RECORD);
    replace_record(&path, content, database).map_err(|error| cannot("write", &path, error))?;
    sync(dir)
}

fn replace_record(path: &Path, content: &str, database: &BackupFile) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    write!(file, "{content}\n{}", stamp(database)?)?;
    file.sync_all()?;
    fs::rename(new, path)
}
