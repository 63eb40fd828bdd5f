//! Holds an encoded state while it waits for its check.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use oarlock_raftnode::wal::vfs::above_stdio;

/// A longer encoding goes to a temporary file.
const MAX_IN_MEMORY: u64 = 4 << 20;

/// Unlike the spool of the crate `tempfile`, this keeps its file off the standard streams (O61).
pub(crate) enum Spool {
    Memory { bytes: Cursor<Vec<u8>>, dir: PathBuf },
    File(File),
}

impl Spool {
    pub(crate) const fn in_dir(dir: PathBuf) -> Self {
        Self::Memory { bytes: Cursor::new(Vec::new()), dir }
    }
}

impl Write for Spool {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        if let Self::Memory { bytes, dir } = self
            && bytes.position() + more.len() as u64 > MAX_IN_MEMORY
        {
            let mut file = above_stdio(tempfile::tempfile_in(dir)?)?;
            file.write_all(bytes.get_ref())?;
            file.seek(SeekFrom::Start(bytes.position()))?;
            *self = Self::File(file);
        }

        match self {
            Self::Memory { bytes, .. } => bytes.write(more),
            Self::File(file) => file.write(more),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Spool {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Memory { bytes, .. } => bytes.read(buffer),
            Self::File(file) => file.read(buffer),
        }
    }
}

impl Seek for Spool {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match self {
            Self::Memory { bytes, .. } => bytes.seek(to),
            Self::File(file) => file.seek(to),
        }
    }
}
