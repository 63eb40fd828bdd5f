//! Reads snapshot files, and verifies every byte before giving it out.

use std::io::{self, BufRead, IoSliceMut, Read};
use std::path::{Path, PathBuf};

use super::format::{self, BadHeader, CHUNK, CHUNK_HEAD, ChecksumKey, FOOTER, HEADER};
use super::store::Pin;
use super::{Damage, Error, SnapshotFile};
use crate::vfs::{Access, BlockReader, File, Outcome, Vfs};

/// Streams the content of a snapshot file. Each chunk is verified before its first byte is returned, and the last one
/// only after the whole content was compared with the footer. Errors of `Read` have kind `InvalidData` and an [`Error`]
/// inside.
///
/// One `read` fills its whole buffer, unless the content ends. After an error, every later read and
/// [`verify`](Self::verify) fail in the same way. Only `Interrupted`, `WouldBlock` and `TimedOut` can be tried again.
///
/// Get one from [`SnapshotStore::open_file`](super::SnapshotStore::open_file), and read to the end, or call
/// [`verify`](Self::verify), before you rely on the content. The file is not purged while the reader lives.
#[derive(Debug)]
pub struct SnapshotReader {
    file: Box<dyn File>,
    path: PathBuf,
    key: ChecksumKey,
    description: SnapshotFile,
    /// The offset of the next chunk in the file.
    offset: u64,
    /// The bytes of content from that chunk on.
    left: u64,
    /// The checksum of the content before that chunk.
    crc: crc32fast::Hasher,
    /// The last verified chunk, with its head.
    chunk: Vec<u8>,
    /// The offset of the first unread byte in `chunk`.
    consumed: usize,
    /// The first error that cannot be tried again.
    failure: Option<Error>,
    _pin: Option<Pin>,
}

impl SnapshotReader {
    /// Opens a snapshot file by its path, for tools. Ignores the file's name, and does not keep the file from being
    /// purged; the reader can continue to read a file that was purged.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if header, footer and length contradict each other; [`Error::UnknownVersion`]; [`Error::Io`].
    pub fn open(vfs: &dyn Vfs, path: &Path) -> Result<Self, Error> {
        let file = vfs.open(path, Access::Read).map_err(Error::io("open", path))?;
        let len = file.len().map_err(Error::io("read the length of", path))?;
        let corrupt = |offset, damage| Error::Corrupt { path: path.to_owned(), offset, damage };
        let Some(end) = len.checked_sub(FOOTER as u64).filter(|end| *end >= HEADER as u64) else {
            return Err(corrupt(0, Damage::Length { found: len }));
        };

        let mut header = [0; HEADER];
        let blocks = BlockReader { vfs: Some(vfs), path, file: &*file };
        read(blocks, &mut header, 0)?;
        let (id, key) = format::parse_header(&header).map_err(|bad| match bad {
            BadHeader::Magic => corrupt(0, Damage::Magic),
            BadHeader::Checksum => corrupt(0, Damage::Header),
            BadHeader::Version(version) => Error::UnknownVersion { path: path.to_owned(), version },
        })?;

        let mut footer = [0; FOOTER];
        read(blocks, &mut footer, end)?;
        let (content, crc) =
            key.parse_footer(end, &footer).ok_or_else(|| corrupt(end, Damage::Footer))?;
        if format::file_len(content) != Some(len) {
            return Err(corrupt(end, Damage::Length { found: len }));
        }

        Ok(Self {
            file,
            path: path.to_owned(),
            key,
            description: SnapshotFile { id, len: content, crc },
            offset: HEADER as u64,
            left: content,
            crc: crc32fast::Hasher::new(),
            chunk: Vec::new(),
            consumed: 0,
            failure: None,
            _pin: None,
        })
    }

    /// Opens the file of the pinned snapshot.
    pub(super) fn pinned(vfs: &dyn Vfs, path: &Path, pin: Pin) -> Result<Self, Error> {
        let mut reader = Self::open(vfs, path).map_err(|error| match error {
            Error::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                Error::NotFound { id: pin.id() }
            }
            error => error,
        })?;

