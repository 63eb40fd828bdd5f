//! Reads a snapshot's content, once and from front to back, on a thread of its own.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::codec::ContentDigest;
use crate::completion::SnapshotPermit;
use crate::content::{END_TIMEOUT, read_extra_byte, read_source};
use crate::threads::Threads;
use crate::{SnapshotEnvelope, SnapshotSendError};

/// The largest chunk, in bytes.
const MAX_CHUNK: u64 = 1 << 20;
/// The time after which a chunk is sent although it is not full, so that the receiver sees slow content progress.
const MAX_FILL_TIME: Duration = Duration::from_millis(50);
/// How long the outcome of a transfer waits for a `read` of the content that has not returned.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The next part of the content.
pub(in crate::tcp) enum Piece {
    Chunk(Bytes),
    End(ContentDigest),
}

/// The content, as the sending thread sees it.
pub(in crate::tcp) struct Source {
    pieces: Receiver<Result<Piece, SnapshotSendError>>,
    /// Is disconnected when the content has been dropped.
    closed: Receiver<()>,
    /// How many of the declared bytes are still to come.
    left: u64,
    /// Set between the last declared byte and the end of the content: how long that end is waited for.
    end_deadline: Option<Instant>,
}

impl Source {
    /// Starts to read. The thread keeps `permit`, so that reads that hang cannot pile up.
    pub(in crate::tcp) fn spawn(
        threads: &Arc<Threads>,
        envelope: &SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        permit: Arc<SnapshotPermit>,
    ) -> Self {
        let (sender, pieces) = sync_channel(1);
        let (_closed, closed) = sync_channel(0);
        let reader = ContentReader {
            content,
            declared: envelope.len,
            digest: ContentDigest::default(),
            at_end: false,
            _permit: permit,
            _closed,
        };
        // If no thread can be started, `sender` is dropped, and `next` reports that.
        let _ =
            threads.spawn(format!("oarlock-read-{:x}", envelope.to), move || reader.run(&sender));

        let mut source = Self { pieces, closed, left: envelope.len, end_deadline: None };
        source.advance(0);
        source
    }

    /// The next piece, if it is ready within `timeout`.
    pub(in crate::tcp) fn next(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<Piece>, SnapshotSendError> {
        let piece = match self.pieces.recv_timeout(timeout) {
            Ok(piece) => piece?,
            Err(RecvTimeoutError::Timeout) => return Ok(None),
            Err(RecvTimeoutError::Disconnected) => return Err(SnapshotSendError::Stopped),
        };
        match &piece {
            Piece::Chunk(chunk) => self.advance(chunk.len()),
            Piece::End(_) => self.end_deadline = None,
        }
        Ok(Some(piece))
    }

    fn advance(&mut self, len: usize) {
        self.left -= len as u64;
        self.end_deadline = (self.left == 0).then(|| Instant::now() + END_TIMEOUT);
    }

    /// Whether the last chunk has to wait, because the content may still turn out to be too long (O25).
    pub(in crate::tcp) fn is_checking_end(&self) -> bool {
        self.end_deadline.is_some_and(|deadline| Instant::now() < deadline)
    }

    /// Ends the reading, and waits until the content is dropped, for at most [`CLOSE_TIMEOUT`].
    pub(in crate::tcp) fn close(self) {
        drop(self.pieces);
        let _ = self.closed.recv_timeout(CLOSE_TIMEOUT);
    }
}

struct ContentReader {
    content: Box<dyn Read + Send>,
    declared: u64,
    digest: ContentDigest,
    at_end: bool,
    _permit: Arc<SnapshotPermit>,
    /// The last field, so that it is dropped last.
    _closed: SyncSender<()>,
}

impl ContentReader {
    fn run(mut self, pieces: &SyncSender<Result<Piece, SnapshotSendError>>) {
        loop {
            let piece = self.read_piece();
            let is_last = !matches!(piece, Ok(Piece::Chunk(_)));
            if pieces.send(piece).is_err() || is_last {
                return;
            }
        }
    }

    fn read_piece(&mut self) -> Result<Piece, SnapshotSendError> {
        let declared = self.declared;
        let max_len = (declared - self.digest.len()).min(MAX_CHUNK);
        if max_len == 0 && read_extra_byte(&mut self.content).map_err(SnapshotSendError::Content)? {
            return Err(SnapshotSendError::WrongLength { declared, read: declared + 1 });
        }

        let chunk = self.read_chunk(max_len as usize).map_err(SnapshotSendError::Content)?;
        self.digest.update(&chunk);
        let read = self.digest.len();
        let may_end = read == declared || declared == SnapshotEnvelope::UNKNOWN_LEN;
        if chunk.is_empty() && !may_end {
            return Err(SnapshotSendError::WrongLength { declared, read });
        }
        Ok(if chunk.is_empty() { Piece::End(self.digest.clone()) } else { Piece::Chunk(chunk) })
    }

    /// Reads up to `max_len` bytes. Returns none only at the end of the content.
    fn read_chunk(&mut self, max_len: usize) -> io::Result<Bytes> {
        let mut chunk = vec![0; max_len];
        let mut filled = 0;
        let started = Instant::now();
        while !self.at_end && filled < max_len {
            if filled > 0 && started.elapsed() >= MAX_FILL_TIME {
                break;
            }
            match read_source(&mut self.content, &mut chunk[filled..]) {
                Ok(0) => self.at_end = true,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        chunk.truncate(filled);
        Ok(chunk.into_boxed_slice().into()) // frees the unused capacity, which the window does not count
    }
}
