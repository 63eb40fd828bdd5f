//! Explains failures that come from another user's files, as after a restore that root has made.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use oarlock_etcd_config::{Config, shell_word};
use rustix::{
    fs::{Access, access},
    io::Errno,
    process::geteuid,
};

use crate::exit::Failure;

/// How deep a member's files lie in its directory: `member/oarlock/wal/FILE`.
const DEPTH: usize = 4;

/// Names the owner, if a start was denied access and the member's data, or the place for it, is another user's.
///
/// The text is searched because some denials arrive only as text, such as the reason why a repair has failed. The words
/// are not ours: the standard library prints both them and the error.
pub(crate) fn explain(failure: Failure, config: &Config) -> Failure {
    if !failure.text().contains(&Errno::ACCESS.to_string()) {
        return failure;
    }

    for given in [&config.data_dir].into_iter().chain(&config.wal_dir) {
        let Ok(dir) = std::path::absolute(given) else { continue };
        if let Some((path, owner)) = foreign_file(&dir, DEPTH) {
            return with_foreign_data(failure, &dir, &path, owner);
        }

        let names_dir = failure.text().contains(given.to_string_lossy().trim_start_matches("./"));
        if names_dir
            && let Some(parent) = dir.ancestors().find(|place| place.exists())
            && let Some((_, owner)) = foreign_file(parent, 0)
        {
            return with_foreign_parent(failure, &dir, parent, owner);
        }
    }
    failure
}

fn with_foreign_data(failure: Failure, dir: &Path, file: &Path, owner: u32) -> Failure {
    let user = geteuid().as_raw();
    let dir = shell_word(dir.display());
    with_owner(failure, file, owner).help(format!(
        "a restore or a copy must be made by the member's user: run `chown -R {user} {dir}` as root, or start the \
         member as user {owner}"
    ))
}

/// The parent may be a directory such as `/var/lib`, whose owner must not change.
fn with_foreign_parent(failure: Failure, dir: &Path, parent: &Path, owner: u32) -> Failure {
    let user = geteuid().as_raw();
    let is_absent = dir.try_exists().is_ok_and(|exists| !exists);
    let dir = dir.display();
    let help = if is_absent {
        format!(
            "create {dir} so that user {user} can write to it, or choose another directory. In a container, mount a \
             directory of that user: run `chown {user} DIR` on the host"
        )
    } else {
        format!(
            "{dir} may hold a member's data: start the member as user {owner}, or let user {user} enter {} and write \
             to the data. For a container's volume, run `chown -R {user} DIR` on the host",
            parent.display()
        )
    };
    with_owner(failure, parent, owner).help(help)
}

fn with_owner(failure: Failure, path: &Path, owner: u32) -> Failure {
    let user = geteuid().as_raw();
    let path = path.display();
    failure
        .context(format_args!("{path} is owned by user {owner}, but oarlock runs as user {user}"))
}

/// The first file at or below `path` that another user owns and this one cannot use, with its owner.
fn foreign_file(path: &Path, depth: usize) -> Option<(PathBuf, u32)> {
    let owner = fs::metadata(path).ok()?.uid();
    let is_denied = access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS);
    if is_denied && owner != geteuid().as_raw() {
        return Some((path.to_owned(), owner));
    }

    let depth = depth.checked_sub(1)?;
    let entries = fs::read_dir(path).ok()?.flatten();
    entries
        .filter(|entry| entry.file_name() != "lost+found")
        .find_map(|entry| foreign_file(&entry.path(), depth))
}
