//! The two ends of a snapshot's content, where the owner's code reads or is read. Both transports use them (O25).

use std::io::{self, ErrorKind, IoSliceMut, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::log;
use crate::{Handler, Refusal, SnapshotEnvelope};

/// How long the last bytes are held back for a source that neither ends nor continues, such as an open socket. A
/// handler that reads just the declared length would otherwise store a cut snapshot.
pub(crate) const END_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause before a source that has timed out is asked for its end again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Reads from the sender's source. A panic becomes an error, so that the outcome names the source.
pub(crate) fn read_source(source: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    catch_unwind(AssertUnwindSafe(|| source.read(buffer)))
        .unwrap_or_else(|_| Err(io::Error::other("its `read` has panicked")))
}

/// Tries to read a byte beyond a source's declared length, and returns whether there was one. An open source may time
/// out here, and gets twice [`END_TIMEOUT`] before that counts, so that the handler can answer first.
pub(crate) fn read_extra_byte(source: &mut dyn Read) -> io::Result<bool> {
    let deadline = Instant::now() + 2 * END_TIMEOUT;
    loop {
        match read_source(source, &mut [0]) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if is_timeout(&error) && Instant::now() < deadline => {
                thread::sleep(RETRY_INTERVAL);
            }
            read => return read.map(|count| count > 0),
        }
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Calls [`Handler::receive_snapshot`]. Its `Ok` after a failed read counts as a refusal.
pub(crate) fn deliver(
    handler: &dyn Handler,
    from: u64,
    head: Bytes,
    len: u64,
    content: impl Read,
) -> Result<(), Refusal> {
    let left = Some(len).filter(|len| *len != SnapshotEnvelope::UNKNOWN_LEN);
    let mut reader = HandlerReader { content, left, first_error: None };
    handler.receive_snapshot(from, head, len, &mut reader)?;

    let Some(error) = reader.first_error else { return Ok(()) };
    log::warn!(
        "`Handler::receive_snapshot` returned `Ok` although its read had failed, so the snapshot from member {from:x} \
         counts as refused. Discard what the handler has stored, and let it return the errors of `read`: {error}"
    );
    Err(Refusal::rejected(error))
}

/// The reader that a handler gets. It fills whole buffers up to the declared length, and remembers its first error.
struct HandlerReader<R> {
    /// After an error other than `Interrupted`, all its reads fail.
    content: R,
    /// How many of the declared bytes are unread; `None` if the length is unknown.
    left: Option<u64>,
    first_error: Option<String>,
}

impl<R> HandlerReader<R> {
    fn is_more_due(&self) -> bool {
        self.left.is_some_and(|left| left > 0)
    }
}

impl<R: Read> Read for HandlerReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        loop {
            let count = match self.content.read(&mut buffer[filled..]) {
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => {
                    // The filled part is given up: a handler that reads once would take it for the whole.
                    self.first_error.get_or_insert_with(|| error.to_string());
                    return Err(error);
                }
            };
            filled += count;
            self.left = self.left.map(|left| left.saturating_sub(count as u64));

            if count == 0 || filled == buffer.len() || !self.is_more_due() {
                return Ok(filled);
            }
        }
    }

    fn read_vectored(&mut self, buffers: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let mut filled = 0;
        for buffer in buffers.iter_mut().filter(|buffer| !buffer.is_empty()) {
            let count = self.read(buffer)?;
            filled += count;
            if count < buffer.len() || !self.is_more_due() {
                break;
            }
        }
        Ok(filled)
    }
}
