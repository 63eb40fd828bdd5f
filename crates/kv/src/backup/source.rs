//! Where the bytes of a backup come from, and their checksum.

use std::io;

use sha2::{Digest, Sha256};

use super::BackupError;

/// Bytes with random access, such as a file.
///
/// They should not change while they are read. If they do, the result is an error or another backup, never a panic.
pub trait Source {
    /// How many bytes there are.
    ///
    /// # Errors
    /// The errors of the file or device.
    fn size(&self) -> io::Result<u64>;

    /// Fills `buffer` with the bytes from `offset` on.
    ///
    /// # Errors
    /// The errors of the file or device; [`io::ErrorKind::UnexpectedEof`] if there are fewer bytes.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl Source for &[u8] {
    fn size(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let bytes = usize::try_from(offset)
            .ok()
            .and_then(|offset| self.get(offset..)?.get(..buffer.len()))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }
}

/// What to do with the checksum that `etcdctl snapshot save` puts after the database. Nothing else covers every byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Checksum {
    /// The checksum has to be present, and to match.
    #[default]
    Required,
    /// The checksum is ignored, as with `--skip-hash-check`: for a database that was copied from the data directory of
    /// a stopped etcd.
    Ignored,
}

/// Bytes of the checksum, which is a SHA-256.
pub(super) const CHECKSUM: u64 = 32;
/// A database's length is a multiple of this, so the remainder shows whether a checksum follows. etcd uses the same
/// rule.
const SECTOR: u64 = 512;
/// Bytes that are hashed at once.
const PIECE: usize = 64 << 10;

/// How long the database is, without a checksum, and whether one follows.
pub(super) fn database_len(source: &dyn Source) -> Result<(u64, bool), BackupError> {
    let len = source.size()?;
    let has_checksum = len % SECTOR == CHECKSUM;
    Ok((if has_checksum { len - CHECKSUM } else { len }, has_checksum))
}

/// The error for a file of `len` bytes that lacks the required checksum.
pub(super) fn without_checksum(len: u64) -> BackupError {
    if len.is_multiple_of(SECTOR) { BackupError::NoChecksum } else { BackupError::WrongLength(len) }
}

/// Checks the first `len` bytes against the checksum that follows them.
pub(super) fn verify(source: &dyn Source, len: u64) -> Result<(), BackupError> {
    let mut hash = Sha256::new();
    let mut piece = vec![0; PIECE];
    let mut at = 0;
    while at < len {
        let next = (len - at).min(PIECE as u64);
        let piece = &mut piece[..next as usize];
        source.read_at(at, piece)?;
        hash.update(piece);
        at += next;
    }

    let mut expected = [0; CHECKSUM as usize];
    source.read_at(len, &mut expected)?;
    if hash.finalize()[..] == expected { Ok(()) } else { Err(BackupError::WrongChecksum) }
}
