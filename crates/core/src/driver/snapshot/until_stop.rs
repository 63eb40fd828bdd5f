//! Ends the restore or the writing of a snapshot when the node stops.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::watched::Content;

impl Content {
    /// Lets reads fail once `stop` is set.
    #[must_use]
    pub fn until(mut self, stop: &Arc<AtomicBool>) -> Self {
        self.source = Box::new(UntilStop::new(self.source, stop));
        self
    }
}

/// A reader or writer that fails once `stop` is set. A state machine can be interrupted nowhere else.
#[derive(Debug)]
pub(super) struct UntilStop<T> {
    inner: T,
    stop: Arc<AtomicBool>,
}

impl<T> UntilStop<T> {
    /// Wraps `inner`, and checks `stop` before each call of it.
    pub(super) fn new(inner: T, stop: &Arc<AtomicBool>) -> Self {
        Self { inner, stop: Arc::clone(stop) }
    }

    fn unless_stopping(&mut self) -> io::Result<&mut T> {
        if self.stop.load(Ordering::Relaxed) {
            // Not `ErrorKind::Interrupted`, after which `read_exact` and `write_all` try again.
            return Err(io::Error::other("the node is stopping"));
        }
        Ok(&mut self.inner)
    }
}

impl<T: Read> Read for UntilStop<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.unless_stopping()?.read(buffer)
    }
}

impl<T: Write> Write for UntilStop<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unless_stopping()?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.unless_stopping()?.flush()
    }
}
