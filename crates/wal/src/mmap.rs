//! Read-only maps of files: the only `unsafe` code of this crate.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

/// A map and its file. Fields drop in order: the map goes first, then the file with its lock.
struct Mapped {
    map: memmap2::Mmap,
    _file: Arc<File>,
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        &self.map
    }
}

/// Maps the first `len` bytes of `file` for reading. The map, and `file` with its lock, live as long as any slice of
/// the returned bytes. Fails with `Unsupported` if the file system or the limits of the process allow no map.
pub(crate) fn map(file: &Arc<File>, len: u64) -> io::Result<Bytes> {
    let len = usize::try_from(len).map_err(|_| io::ErrorKind::OutOfMemory)?;
    // SAFETY: `map` asks that the mapped bytes do not change while they are borrowed. Nothing borrows the map as a
    // whole: `Bytes::from_owner` takes its address, `Bytes::slice` computes with it. Only the ranges that `File::view`
    // returns are borrowed. Its callers promise that nobody writes to such a range or truncates it: they view only
    // bytes that were written completely and are never written again. A file becomes another segment only when
    // `File::is_viewed` says that no such range is held: the reference count of `file` tells for this handle, and the
    // shared lock on the file for every other handle, in this process or another. `PacedVfs` shortens no file that has
    // this lock. The log's own lock excludes a second writer. One case remains: if another program writes to the file
    // or truncates it, bytes under a checksum change, or a read raises SIGBUS.
    let map = unsafe { memmap2::MmapOptions::new().len(len).map(&**file) };
    // The arguments are right, so any error is a refusal. File systems choose ENODEV, EINVAL, EACCES or others for it.
    let map = map.map_err(|error| io::Error::new(io::ErrorKind::Unsupported, error))?;
    Ok(Bytes::from_owner(Mapped { map, _file: file.clone() }))
}
