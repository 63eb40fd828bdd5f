//! Writes snapshot files, under a temporary name until they are complete and synced.

use std::io;
use std::path::{Path, PathBuf};

use super::format::{self, CHUNK, CHUNK_HEAD, ChecksumKey};
use super::store::Claim;
use super::{Error, SnapshotId};
use crate::vfs::{File, MIN_PIECE, SyncPacer, Vfs};

/// Identifies a snapshot and its content, so that both ends of a transfer can compare it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SnapshotFile {
    /// The last entry that the snapshot replaces.
    pub id: SnapshotId,
    /// The length of the content in bytes. The file is a little longer.
    pub len: u64,
    /// The CRC-32 (IEEE) of the content.
    pub crc: u32,
}

impl SnapshotFile {
    /// The description that a sender announced, for [`SnapshotWriter::commit_expecting`].
    #[must_use]
    pub const fn new(id: SnapshotId, len: u64, crc: u32) -> Self {
        Self { id, len, crc }
    }
}

/// Writes the content of a new snapshot through [`io::Write`]. [`commit`](Self::commit) keeps the snapshot; a writer
/// that is dropped before that leaves no file.
///
/// One `write` takes its whole buffer, or fails. `flush` does nothing: chunks are written when they are full. After an
/// error the writer is poisoned, so `commit` fails also if that error was ignored.
#[derive(Debug)]
#[must_use = "a writer that is dropped before `commit` leaves no snapshot"]
pub struct SnapshotWriter {
    /// `None` after an error, and after the commit.
    file: Option<Box<dyn File>>,
    temporary: PathBuf,
    claim: Claim,
    key: ChecksumKey,
    /// The chunk being filled; its first bytes are reserved for the chunk's head.
    chunk: Vec<u8>,
    /// The offset of that chunk in the file, and the length that is synced.
    offset: u64,
    synced: u64,
    /// Sizes the pieces between syncs after [`hurry`](Self::hurry). Until then they have the smallest size, because a
    /// sync of the log waits for the piece that is being written.
    pacer: Option<SyncPacer>,
    len: u64,
    crc: crc32fast::Hasher,
}