        let found = reader.description.id;
        if found != pin.id() {
            return Err(Error::Corrupt {
                path: reader.path,
                offset: 0,
                damage: Damage::WrongId { found },
            });
        }
        reader._pin = Some(pin);
        Ok(reader)
    }

    /// The snapshot's id, and the length and checksum of its whole content, for the receiver to compare.
    #[must_use]
    pub fn file(&self) -> SnapshotFile {
        self.description
    }

    /// The index of the last entry that the snapshot replaces.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.description.id.index
    }

    /// The term of that entry.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.description.id.term
    }

    /// The length of the whole content in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.description.len
    }

    /// Whether there is no content at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.description.len == 0
    }

    /// Reads the rest of the content and returns the file's description. `Ok` means that every byte, including those
    /// read before, is as it was written.
    ///
    /// # Errors
    /// [`Error::Corrupt`] with the position of the first damage; [`Error::Io`].
    pub fn verify(mut self) -> Result<SnapshotFile, Error> {
        while self.left > 0 {
            self.next_chunk()?;
        }
        self.check_content_crc(&self.crc)?;
        Ok(self.description)
    }

    /// Reads and verifies the next chunk. Returns the checksum of its data.
    fn read_chunk(&self, chunk: &mut Vec<u8>) -> Result<crc32fast::Hasher, Error> {
        let Self { offset, left, .. } = *self;
        let len = usize::try_from(left).map_or(CHUNK, |left| left.min(CHUNK));
        chunk.resize(CHUNK_HEAD + len, 0);
        read(BlockReader { vfs: None, path: &self.path, file: &*self.file }, chunk, offset)?;

        let (head, data) = chunk.split_at(CHUNK_HEAD);
        let mut data_crc = crc32fast::Hasher::new();
        data_crc.update(data);
        if *head != self.key.chunk_head(offset, len, data_crc.clone().finalize()) {
            return Err(self.corrupt(offset, Damage::Chunk));
        }
        Ok(data_crc)
    }

    /// A failed `read` has lost the bytes that it had copied, so the reader must not continue after it (W17).
    fn next_chunk(&mut self) -> Result<(), Error> {
        if let Some(failure) = &self.failure {
            return Err(failure.repeat());
        }

        let loaded = self.load_chunk();
        if let Err(error) = &loaded
            && error.is_lasting()
        {
            self.failure = Some(error.repeat());
        }
        loaded
    }

    fn load_chunk(&mut self) -> Result<(), Error> {
        // Takes the chunk out of `self`, so that a failure half-way leaves nothing to give out.
        let mut chunk = std::mem::take(&mut self.chunk);
        self.consumed = 0;
        let data_crc = self.read_chunk(&mut chunk)?;
        let len = chunk.len() - CHUNK_HEAD;

        let mut crc = self.crc.clone();
        crc.combine(&data_crc);
        if self.left == len as u64 {
            self.check_content_crc(&crc)?;
        }

        self.crc = crc;
        self.offset += chunk.len() as u64;
        self.left -= len as u64;
        self.consumed = CHUNK_HEAD;
        self.chunk = chunk;
        Ok(())
    }

    fn check_content_crc(&self, crc: &crc32fast::Hasher) -> Result<(), Error> {
        if crc.clone().finalize() == self.description.crc {
            Ok(())
        } else {
            Err(self.corrupt(self.offset, Damage::Content))
        }
    }

    fn corrupt(&self, offset: u64, damage: Damage) -> Error {
        Error::Corrupt { path: self.path.clone(), offset, damage }
    }
}

/// Reads from a snapshot file. An unreadable block is damage (W16).
fn read(from: BlockReader<'_>, buf: &mut [u8], offset: u64) -> Result<(), Error> {
    match from.read(buf, offset).map_err(Error::io("read", from.path))? {
        Outcome::Whole | Outcome::Retried => Ok(()),
        Outcome::Unreadable(offset) => {
            Err(Error::Corrupt { path: from.path.into(), offset, damage: Damage::Unreadable })
        }
    }
}

impl BufRead for SnapshotReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.consumed >= self.chunk.len() && self.left > 0 {
            self.next_chunk()?;
        }
        Ok(self.chunk.get(self.consumed..).unwrap_or_default())
    }

    fn consume(&mut self, count: usize) {
        self.consumed = self.consumed.saturating_add(count).min(self.chunk.len());
    }
}

impl Read for SnapshotReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.read_vectored(&mut [IoSliceMut::new(buf)])
    }

    fn read_vectored(&mut self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let mut filled = 0;
        for buf in bufs {
            let mut rest = &mut buf[..];
            while !rest.is_empty() {
                let count = match self.fill_buf().and_then(|mut available| available.read(rest)) {
                    Ok(0) => return Ok(filled),
                    Ok(count) => count,
                    // The next call tries again, and must not skip the bytes that this one has copied.
                    Err(_) if filled > 0 && self.failure.is_none() => return Ok(filled),
                    Err(error) => return Err(error),
                };
                self.consume(count);
                filled += count;
                rest = &mut rest[count..];
            }
        }
        Ok(filled)
    }
}
