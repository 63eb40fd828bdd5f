//! Reaches files below a directory that the process may not search (W10).
//!
//! Logs and snapshot stores keep absolute paths, which need the permission to search every ancestor. A relative path
//! does not, but follows the working directory. So a call that is refused is repeated from an open directory below the
//! closed one, through Linux's `/proc/self/fd`. That directory must still have its name, so a path means the same file
//! on both routes.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::{env, fs, io, iter};

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};

/// They stay open until the process ends, because the working directory may be the only way to open them.
static ANCHORS: Mutex<Vec<Anchor>> = Mutex::new(Vec::new());

/// `O_PATH` needs no permission to list the directory.
#[cfg(target_os = "linux")]
const OPEN_FLAGS: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
const OPEN_FLAGS: OFlags = OFlags::RDONLY;

/// An open directory, and the absolute path that it had when it was opened.
struct Anchor {
    dir: fs::File,
    name: PathBuf,
}

impl Anchor {
    fn open(path: &Path) -> io::Result<Self> {
        let flags = OPEN_FLAGS | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = super::above_stdio(rustix::fs::open(path, flags, Mode::empty())?.into())?;
        Ok(Self { name: fs::read_link(link_to(&dir))?, dir })
    }

    /// Opens the deepest directory that contains both `path` and the working directory, if it is below a closed one.
    fn above(path: &Path) -> Option<Self> {
        let current = env::current_dir().ok()?;
        let (levels, name) =
            current.ancestors().enumerate().find(|(_, dir)| path.starts_with(dir))?;
        if !is_denied(&fs::metadata(name)) {
            return None;
        }

        let relative: PathBuf = iter::once(".").chain(iter::repeat_n("..", levels)).collect();
        // Another thread may have changed the working directory meanwhile.
        Self::open(&relative).ok().filter(|anchor| anchor.name == name)
    }

    /// The route to `path` from this directory, if `path` begins with its name.
    fn route(&self, path: &Path) -> Option<PathBuf> {
        Some(link_to(&self.dir).join(path.strip_prefix(&self.name).ok()?))
    }
}

fn link_to(dir: &fs::File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}

fn is_denied<T>(result: &io::Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// Another route to `path`, if one is known. Fails with `NotFound` if the directory that it began at was moved or
/// removed.
fn detour(path: &Path) -> Option<io::Result<PathBuf>> {
    let mut anchors = ANCHORS.lock();
    let mut has_moved = false;
    for anchor in anchors.iter() {
        let Some(route) = anchor.route(path) else { continue };
        if fs::read_link(link_to(&anchor.dir)).ok()? == anchor.name {
            return Some(Ok(route));
        }
        has_moved = true;
    }

    let Some(anchor) = Anchor::above(path) else {
        return has_moved.then(|| Err(io::ErrorKind::NotFound.into()));
    };
    let route = anchor.route(path);
    anchors.push(anchor);
    route.map(Ok)
}

/// Calls `call` with `path`. If permission is denied, calls it again with a route that avoids closed ancestors.
pub(super) fn reach<T>(path: &Path, call: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let result = call(path);
    if is_denied(&result)
        && let Some(route) = detour(path)
    {
        return call(&route?);
    }
    result
}

/// As [`Path::canonicalize`], for a directory that may be below a closed one.
pub(super) fn canonicalize(dir: &Path) -> io::Result<PathBuf> {
    dir.canonicalize().or_else(|_| Ok(reach(dir, Anchor::open)?.name))
}
