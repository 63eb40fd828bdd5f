//! `--wal-dir`: the log in a directory of its own.
//!
//! `member/wal` is then a link to that directory, so the tools and earlier versions find the log without the flag. Both
//! directories hold a file with the same random id, which shows that they belong together (S5).

use std::{
    fs::{self, DirBuilder, File},
    hash::{BuildHasher, RandomState},
    io::{
        self,
        ErrorKind::{NotADirectory, NotFound},
        Read, Write,
    },
    os::unix::fs::{DirBuilderExt, symlink},
    path::Path,
};

use oarlock_etcd_config::member_dir;
use oarlock_wal::Options;

use crate::{
    etcd_data,
    exit::{Failure, Kind},
};

/// The file with the id, in `member` and in the log's directory.
const ID_FILE: &str = "wal-dir.id";

/// Checks that the log in `wal_dir`, or else behind `member/wal`, is that of `data_dir`. Changes nothing.
///
/// # Errors
/// They do not belong together (exit 64), or cannot be read.
pub(crate) fn check(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Failure> {
    let member = member_dir(data_dir);
    let link = member.join("wal");
    let dir = wal_dir.unwrap_or(&link);
    let refuse = |reason: &str, help: &str| {
        let error = format_args!("{} {reason} {}", shown(dir), data_dir.display());
        Err(Failure::new(Kind::Usage, error)
            .at(dir, None)
            .help(format!("nothing was changed. {help}")))
    };
    match id_in(&member)? {
        Some(id) if id_in(dir)?.as_ref() != Some(&id) => refuse(
            "does not hold the log of",
            "Mount the disk with this member's log, or give its place in --wal-dir. If the log is lost, replace the \
             member, with two empty directories",
        ),
        Some(id) if !is_same(dir, &link) && id_in(&link)?.as_ref() == Some(&id) => refuse(
            &format!("and {} both hold a log of", shown(&link)),
            "One is a copy, and may be outdated: remove the one that the member does not run with",
        ),
        Some(_) => Ok(()),
        None if wal_dir.is_none() || is_same(dir, &link) => Ok(()),
        None if link.is_symlink() || has_log(&link)? => refuse(
            "is not the place of the log of",
            &format!(
                "To move the log, stop the member, move all files in {} there, and replace that directory by a link \
                 to it",
                link.display()
            ),
        ),
        None if has_log(dir)? || etcd_data::found_in(dir).is_some() => refuse(
            "holds a log that does not belong to",
            "Give the --data-dir that belongs to it. If that is lost, replace the member, with two empty directories",
        ),
        None => Ok(()),
    }
}

/// Makes `member/wal` lead to `wal_dir`, durably. Call it after [`check`]. A crash at any point leaves a state that
/// passes the check: the link is made only when both ids are durable, and the log only behind the link.
///
/// # Errors
/// A directory cannot be written.
pub(crate) fn attach(data_dir: &Path, wal_dir: &Path) -> Result<(), Failure> {
    let member = member_dir(data_dir);
    let (link, has_id) = (member.join("wal"), id_in(&member)?.is_some());
    let attach = || {
        for dir in [&member, wal_dir] {
            create_dir(dir)?;
        }
        if is_same(wal_dir, &link) && !link.is_symlink() {
            return Ok(()); // the usual place
        }
        if !has_id {
            let [high, low] = [0, 1].map(|part| RandomState::new().hash_one(part));
            let id = format!("{high:016x}{low:016x}\n");
            for dir in [wal_dir, &member] {
                replace(&dir.join(ID_FILE), |path| {
                    let mut file = File::create_new(path)?;
                    file.write_all(id.as_bytes())?;
                    file.sync_all()
                })?;
            }
        }
        if !is_same(wal_dir, &link) {
            if !link.is_symlink() && link.exists() {
                fs::remove_dir(&link)?;
            }
            let target = std::path::absolute(wal_dir)?;
            replace(&link, |path| symlink(target, path))?;
        }
        sync(&member) // also what a killed process has left in the page cache
    };
    attach().map_err(|error| failed(wal_dir, &error))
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

fn id_in(dir: &Path) -> Result<Option<Vec<u8>>, Failure> {
    let mut id = Vec::new();
    match File::open(dir.join(ID_FILE)).and_then(|file| file.take(64).read_to_end(&mut id)) {
        Ok(_) => Ok(Some(id)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => Err(failed(dir, &error)),
    }
}

/// Whether `dir` holds a log.
pub(crate) fn has_log(dir: &Path) -> Result<bool, Failure> {
    Options::new().exists(dir).map_err(|error| failed(dir, &error))
}

fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// Where `dir` leads.
fn shown(dir: &Path) -> String {
    dir.read_link().as_deref().unwrap_or(dir).display().to_string()
}

fn failed(dir: &Path, error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::from_error(Kind::Io, error)
        .context(format_args!("cannot use {}", dir.display()))
        .at(dir, None)
        .help("--data-dir and --wal-dir must be directories that the user of oarlock may write to")
}
