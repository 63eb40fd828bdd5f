//! Reads with `pread`, and tells an unreadable block from a disk that fails as a whole, or only once (W16).

use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::{Access, File, Vfs};

/// The unit in which file systems and current disks fail.
const BLOCK: u64 = 4096;

/// The most bytes of one call. After a failure, these are read again block by block.
const MAX_READ: usize = 1 << 20;

/// How often a block must fail. A disk may take seconds for each attempt.
const FAILURES: usize = 4;

/// How often another block must be read after each failure. A path that fails at random hardly passes all of these.
const WITNESS_READS: usize = 16;

/// How many other files of the directory are searched for a readable block.
const MAX_NEIGHBOURS: usize = 8;

/// The bytes that stand for an unreadable block in a repair. Zeros would pass for space that was never written.
const FILLER: &[u8] = b"UNREADABLE BLOCK";

/// An open file, with what is needed to find its neighbours.
#[derive(Clone, Copy)]
pub(crate) struct BlockReader<'a> {
    /// `None` if the file is known to have a readable block.
    pub(crate) vfs: Option<&'a dyn Vfs>,
    pub(crate) path: &'a Path,
    pub(crate) file: &'a dyn File,
}

/// The result of a read on a disk that works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Whole,
    /// The bytes are whole, but the page cache could not deliver them, so a map may not either.
    Retried,
    /// The bytes are read up to the block at this offset.
    Unreadable(u64),
}

/// Whether `error` may come from a bad sector. The page cache reports each as EIO. A direct read passes on the block
/// layer's codes for a medium error and a failed integrity check (`blk_errors` in Linux's `block/blk-core.c`).
pub(crate) fn is_eio(error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        #[cfg(target_os = "linux")]
        Some(Errno::NODATA | Errno::ILSEQ) => true,
        code => code == Some(Errno::IO),
    }
}

impl BlockReader<'_> {
    /// Fills `buf` from `offset`, up to the first unreadable block. An error proves no damage.
    pub(crate) fn read(self, buf: &mut [u8], offset: u64) -> io::Result<Outcome> {
        let mut outcome = Outcome::Whole;
        for (piece, at) in buf.chunks_mut(MAX_READ).zip((offset..).step_by(MAX_READ)) {
            match self.file.read_exact_at(piece, at) {
                Ok(()) => {}
                Err(error) if is_eio(&error) => {
                    let again = self.read_blocks(piece, at);
                    if let Ok(Some(block)) = again {
                        return Ok(Outcome::Unreadable(block));
                    }

                    let path = self.path.display();
                    let len = piece.len();
                    log::warn!(
                        "a read of {len} bytes of {path}, offset {at} has failed: {error}; check the disk"
                    );
                    again.map_err(|_| error)?;
                    outcome = Outcome::Retried;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(outcome)
    }

    /// Fills `buf` from `offset`, with [`FILLER`] for the unreadable blocks. Returns their offsets.
    pub(crate) fn salvage(self, buf: &mut [u8], offset: u64) -> io::Result<Vec<u64>> {
        let mut unreadable = Vec::new();
        let mut done = 0;
        while let Outcome::Unreadable(block) = self.read(&mut buf[done..], offset + done as u64)? {
            let start = block.saturating_sub(offset) as usize;
            done = buf.len().min((block + BLOCK - offset) as usize);
            for (byte, filler) in buf[start..done].iter_mut().zip(FILLER.iter().cycle()) {
                *byte = *filler;
            }
            unreadable.push(block);
        }
        Ok(unreadable)
    }

    /// Bypasses the page cache, whose folios can span megabytes, and fail as a whole.
    fn read_blocks(self, mut buf: &mut [u8], mut at: u64) -> io::Result<Option<u64>> {
        while !buf.is_empty() {
            let len = buf.len().min((BLOCK - at % BLOCK) as usize);
            let (block, rest) = buf.split_at_mut(len);
            if !self.read_block(block, at)? {
                return Ok(Some(at - at % BLOCK));
            }
            buf = rest;
            at += len as u64;
        }
        Ok(None)
    }

    /// Returns whether the block is readable. Fails if no other block is.
    fn read_block(self, block: &mut [u8], at: u64) -> io::Result<bool> {
        for _ in 0..FAILURES {
            match self.file.read_uncached_at(block, at) {
                Ok(()) => return Ok(true),
                Err(error) if is_eio(&error) && self.disk_works(at) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Whether the disk reliably delivers other data than the block at `suspect`, of this file or of one beside it.
    fn disk_works(self, suspect: u64) -> bool {
        if let Some(is_reliable) = try_witness(self.file, Some(suspect - suspect % BLOCK)) {
            return is_reliable;
        }

        let Some((vfs, dir)) = self.vfs.zip(self.path.parent()) else { return false };
        let paths = vfs.list(dir).unwrap_or_default().into_iter().map(|name| dir.join(name));
        paths
            .filter(|path| path != self.path)
            .flat_map(|path| vfs.open(&path, Access::Read))
            // btrfs and ext4 can keep a short file in their metadata, which is cached.
            .filter(|file| file.len().is_ok_and(|len| len >= BLOCK))
            .take(MAX_NEIGHBOURS)
            .find_map(|file| try_witness(&*file, None))
            .unwrap_or(false)
    }
}

/// Finds readable data in the blocks 0, 1, 2, 4, 8 and so on, and returns whether it stays readable. Zeros prove
/// nothing, because a file system returns them for holes and reserved space without asking the disk.
fn try_witness(file: &dyn File, except: Option<u64>) -> Option<bool> {
    let len = file.len().ok()?;
    let offsets = std::iter::successors(Some(0_u64), |at| Some(at.checked_mul(2)?.max(BLOCK)));
    let witness = offsets
        .take_while(|at| *at < len)
        .filter(|at| Some(*at) != except)
        .find(|at| has_data(file, *at, len))?;
    Some((0..WITNESS_READS).all(|_| has_data(file, witness, len)))
}

/// Whether the block at `at`, in a file of `len` bytes, can be read from the disk and is not all zeros.
fn has_data(file: &dyn File, at: u64, len: u64) -> bool {
    let mut block = vec![0; BLOCK.min(len - at) as usize];
    file.read_uncached_at(&mut block, at).is_ok() && block.iter().any(|byte| *byte != 0)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_medium_error_may_be_a_bad_sector_and_a_lost_path_is_not() {
        let codes = [Errno::IO, Errno::NODATA, Errno::ILSEQ, Errno::TIMEDOUT, Errno::NOLINK];
        assert_eq!(codes.map(|code| is_eio(&code.into())), [true, true, true, false, false]);
    }
}
