//! Explains failures that come from another user's files, as after a restore that root has made.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Access, access},
    io::Errno,
    process::geteuid,
};

use crate::{Config, shell_word};

/// How deep a member's files lie in its directory: `member/oarlock/wal/FILE`.
const DEPTH: usize = 4;

/// Why a member is denied access, and what to do.
#[derive(Debug)]
pub struct Explanation {
    /// Names the file and its owner.
    pub cause: String,
    /// The remedy.
    pub help: String,
}

/// Explains the `error` of a start that was denied access, if the member's data, or the place for it, is another
/// user's.
pub fn explain(error: &str, config: &Config) -> Option<Explanation> {
    for given in [&config.data_dir].into_iter().chain(&config.wal_dir) {
        let Ok(dir) = std::path::absolute(given) else { continue };
        if let Some((path, owner)) = foreign_file(&dir, DEPTH) {
            return Some(of_foreign_data(&dir, &path, owner));
        }

        let names_dir = error.contains(given.to_string_lossy().trim_start_matches("./"));
        if names_dir
            && let Some(parent) = dir.ancestors().find(|place| place.exists())
            && let Some((_, owner)) = foreign_file(parent, 0)
        {
            return Some(of_foreign_parent(&dir, parent, owner));
        }
    }
    None
}

fn of_foreign_data(dir: &Path, file: &Path, owner: u32) -> Explanation {
    let user = geteuid().as_raw();
    let dir = shell_word(dir.display());
    let help = format!(
        "if user {owner} runs the member, run this as that user too (`sudo -u '#{owner}'`). If user {user} runs it, \
         and another has restored or copied the data, run `chown -R {user} {dir}` as root"
    );
    Explanation { cause: cause(file, owner), help }
}

/// The parent may be a directory such as `/var/lib`, whose owner must not change.
fn of_foreign_parent(dir: &Path, parent: &Path, owner: u32) -> Explanation {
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
    Explanation { cause: cause(parent, owner), help }
}

fn cause(path: &Path, owner: u32) -> String {
    let user = geteuid().as_raw();
    format!("{} is owned by user {owner}, but oarlock runs as user {user}", path.display())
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
