//! A rename that replaces no file, which std lacks.

use std::path::Path;
use std::{fs, io};

/// Renames `from`, or fails with `AlreadyExists` if the name `to` is taken.
#[cfg(target_os = "linux")]
pub(super) fn no_replace(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    use rustix::io::Errno;

    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // The file system lacks the flag, as NFS does, or the kernel or a seccomp filter does not know the call.
        Err(Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {
            check_and_rename(from, to)
        }
        renamed => Ok(renamed?),
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn no_replace(from: &Path, to: &Path) -> io::Result<()> {
    check_and_rename(from, to)
}

/// This is not atomic, and relies on the caller's lock of the directory.
fn check_and_rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::symlink_metadata(to) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        found => found.and(Err(io::ErrorKind::AlreadyExists.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_way_to_rename_replaces_a_file() {
        for rename in [no_replace, check_and_rename] {
            let dir = tempfile::tempdir().expect("tempdir");
            let [from, taken, free] = ["from", "taken", "free"].map(|name| dir.path().join(name));
            fs::write(&from, "new").and_then(|()| fs::write(&taken, "old")).expect("writes");
            assert_eq!(
                rename(&from, &taken).expect_err("taken").kind(),
                io::ErrorKind::AlreadyExists
            );
            rename(&from, &free).expect("renames");
            assert_eq!([taken, free].map(|path| fs::read(path).expect("reads")), [b"old", b"new"]);
        }
    }
}
