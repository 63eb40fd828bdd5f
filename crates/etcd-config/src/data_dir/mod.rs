//! Where a member's files lie in a data directory, also in one that etcd's `snapshot restore` has made.
//!
//! There etcd's log and snapshot stay, and its snapshots are named like ours. So ours lie one level down, in
//! `member/oarlock`. A runbook that moves, replaces or deletes `member` then does the same to them.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use oarlock_membership::Cluster;
use oarlock_wal::Options;

use crate::error::{ConfigError, ErrorKind};

mod create;
pub use create::create_data_dir;

mod restore_log;

/// The name of our directory among etcd's files: in `member`, and in a `--wal-dir`.
pub(crate) const NESTED: &str = "oarlock";

/// The file with the id of a `--wal-dir`, in the member's directory and in the log's.
pub(crate) const WAL_DIR_ID: &str = "wal-dir.id";

/// etcd tests whether it may write to `member` by creating a file of this name (`IsDirWriteable` in
/// `client/pkg/fileutil`), so a directory there ends every start of an etcd.
const BARRIER: &str = "member/.touch";

/// A file in [`BARRIER`], once the imported database has been renamed. Any later [`database`] is of another restore.
const RENAMED: &str = "database-renamed";

/// For the operator who follows etcd's error to [`BARRIER`].
const NOTE: &str = "oarlock has imported the backup in this data directory, and keeps all later writes in \
    member/oarlock.\nThis directory keeps etcd from starting, which would serve the backup without them.\nTo go back \
    to etcd, save a backup with `oarlock snapshot export`, and restore that.\n";

/// How many entries of a directory are checked. A data directory has only a few.
const MAX_ENTRIES: usize = 1_000;

/// A member that etcd's `snapshot restore` has written, and as which no etcd has run. Its state is in [`database`].
#[derive(Debug)]
pub struct RestoredMember {
    /// The member's id.
    pub id: u64,
    /// The founders, from the `--initial-cluster` and the token of the restore.
    pub cluster: Cluster,
}

/// The directory of log and snapshots within a data directory. It is the same before, during and after an import.
pub(crate) fn member_dir(data_dir: &Path) -> PathBuf {
    let member = data_dir.join("member");
    if is_nested(data_dir) { member.join(NESTED) } else { member }
}

/// Whether the member's files lie, or would lie, below those of etcd.
pub fn is_nested(data_dir: &Path) -> bool {
    if is_import_begun(data_dir) {
        return true;
    }
    if !database(data_dir).is_file() {
        return false;
    }

    let member = data_dir.join("member");
    let has_own = member.join(WAL_DIR_ID).exists() || may_have_log(&member);
    !has_own
}

pub(crate) fn is_import_begun(data_dir: &Path) -> bool {
    data_dir.join("member").join(NESTED).symlink_metadata().is_ok()
}

/// Whether our log is in `member_dir`. If the directory cannot be listed, opening the log reports the error.
pub(crate) fn may_have_log(member_dir: &Path) -> bool {
    Options::new().exists(member_dir.join("wal")).unwrap_or(true)
}

/// etcd's database.
pub fn database(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}

/// The directory that [`keep_etcd_out`] makes, if it is there. It shows that an import was completed.
pub(crate) fn barrier(data_dir: &Path) -> Option<PathBuf> {
    Some(data_dir.join(BARRIER)).filter(|barrier| barrier.is_dir())
}

/// Whether the imported database has been renamed, which earlier releases did not do.
pub fn is_database_renamed(data_dir: &Path) -> bool {
    data_dir.join(BARRIER).join(RENAMED).exists()
}

/// Whether a directory was imported, and has lost our log. A new restore in it is no loss.
pub fn has_lost_imported_log(data_dir: &Path) -> bool {
    let is_restored_again = is_database_renamed(data_dir) && database(data_dir).is_file();
    barrier(data_dir).is_some() && !may_have_log(&member_dir(data_dir)) && !is_restored_again
}

