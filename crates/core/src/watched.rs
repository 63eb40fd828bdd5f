//! The reader that a restore gets, and the writer that a view gets. Both move whole buffers, and remember their first
//! lasting error, which the callback may have ignored (O58).

use std::fmt;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use oarlock_logstore::{SnapshotId, SnapshotSource};

use crate::util::chain::Chain;
use crate::{RestoreError, SnapshotView, StateMachine};

/// The first lasting error of a reader or a writer. It is a copy, because the callback gets the original.
#[derive(Debug, Default)]
struct FirstError(OnceLock<io::Error>);

impl FirstError {
    /// Calls `transfer` with the number of bytes moved so far, until `len` bytes are moved or it moves none.
    fn repeat(
        &self,
        len: usize,
        mut transfer: impl FnMut(usize) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut moved = 0;
        while moved < len {
            match transfer(moved) {
                Ok(0) => break,
                Ok(count) => moved += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if moved > 0 && !is_lasting(&error) => break,
                Err(error) => return Err(self.note(error)),
            }
        }
        Ok(moved)
    }

    fn note(&self, error: io::Error) -> io::Error {
        if is_lasting(&error) {
            self.0.get_or_init(|| copy_of(&error));
        }
        error
    }

    fn check(&self) -> io::Result<()> {
        self.0.get().map_or(Ok(()), |error| Err(copy_of(error)))
    }
}

/// Adds up the counts of a vectored call, each with the length of its slice, until one is short. The default of such a
/// call would move only its first slice.
fn sum_slices(transfers: impl Iterator<Item = (usize, io::Result<usize>)>) -> io::Result<usize> {
    let mut moved = 0;
    for (len, transfer) in transfers {
        match transfer {
            Ok(count) if count < len => return Ok(moved + count),
            Ok(count) => moved += count,
            Err(error) if moved > 0 && !is_lasting(&error) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(moved)
}

fn is_lasting(error: &io::Error) -> bool {
    !matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn copy_of(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(error.kind(), Chain(error).to_string()),
    }
}

/// The bytes of a stored snapshot.
pub struct Content {
    pub(crate) source: Box<dyn Read + Send>,
    reading: Arc<Reading>,
}

/// What has become of a [`Content`].
#[derive(Debug)]
pub struct Reading {
    id: SnapshotId,
    unread: AtomicU64,
    error: FirstError,
}

impl Content {
    pub(crate) fn new(id: SnapshotId, source: SnapshotSource) -> Self {
        let reading = Reading { id, unread: source.len.into(), error: FirstError::default() };
        Self { source: source.content, reading: Arc::new(reading) }
    }

    /// For a caller that gives the content away, and calls [`Reading::finish`] later.
    #[must_use]
    pub fn reading(&self) -> Arc<Reading> {
        Arc::clone(&self.reading)
    }

    /// Restores `state` from the content.
    ///
    /// # Errors
    /// The state machine's, or else those of [`Reading::finish`].
    pub fn restore(mut self, state: &mut impl StateMachine) -> Result<(), RestoreError> {
        let is_preloaded = state.preloads_snapshot();
        state.restore(self.reading.id, &mut self)?;

        if is_preloaded {
            self.reading.error.check()?;
        } else {
            self.reading.finish()?;
        }
        Ok(())
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Reading { unread, error, .. } = &*self.reading;
        let mut left = unread.load(Ordering::Relaxed); // only this reader writes it
        error.repeat(buffer.len(), |filled| {
            // The store is asked for its end only if the callback asks.
            if filled > 0 && left == 0 {
                return Ok(0);
            }
            let count = self.source.read(&mut buffer[filled..])?;
            left = left.saturating_sub(count as u64);
            unread.store(left, Ordering::Relaxed);
            Ok(count)
        })
    }

    fn read_vectored(&mut self, buffers: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        sum_slices(buffers.iter_mut().map(|buffer| (buffer.len(), self.read(buffer))))
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").field("reading", &self.reading).finish_non_exhaustive()
    }
}

impl Reading {
    /// The snapshot that is read.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        self.id
    }

    /// Judges a restore that has reported success.
    ///
    /// # Errors
    /// A read has failed, or bytes are left unread, so the state may be incomplete.
    pub fn finish(&self) -> io::Result<()> {
        self.error.check()?;

        let unread = self.unread.load(Ordering::Relaxed);
        if unread > 0 {
            return Err(io::Error::other(format!(
                "the state machine's `restore` has left {unread} bytes of snapshot {} unread, so its state may be \
                 incomplete. The snapshot is intact: let `restore` read the content to its end, and return the errors \
                 of the reader, and then start again. Skip mere padding with `io::copy(content, &mut io::sink())?`",
                self.id
            )));
        }
        Ok(())
    }
}

/// The writer that a view gets.
#[derive(Debug)]
pub struct ViewWriter<W> {
    to: W,
    is_used: bool,
    error: FirstError,
}

impl<W: Write> ViewWriter<W> {
    /// Wraps `to`, for one call of [`write_view`](Self::write_view).
    pub fn new(to: W) -> Self {
        Self { to, is_used: false, error: FirstError::default() }
    }

    /// Writes `view`.
    ///
    /// # Errors
    /// The view's, or else that of a failed write.
    pub fn write_view(&mut self, view: &mut dyn SnapshotView) -> io::Result<()> {
        view.write_to(self)?;
        self.error.check()
    }

    /// Whether the view has tried to write any byte.
    pub const fn is_used(&self) -> bool {
        self.is_used
    }
}

impl<W: Write> Write for ViewWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_used |= !bytes.is_empty();
        self.error.repeat(bytes.len(), |written| match self.to.write(&bytes[written..])? {
            0 => Err(ErrorKind::WriteZero.into()),
            count => Ok(count),
        })
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        sum_slices(slices.iter().map(|slice| (slice.len(), self.write(slice))))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush().map_err(|error| self.error.note(error))
    }
}
