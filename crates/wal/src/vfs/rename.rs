//! A rename that replaces no file, which std lacks.

use std::path::Path;
use std::{fs, io};

/// Renames `from`, or fails with `AlreadyExists` if the name `to` is taken.
#[cfg(target_os = "linux")]
pub(super) fn no_replace(from: &Path, to: &Path) -> io::Result<()> {
    use std::ffi::CString;
    use std::os::unix::ffi::OsStrExt;

    use libc::{AT_FDCWD, RENAME_NOREPLACE, SYS_renameat2};

    let old = CString::new(from.as_os_str().as_bytes())?;
    let new = CString::new(to.as_os_str().as_bytes())?;
    // SAFETY: the arguments are those of renameat2(2), for which older C libraries have no function. It only reads the
    // two strings, which end with a zero and outlive the call.
    let status = unsafe {
        libc::syscall(
            SYS_renameat2,
            AT_FDCWD,
            old.as_ptr(),
            AT_FDCWD,
            new.as_ptr(),
            RENAME_NOREPLACE,
        )
    };
    if status == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        // The file system lacks the flag, as NFS does, or the kernel or a seccomp filter does not know the call.
        Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENOSYS | libc::EPERM) => {
            check_and_rename(from, to)
        }
        _ => Err(error),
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
