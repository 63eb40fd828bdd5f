//! `--wal-dir`: the log in a directory of its own.
//!
//! `member/wal` is then a link to that directory, so the tools and earlier versions find the log without the flag. Both
//! directories hold a file with the same random id, which shows that they belong together. Beside the log, that file
//! also names the data directory, since a copy of it has the id and the link too.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File, TryLockError},
    io::{
        self,
        ErrorKind::{NotADirectory, NotFound, WouldBlock},
        Read, Write,
    },
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, symlink},
    },
    path::{Path, PathBuf},
};

use oarlock_wal::Options;

use crate::{
    data_dir::{NESTED, WAL_DIR_ID as ID_FILE, member_dir},
    error::{ConfigError, ErrorKind, invalid},
    etcd_data,
};

/// More than an id and the longest path.
const MAX_ID_FILE_BYTES: u64 = 8 << 10;

/// The content of an [`ID_FILE`]: a line with the id, and beside the log the path of `member`.
#[derive(Debug, PartialEq, Eq)]
struct Pairing {
    id: Vec<u8>,
    owner: PathBuf,
}

/// The directory of the log for this `--wal-dir`. After etcd's restore, etcd's log is there, and ours lies below it.
pub fn log_dir(data_dir: &Path, wal_dir: &Path) -> PathBuf {
    let is_nested = etcd_data::is_nested(data_dir) && !is_ours(wal_dir);
    if is_nested { wal_dir.join(NESTED) } else { wal_dir.to_owned() }
}

/// Whether our own files lie directly in `wal_dir`, or may.
fn is_ours(wal_dir: &Path) -> bool {
    wal_dir.join(ID_FILE).exists() || has_log(wal_dir).unwrap_or(true)
}

/// Checks that the log in `wal_dir`, or else behind `member/wal`, is that of `data_dir`. Changes nothing.
///
/// # Errors
/// They do not belong together, or cannot be read.
pub fn check(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), ConfigError> {
    let member = member_dir(data_dir);
    let link = member.join("wal");
    let dir = &*wal_dir.map_or_else(|| link.clone(), |dir| log_dir(data_dir, dir));
    let refuse = |reason: &str, help: &str| {
        let error = format!("{} {reason} {}", shown(dir), data_dir.display());
        Err(invalid(error).at(dir).help(format!("nothing was changed. {help}")))
    };

    if let Some(owner) = other_owner(dir, &member)? {
        return refuse(
            &format!("holds the log of {}, and not of", owner.parent().unwrap_or(&owner).display()),
            "Each member needs a --wal-dir of its own. For a copy of a data directory, copy the log too, and give \
             that copy as --wal-dir",
        );
    }

    if let Some(id) = id_in(&member)? {
        if id_in(dir)?.as_ref() != Some(&id) {
            return refuse(
                "does not hold the log of",
                "Mount the disk with this member's log, or start the member with its place as --wal-dir. If the log \
                 is lost, move both directories aside, and replace the member",
            );
        }
        let has_second_log = !is_same(dir, &link)
            && id_in(&link)?.as_ref() == Some(&id)
            && other_owner(&link, &member)?.is_none();
        if has_second_log {
            return refuse(
                &format!("and {} both hold a log of", shown(&link)),
                "One is a copy, and may be outdated: move aside the one that the member does not run with",
            );
        }
        return Ok(());
    }

    // The member has had no `--wal-dir` so far.
    if wal_dir.is_none() || is_same(dir, &link) {
        return Ok(());
    }
    if link.is_symlink() || has_log(&link)? {
        return refuse(
            "is not the place of the log of",
            &format!(
                "To move the log, stop the member, move all files in {} there, and replace that directory by a link \
                 to it",
                link.display()
            ),
        );
    }
    if holds_any_log(dir)? {
        return refuse(
            "holds a log that does not belong to",
            "Give the --data-dir that belongs to it. If that is lost, move the log aside, and replace the member",
        );
    }
    Ok(())
}

/// Whether one of the two directories holds nothing of any member.
pub fn has_lost_one_disk(data_dir: &Path, wal_dir: &Path) -> bool {
    let has_no_log = matches!(holds_any_log(wal_dir), Ok(false)) && !wal_dir.join(ID_FILE).exists();
    has_no_log || matches!(data_dir.join("member").try_exists(), Ok(false))
}

/// Whether `dir` has a log of etcd, or one of ours: directly, or below it as after an import.
pub(crate) fn holds_any_log(dir: &Path) -> Result<bool, ConfigError> {
    Ok(has_log(dir)? || has_log(&dir.join(NESTED))? || etcd_data::found_in(dir).is_some())
}

/// The directory `member` of the data directory that uses `dir` as its `--wal-dir`. None does if that was moved.
///
/// # Errors
/// One of the two directories cannot be read.
pub fn owner(dir: &Path) -> Result<Option<PathBuf>, ConfigError> {
    let Some(Pairing { id, owner }) = read(dir)? else { return Ok(None) };
    let uses_it = id_in(&owner)? == Some(id) && is_same(&owner.join("wal"), dir);
    Ok(uses_it.then_some(owner))
}

/// The directory other than `member` that uses the log in `dir`.
fn other_owner(dir: &Path, member: &Path) -> Result<Option<PathBuf>, ConfigError> {
    Ok(owner(dir)?.filter(|owner| !is_same(owner, member)))
}

