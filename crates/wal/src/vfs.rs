//! The interface to the operating system: every file operation of this crate goes through [`Vfs`] and [`File`].
//! An implementation needs to know nothing about the contents of the files.
//!
//! # What a disk promises, and what it does not
//!
//! * Once [`File::sync_data`] or [`File::sync_all`] returned `Ok`, every earlier write to that file survives power
//!   loss, and so does its length, **unless another call has reported that write's failure**. Linux reports it once
//!   for each open file: to one of several concurrent syncs, or to a write on NFS and under `chattr +S`.
//! * Once [`Vfs::sync_dir`] returned `Ok`, every earlier creation, rename and removal of a name in that directory
//!   survives power loss.
//! * **Nothing else survives reliably.** Each 512-byte sector of an unsynced write may be there or not, in any order. A
//!   sector that was being written may hold old bytes, new bytes, or neither. A file's contents may be durable while
//!   its name is not, and the other way round.
//! * Bytes beside a write are not changed, even in the same sector: a torn write damages only the bytes that it was
//!   changing.
//! * A rename happens whole or not at all.
//! * After a failed sync, nothing is known about the data written since the last successful one. Another sync may
//!   return `Ok` without writing anything (Linux marks the pages clean), so this crate never retries one.
//! * A process that dies loses nothing: its writes are in the page cache and readable.
//!
//! [`RealVfs`] is the operating system's file system. `testing::SimDisk` (feature `testing`) simulates a disk that
//! keeps only these promises.

use std::io::{self, IoSlice};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;

pub use crate::error::is_out_of_descriptors;

mod anchor;
#[cfg(target_os = "linux")]
mod direct;
mod rename;

mod bad_blocks;
pub(crate) use bad_blocks::{BlockReader, Outcome, is_eio};

pub(crate) mod file_system;
pub(crate) use file_system::Vfs;

mod paced;
pub use paced::PacedVfs;

mod pacer;
pub(crate) use pacer::MIN_PIECE;
pub use pacer::SyncPacer;

pub(crate) mod real;
pub(crate) use real::RealVfs;
pub use real::above_stdio;

/// An open file. All access is positioned, so `&self` is enough, and threads can read and write side by side.
/// So open it for both, never in append mode, and use `std::os::unix::fs::FileExt` instead of `seek`.
///
/// Threads that sync it need a common lock, under which they remember a failure: only one of them gets the error.
///
/// The defaults are safe: a wrapper that forgets one loses only speed.
pub trait File: std::fmt::Debug + Send + Sync {
    /// Writes all of `bytes` at `offset`, beyond the end if need be. After an error any part may have been written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Writes all of `pieces`, one after the other, at `offset`: as one write without copying them, if the
    /// implementation can. It changes `pieces`. After an error any part may have been written.
    fn write_all_vectored_at(&self, pieces: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let mut whole = Vec::with_capacity(pieces.iter().map(|piece| piece.len()).sum());
        for piece in pieces {
            whole.extend_from_slice(piece);
        }
        self.write_all_at(&whole, offset)
    }

    /// Fills `buf` from `offset` with a read call. A bad disk causes an error here, where a [`view`](Self::view) would
    /// cause a signal. Fails with `UnexpectedEof` if the file ends before.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// As [`read_exact_at`](Self::read_exact_at), but from the disk itself. After an `EIO`, this crate reads single
    /// blocks this way, to tell a bad block from a failed disk. [`RealVfs`] can do that only on Linux with `/proc`, and
    /// on file systems with `O_DIRECT`.
    ///
    /// A file that cannot do that fails with `Unsupported`. Every failed read is then an I/O error, and a bad block is
    /// neither named nor repaired. Only a file without a cache may call `read_exact_at` here.
    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;

