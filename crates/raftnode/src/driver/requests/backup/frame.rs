//! The frame that makes the content of a backup a checked file.
//!
//! ```text
//! magic: 8 bytes | machine level: u32 LE | the content, as in a snapshot | CRC-32 of all that: u32 LE
//! ```
//!
//! The magic is `OARLBAK1` for a node, and `OARLSVC1` for a service.

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use oarlock_core::SnapshotView;

pub(super) const PIECE_BYTES: usize = 64 << 10;
const CRC_BYTES: usize = 4;

/// Whose backup a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    /// That of any state machine.
    Node,
    /// That of `oarlock-service`.
    Service,
}

impl BackupKind {
    const fn magic(self) -> [u8; 8] {
        match self {
            Self::Node => *b"OARLBAK1",
            Self::Service => *b"OARLSVC1",
        }
    }

    /// Writes `content` in its frame.
    pub(super) fn write(
        self,
        level: u32,
        to: &mut dyn Write,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let summed = Summed { to, crc: crc32fast::Hasher::new() };
        let mut to = BufWriter::with_capacity(PIECE_BYTES, summed);
        to.write_all(&self.magic())?;
        to.write_all(&level.to_le_bytes())?;
        content(&mut to)?;

        let Summed { to, crc } = to.into_inner().map_err(io::IntoInnerError::into_error)?;
        to.write_all(&crc.finalize().to_le_bytes())
    }

    /// Streams the content of the file at `path` to `to`, and returns its machine level.
    ///
    /// # Errors
    /// The file is of another kind, damaged or cut off. What was written to `to` is then of no use.
    pub fn read(self, path: &Path, to: &mut dyn Write) -> io::Result<u32> {
        let invalid = |reason| io::Error::new(ErrorKind::InvalidData, reason);
        let damaged = || invalid("the file is damaged or cut off: take another copy");
        let file = File::open(path)?;

        let mut head = Vec::new();
        (&file).take(12).read_to_end(&mut head)?;
        let level = head.strip_prefix(&self.magic()).ok_or_else(|| invalid(self.other_file()))?;
        let level = u32::from_le_bytes(level.try_into().map_err(|_| damaged())?);

        let mut to = Summed { to, crc: crc32fast::Hasher::new() };
        to.crc.update(&head);
        // The last bytes that were read are held back, since they may be the CRC.
        let mut piece = Vec::with_capacity(PIECE_BYTES + CRC_BYTES);
        while (&file).take(PIECE_BYTES as u64).read_to_end(&mut piece)? > 0 {
            let content = piece.len().saturating_sub(CRC_BYTES);
            to.write_all(&piece[..content])?;
            piece.drain(..content);
        }
        if piece == to.crc.finalize().to_le_bytes() { Ok(level) } else { Err(damaged()) }
    }

    const fn other_file(self) -> &'static str {
        match self {
            Self::Node => {
                "the file is not from a node's `save_backup`; if it is compressed, unpack it; if it has only the \
                 content, use `BackupFile`"
            }
            Self::Service => {
                "the file is not a backup of a service; if it is compressed, unpack it"
            }
        }
    }
}

/// A file of [`NodeHandle::save_backup`](crate::NodeHandle::save_backup) that has passed its check. As a view, it
/// streams the content, for `NodeSetup::restore` or a host's `restore`.
#[derive(Clone, Debug)]
pub struct SavedBackup {
    path: PathBuf,
    machine_level: u32,
}

impl SavedBackup {
    /// Reads the whole file, and checks it.
    ///
    /// # Errors
    /// The file cannot be read, is of another kind, or is damaged. The error names it.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Self> {
        let mut backup = Self { path: std::path::absolute(path)?, machine_level: 0 };
        backup.machine_level = backup.read(&mut io::sink())?;
        Ok(backup)
    }

    /// The [machine level](crate::Backup::machine_level) of the content.
    #[must_use]
    pub const fn machine_level(&self) -> u32 {
        self.machine_level
    }

    fn read(&self, to: &mut dyn Write) -> io::Result<u32> {
        BackupKind::Node.read(&self.path, to).map_err(|error| {
            let path = self.path.display();
            io::Error::new(error.kind(), format!("cannot use the backup {path}: {error}"))
        })
    }
}

impl SnapshotView for SavedBackup {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        if self.read(to)? != self.machine_level {
            return Err(io::Error::other("the backup was replaced after its check: open it again"));
        }
        Ok(())
    }
}

/// A writer, and the CRC of what was written to it.
struct Summed<'a> {
    to: &'a mut dyn Write,
    crc: crc32fast::Hasher,
}

impl Write for Summed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.crc.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