/// Keeps etcd from starting in a directory that was imported, and renames its database, which backup jobs would take
/// for current. Call it once the import of that database is durable, and before the member serves. Other directories
/// are left alone.
///
/// # Errors
/// The directory cannot be written.
pub fn keep_etcd_out(data_dir: &Path) -> Result<(), ConfigError> {
    if !is_import_begun(data_dir) {
        return Ok(());
    }
    let path = data_dir.join(BARRIER);
    shut_out_etcd(data_dir, &path).map_err(|error| unusable(&path, &error))
}

/// Makes the barrier at `path`, renames the database, and records that in the barrier.
fn shut_out_etcd(data_dir: &Path, path: &Path) -> io::Result<()> {
    if path.is_file() {
        fs::remove_file(path)?; // left by an etcd that was killed
    }
    if !path.join("README").exists() {
        fs::create_dir_all(path)?;
        fs::write(path.join("README"), NOTE)?;
    }
    File::open(data_dir.join("member"))?.sync_all()?;

    let database = database(data_dir);
    if database.exists() {
        fs::rename(&database, database.with_file_name("imported.db"))?; // so that it is imported only once (D5)
        File::open(data_dir.join("member/snap"))?.sync_all()?;
    }

    if !is_database_renamed(data_dir) {
        File::create(path.join(RENAMED))?;
        File::open(path)?.sync_all()?;
    }
    Ok(())
}

/// The data directory of a member without `--data-dir`: `<name>.oarlock`, unless only etcd's default has a member for
/// oarlock. etcd's runbook restores to there.
pub(crate) fn default_dir(name: &str, wal_dir: Option<&Path>) -> PathBuf {
    let own = PathBuf::from(format!("{name}.oarlock"));
    let of_etcd = PathBuf::from(format!("{name}.etcd"));
    let is_etcds = !own.join("member").exists() && can_serve(&of_etcd, wal_dir);
    if is_etcds { of_etcd } else { own }
}

/// Whether `data_dir` was made by etcd's restore, and is imported or can be.
pub(crate) fn can_serve(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    if is_import_begun(data_dir) {
        return true;
    }
    is_nested(data_dir) && has_restore_log(data_dir, wal_dir)
}

/// Whether a log of etcd is still as etcd's restore has left it.
pub(crate) fn has_restore_log(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    etcd_logs(data_dir, wal_dir).any(|dir| read_log(&dir).is_ok_and(|member| member.is_some()))
}

/// The directories with a log of etcd. `wal_dir` comes last.
pub(crate) fn etcd_logs(data_dir: &Path, wal_dir: Option<&Path>) -> impl Iterator<Item = PathBuf> {
    let dirs = [data_dir.join("member/wal")].into_iter().chain(wal_dir.map(Path::to_owned));
    dirs.filter(|dir| segments(dir).next().is_some())
}

/// The member of the log in `dir`, if that is still as etcd's restore has left it.
pub(crate) fn read_log(dir: &Path) -> Result<Option<RestoredMember>, ConfigError> {
    let first = dir.join(restore_log::FIRST_SEGMENT);
    if segments(dir).any(|segment| segment != first) {
        return Ok(None);
    }
    let read = restore_log::read(&first).map_err(|error| unusable(&first, &error))?;
    Ok(read.map(|(id, cluster)| RestoredMember { id, cluster }))
}

/// The segments of etcd in `dir`.
pub(crate) fn segments(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(dir).into_iter().filter(|path| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(is_segment_of_etcd)
    })
}

pub(crate) fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().take(MAX_ENTRIES);
    let mut entries: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    entries.sort_unstable();
    entries
}

/// etcd names a segment by its number and its first index (`walName` in its `server/storage/wal/util.go`), each with 16
/// hexadecimal digits. oarlock uses only the number, with 8 digits.
fn is_segment_of_etcd(name: &str) -> bool {
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(number, index)| is_16_hex_digits(number) && is_16_hex_digits(index))
}

fn is_16_hex_digits(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn unusable(path: &Path, error: &io::Error) -> ConfigError {
    ConfigError::new(ErrorKind::Io, format_args!("cannot use {}: {error}", path.display()))
        .caused_by(error)
        .at(path)
        .help(crate::file_advice(
            error,
            "let the user that runs oarlock own all that the restore has written (chown -R)",
        ))
}