/// Makes `member/wal` lead to `wal_dir`, durably, and notes where both directories are now. Without `wal_dir`, only a
/// member that has had one is affected.
///
/// A crash at any point leaves a state that passes [`check`]: the link is made only when both ids are durable, and the
/// log only behind the link.
///
/// # Errors
/// As for [`check`]; a directory cannot be written.
pub fn attach(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), ConfigError> {
    let member = member_dir(data_dir);
    let link = member.join("wal");
    if wal_dir.is_none() && id_in(&member)?.is_none() {
        return Ok(());
    }
    let dir = &*wal_dir.map_or_else(|| link.clone(), |dir| log_dir(data_dir, dir));

    // Two members that start together with one directory must not both find it free.
    let _lock = create_and_lock(data_dir, &member, dir).map_err(|error| failed(dir, &error))?;
    check(data_dir, wal_dir)?;

    let own = id_in(&member)?;
    let found = read(dir)?;
    if own.is_none() && is_same(dir, &link) && !link.is_symlink() {
        return Ok(()); // the usual place
    }
    pair(&member, dir, own.as_deref(), found.as_ref()).map_err(|error| failed(dir, &error))
}

/// Creates both directories, and locks that of the log until the result is dropped.
fn create_and_lock(data_dir: &Path, member: &Path, dir: &Path) -> io::Result<File> {
    create_dir(member)?;
    create_dir(dir)?;

    // The caller holds the lock of its data directory (S8), which keeps the members of other data directories out.
    let lock = File::open(if is_same(dir, data_dir) { member } else { dir })?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::new(WouldBlock, "another member or a restore has locked it"))
        }
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Writes the id into `dir` and `member`, and then the link between them. `own` is the id that `member` has so far, and
/// `found` is what `dir` has.
fn pair(member: &Path, dir: &Path, own: Option<&[u8]>, found: Option<&Pairing>) -> io::Result<()> {
    let id = own.map_or_else(random_id, <[u8]>::to_vec);
    let pairing = Pairing { id, owner: member.canonicalize()? };
    if found != Some(&pairing) {
        write(dir, &pairing.id, &pairing.owner)?;
    }
    if own.is_none() {
        write(member, &pairing.id, Path::new(""))?;
    }

    let link = member.join("wal");
    if !is_same(dir, &link) {
        if !link.is_symlink() && link.exists() {
            fs::remove_dir(&link)?;
        }
        let target = std::path::absolute(dir)?;
        replace(&link, |path| symlink(target, path))?;
    }
    sync(member) // also what a killed process has left in the page cache
}

fn random_id() -> Vec<u8> {
    let [high, low] = [0, 1].map(|_| getrandom::u64().expect("the system has random numbers"));
    format!("{high:016x}{low:016x}").into()
}

fn write(dir: &Path, id: &[u8], owner: &Path) -> io::Result<()> {
    replace(&dir.join(ID_FILE), |path| {
        let mut file = File::create_new(path)?;
        file.write_all(&[id, b"\n", owner.as_os_str().as_bytes()].concat())?;
        file.sync_all()
    })
}

fn read(dir: &Path) -> Result<Option<Pairing>, ConfigError> {
    let mut bytes = Vec::new();
    match File::open(dir.join(ID_FILE))
        .and_then(|file| file.take(MAX_ID_FILE_BYTES).read_to_end(&mut bytes))
    {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(None),
        read => read.map_err(|error| failed(dir, &error))?,
    };

    let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
    let id = lines.next().unwrap_or_default();
    let owner = lines.next().unwrap_or_default();
    Ok(Some(Pairing { id: id.to_vec(), owner: OsStr::from_bytes(owner).into() }))
}

fn id_in(dir: &Path) -> Result<Option<Vec<u8>>, ConfigError> {
    Ok(read(dir)?.map(|pairing| pairing.id))
}

/// Creates `path` in one step, whatever was there.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = path.with_extension("new");
    let _ = fs::remove_file(&new); // left by a crash
    create(&new)?;
    fs::rename(new, path)?;
    path.parent().map_or(Ok(()), sync)
}

/// Creates a directory for its owner alone, and makes its name and those of its new parents durable.
fn create_dir(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    dir.ancestors().skip(1).take(missing).try_for_each(sync)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The file in `data_dir` that pairs it with a `--wal-dir`.
pub fn pairing_file(data_dir: &Path) -> PathBuf {
    member_dir(data_dir).join(ID_FILE)
}

/// Whether `dir` holds a log.
///
/// # Errors
/// It cannot be listed.
pub fn has_log(dir: &Path) -> Result<bool, ConfigError> {
    Options::new().exists(dir).map_err(|error| failed(dir, &error))
}

pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Where `dir` leads.
fn shown(dir: &Path) -> String {
    dir.read_link().as_deref().unwrap_or(dir).display().to_string()
}

fn failed(dir: &Path, error: &(dyn std::error::Error + 'static)) -> ConfigError {
    let usual = "--data-dir and --wal-dir must be directories of this member alone, which its user may write to";
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    ConfigError::new(ErrorKind::Io, format_args!("cannot use {}: {error}{cause}", dir.display()))
        .caused_by(error)
        .at(dir)
        .help(crate::file_advice(error, usual))
}
