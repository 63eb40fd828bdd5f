//! The lock on a log's directory, and the check that the directory is still there (W7, W10).

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{LOCK, Segment};
use crate::Error;
use crate::vfs::{Access, Lock, Vfs, is_name_lost};

/// How long a check of the directory is trusted.
pub(crate) const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The right to write to a log's directory.
#[derive(Debug)]
pub(crate) struct DirLock {
    path: PathBuf,
    /// `None` once the log is closed.
    lock: Mutex<Option<Box<dyn Lock>>>,
    /// When [`check_after_sync`](Self::check_after_sync) last looked at the files.
    checked: Mutex<Instant>,
}

impl DirLock {
    pub(crate) fn take(vfs: &dyn Vfs, dir: &Path) -> Result<Self, Error> {
        let path = dir.join(LOCK);
        let checked = Mutex::new(Instant::now());
        match vfs.lock(&path) {
            Ok(lock) => Ok(Self { path, lock: Mutex::new(Some(lock)), checked }),
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => {
                Err(Error::Locked { holder: holder(vfs, &path), path })
            }
            Err(source) => Err(Error::io("lock", path)(source)),
        }
    }

    pub(crate) fn release(&self) {
        self.lock.lock().take();
    }

    /// Fails if the path of the lock file is known to name another file, or none. The directory may then belong to
    /// another log, so call this before a file is changed by its name.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.lock.lock().as_ref().is_some_and(|lock| is_name_lost(lock.is_in_place())) {
            return Err(Error::Displaced { path: self.path.clone() });
        }
        Ok(())
    }

    /// Checks the lock file and the segment that was `synced`, unless that was done within [`CHECK_PERIOD`].
    pub(crate) fn check_after_sync(&self, synced: &Segment) -> Result<(), Error> {
        let mut checked = self.checked.lock();
        let now = Instant::now();
        if now.duration_since(*checked) < CHECK_PERIOD {
            return Ok(());
        }

        *checked = now;
        match synced.lost_name() {
            Some(path) => Err(Error::Displaced { path: path.into() }),
            None => self.check(),
        }
    }
}

/// The process id in the lock file, if there is one.
fn holder(vfs: &dyn Vfs, path: &Path) -> Option<u32> {
    let file = vfs.open(path, Access::Read).ok()?;
    let mut text = [0; 10];
    let len = file.len().ok().filter(|len| *len <= text.len() as u64)? as usize;
    file.read_exact_at(&mut text[..len], 0).ok()?;
    std::str::from_utf8(&text[..len]).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[derive(Debug)]
    struct Failing(i32);

    impl Lock for Failing {
        fn is_in_place(&self) -> std::io::Result<bool> {
            Err(std::io::Error::from_raw_os_error(self.0))
        }
    }

    #[test]
    fn a_stale_handle_counts_as_a_lost_directory() {
        let check = |code| {
            let lock: Box<dyn Lock> = Box::new(Failing(code));
            let (lock, checked) = (Mutex::new(Some(lock)), Mutex::new(Instant::now()));
            DirLock { path: LOCK.into(), lock, checked }.check()
        };
        assert!(matches!(check(Errno::STALE.raw_os_error()), Err(Error::Displaced { .. })), "W10");
        check(Errno::ACCESS.raw_os_error()).expect("nothing is known");
    }
}