    /// The bytes at `offset..offset + len`, without a copy if the implementation can: [`RealVfs`] serves them from one
    /// read-only map per open file. They stay valid after the file is closed and removed. Fails with `UnexpectedEof`
    /// beyond the end, unless `len` is 0. If it fails with `Unsupported`, the log reads with `pread` from then on.
    /// After `OutOfMemory`, the log [unmaps](Self::unmap) its files, and reads with `pread` for a while.
    ///
    /// The default fails with `Unsupported`, so an implementation needs no `unsafe` code.
    ///
    /// # Safety
    /// Nobody may write to that range or truncate it while the bytes are held. A viewed file may be truncated only
    /// through this handle, so that the handle can renew its map.
    ///
    /// ```compile_fail,E0133
    /// fn first_byte(file: &dyn oarlock_wal::vfs::File) -> std::io::Result<u8> {
    ///     Ok(file.view(0, 1)?[0])
    /// }
    /// ```
    #[expect(unsafe_code, reason = "a view of a mapped file")]
    unsafe fn view(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let _ = (offset, len);
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Discards what the handle keeps for later views. Views that are held stay valid. The default does nothing.
    fn unmap(&mut self) {}

    /// Whether any process may still use this file: it holds bytes of a [`view`](Self::view), has the file open through
    /// another handle, or has given it a second name. Only an unused file may be overwritten, and only after it was
    /// renamed, so that no new reader opens it by the old name. The default is `true`.
    ///
    /// The caller must be the only user of this handle. The call discards what the handle keeps for later views.
    fn is_viewed(&mut self) -> bool {
        true
    }

    /// Whether `path` names this file. `StaleNetworkFileHandle` counts as no, and any other error means that this
    /// cannot be told. A wrapper that changes paths changes this one too.
    fn has_name(&self, path: &Path) -> io::Result<bool>;

    /// The file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file to `len`, or extends it with zeros. Durable after a sync.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Reserves the space for `len` bytes at `offset`, which is the end of the file. The file grows, and the new bytes
    /// read as zeros. Durable after a sync. After an error any part may have been reserved.
    ///
    /// The default writes the zeros. [`RealVfs`] calls `fallocate` with mode 0 where Linux supports that. This is much
    /// faster, but later syncs of those blocks also have metadata to write.
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        write_zeros(self, offset, len)
    }

    /// Makes the contents durable, and the metadata needed to read them (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the contents and all metadata durable (`fsync`).
    fn sync_all(&self) -> io::Result<()>;

    /// Calls [`sync_data`](Self::sync_data), and returns how long that took, for a [`SyncPacer`]. The default reads the
    /// clock. A simulated disk returns its own time, so that a run can be repeated.
    fn timed_sync(&self) -> io::Result<Duration> {
        let begun = Instant::now();
        self.sync_data().map(|()| begun.elapsed())
    }
}

/// The unit in which zeros are written. Larger writes create larger folios in the page cache, and every later small
/// write to such a folio costs several times as much.
pub(crate) static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

pub(crate) fn write_zeros(file: &(impl File + ?Sized), offset: u64, len: u64) -> io::Result<()> {
    let end = offset.checked_add(len).ok_or(io::ErrorKind::FileTooLarge)?;
    for at in (offset..end).step_by(ZEROS.len()) {
        file.write_all_at(&ZEROS[..(end - at).min(ZEROS.len() as u64) as usize], at)?;
    }
    Ok(())
}

/// A lock that is held until it is dropped. See [`Vfs::lock`].
#[must_use = "dropping the lock releases it: keep it in a named variable"]
pub trait Lock: std::fmt::Debug + Send + Sync {
    /// Whether the path that was locked still names the locked file. `StaleNetworkFileHandle` counts as no, and any
    /// other error means that this cannot be told.
    fn is_in_place(&self) -> io::Result<bool>;
}

/// Whether an answer of [`File::has_name`] or [`Lock::is_in_place`] shows that the name is lost. NFS answers with
/// `ESTALE` if another machine has removed the file or its directory.
pub(crate) fn is_name_lost(answer: io::Result<bool>) -> bool {
    match answer {
        Ok(has_name) => !has_name,
        Err(error) => error.kind() == io::ErrorKind::StaleNetworkFileHandle,
    }
}

/// The access needed to an existing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading; a write fails.
    Read,
    /// Reading and writing.
    ReadWrite,
}
