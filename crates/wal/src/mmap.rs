//! Read-only maps of files, for whose sake alone this crate has `unsafe` code.
//!
//! Memory maps are used only for reading. A write through a map cannot report a full disk, and writes a whole page. The
//! log instead writes into blocks that were zeroed in advance, so `fdatasync` has no metadata to sync.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;

mod budget;
use budget::Reservation;

/// A map and its file. Fields drop in order: the map goes first, then the file with its lock.
struct Mapped {
    map: memmap2::Mmap,
    _file: Arc<File>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        &self.map
    }
}

/// Maps the first `len` bytes of `file` for reading. The map, and `file` with its lock, live as long as any slice of
/// the returned bytes. Fails with `Unsupported` if the file system allows no map, and with `OutOfMemory` if the
/// process has no room for this one now.
///
/// # Safety
/// Borrow only slices of the result that nobody writes to or truncates while they are held.
#[expect(unsafe_code, reason = "a view of a mapped file")]
pub(crate) unsafe fn map(file: &Arc<File>, len: u64) -> io::Result<Bytes> {
    let reservation = Reservation::new(len)?;
    let len = usize::try_from(len).map_err(|_| io::ErrorKind::OutOfMemory)?;
    // SAFETY: `map` asks that the mapped bytes do not change while they are borrowed. Nothing borrows the map as a
    // whole: `Bytes::from_owner` takes its address, `Bytes::slice` computes with it. The caller answers for the slices.
    let map = unsafe { memmap2::MmapOptions::new().len(len).map(&**file) };
    let map = map.map_err(refusal)?;
    Ok(Bytes::from_owner(Mapped { map, _file: file.clone(), _reservation: reservation }))
}

/// Tells a shortage, which may pass, from a file system without maps. Those choose ENODEV, EINVAL, EACCES or others.
fn refusal(error: io::Error) -> io::Error {
    let kind = match Errno::from_io_error(&error) {
        Some(Errno::NOMEM | Errno::AGAIN | Errno::NFILE) => io::ErrorKind::OutOfMemory,
        _ => io::ErrorKind::Unsupported,
    };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_is_not_taken_for_a_file_system_without_maps() {
        let kind = |errno: Errno| refusal(errno.into()).kind();
        assert_eq!([Errno::NOMEM, Errno::AGAIN].map(kind), [io::ErrorKind::OutOfMemory; 2]);
        assert_eq!(kind(Errno::NODEV), io::ErrorKind::Unsupported);
    }
}