impl SnapshotWriter {
    pub(super) fn new(claim: Claim) -> Result<Self, Error> {
        let temporary = claim.temporary_path();
        let file = match claim.vfs().create_new(&temporary) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                // An earlier writer could not remove its file. The claim ensures that no other writer is using it.
                claim.vfs().remove(&temporary).map_err(Error::io("remove", &temporary))?;
                claim.vfs().create_new(&temporary)
            }
            file => file,
        }
        .map_err(Error::io("create", &temporary))?;

        let (header, key) = format::header(claim.id());
        let mut writer = Self {
            file: Some(file),
            temporary,
            claim,
            key,
            chunk: vec![0; CHUNK_HEAD],
            offset: 0,
            synced: 0,
            pacer: None,
            len: 0,
            crc: crc32fast::Hasher::new(),
        };
        writer.append(&header)?;
        Ok(writer)
    }

    /// The snapshot that is being written.
    #[must_use]
    pub fn id(&self) -> SnapshotId {
        self.claim.id()
    }

    /// The length of the content so far, in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether there is no content yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Syncs the rest of the content in pieces that [suit the disk](SyncPacer), instead of every 256 KiB. The snapshot
    /// is complete sooner, and syncs of a log on the same disk take longer meanwhile. [`commit`](Self::commit) makes it
    /// just as durable.
    pub fn hurry(&mut self) {
        if self.claim.syncs() {
            self.pacer.get_or_insert_default();
        }
    }

    /// Makes the snapshot durable under its name, and replaces one of the same index and term. After `Ok` it survives
    /// power loss, and its mark may be appended to the log.
    ///
    /// If [`newest`](super::SnapshotStore::newest) has skipped unreadable snapshots with this number or a higher one,
    /// they are first renamed to end in `.broken`.
    ///
    /// # Errors
    /// [`Error::Io`] if writing, syncing or renaming failed; there is no new file then. If the last step failed, the
    /// sync of the directory, the store is poisoned, and the complete file may exist after a restart. A lack of file
    /// descriptors does not poison it. [`Error::Poisoned`] after an earlier error. [`Error::Busy`] while another
    /// writer replaces such a skipped snapshot.
    pub fn commit(mut self) -> Result<SnapshotFile, Error> {
        self.claim.check()?;

        self.write_chunk()?;
        let crc = self.crc.clone().finalize();
        let footer = self.key.footer(self.offset, self.len, crc);
        self.append(&footer)?;
        self.sync()?;

        self.claim.supersede_skipped()?;
        let replaces_lost = self.claim.replaces_lost();
        self.claim.rename(&self.temporary)?;
        self.file = None; // nothing is left to clean up from here on
        self.claim.publish()?;

        if replaces_lost {
            self.claim.remove_renamed();
        }
        Ok(SnapshotFile { id: self.id(), len: self.len, crc })
    }

    /// As [`commit`](Self::commit), but only if the content is the one that the sender announced.
    ///
    /// # Errors
    /// [`Error::Mismatch`] if the content differs; nothing is kept then. Else as `commit`.
    pub fn commit_expecting(self, announced: SnapshotFile) -> Result<SnapshotFile, Error> {
        let mut content = self.crc.clone();
        content.update(&self.chunk[CHUNK_HEAD..]);
        let found = SnapshotFile { id: self.id(), len: self.len, crc: content.finalize() };
        if found != announced {
            return Err(Error::Mismatch {
                id: announced.id,
                announced_len: announced.len,
                announced_crc: announced.crc,
                len: found.len,
                crc: found.crc,
            });
        }
        self.commit()
    }

    fn write_chunk(&mut self) -> Result<(), Error> {
        let data = &self.chunk[CHUNK_HEAD..];
        if data.is_empty() {
            return Ok(());
        }

        let mut data_crc = crc32fast::Hasher::new();
        data_crc.update(data);
        self.crc.combine(&data_crc);
        let head = self.key.chunk_head(self.offset, data.len(), data_crc.finalize());

        let mut chunk = std::mem::take(&mut self.chunk);
        chunk[..CHUNK_HEAD].copy_from_slice(&head);
        let written = self.append(&chunk);
        let len = chunk.len() as u64;
        chunk.truncate(CHUNK_HEAD);
        self.chunk = chunk;
        written?;

        if let Some(mut pacer) = self.pacer.take() {
            self.with_file("sync", |file| pacer.wrote(len, || file.timed_sync()))?;
            self.pacer = Some(pacer);
        } else if self.offset - self.synced >= MIN_PIECE {
            self.sync()?;
        }
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let offset = self.offset;
        self.with_file("write", |file| file.write_all_at(bytes, offset))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), Error> {
        if self.claim.syncs() {
            self.with_file("sync", |file| file.sync_all())?;
        }
        self.synced = self.offset;
        Ok(())
    }

    /// Discards the file after a failed write or sync, which is never retried (O13).
    fn with_file(
        &mut self,
        op: &'static str,
        run: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> Result<(), Error> {
        let file = self.file.as_deref().ok_or(Error::Poisoned)?;
        run(file).map_err(|source| {
            self.discard(|vfs, path| vfs.remove(path));
            Error::io(op, &self.temporary)(source)
        })
    }

    /// Removes the unfinished file. After an error the disk may be full, so `remove` must then free the space at once.
    fn discard(&mut self, remove: fn(&dyn Vfs, &Path) -> io::Result<()>) {
        if self.file.take().is_some()
            && let Err(error) = remove(self.claim.vfs(), &self.temporary)
        {
            // The next opening of the store removes it.
            log::warn!(
                "cannot remove the unfinished snapshot file {}: {error}",
                self.temporary.display()
            );
        }
    }
}

impl io::Write for SnapshotWriter {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        if self.file.is_none() {
            return Err(Error::Poisoned.into());
        }

        let mut rest = buf;
        while !rest.is_empty() {
            if self.chunk.len() == CHUNK_HEAD + CHUNK {
                self.write_chunk()?;
            }
            let count = rest.len().min(CHUNK_HEAD + CHUNK - self.chunk.len());
            self.chunk.extend_from_slice(&rest[..count]);
            self.len += count as u64;
            rest = &rest[count..];
        }
        Ok(buf.len())
    }

    fn write_vectored(&mut self, bufs: &[io::IoSlice<'_>]) -> io::Result<usize> {
        bufs.iter().map(|buf| self.write(buf)).sum()
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        self.discard(|vfs, path| vfs.remove_lazily(path));
    }
}
