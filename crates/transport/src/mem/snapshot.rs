//! Snapshots over the in-memory network. The receiver reads directly from the sender's reader.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use super::endpoint::{Endpoint, NotConnected};
use crate::content::{END_TIMEOUT, deliver, read_extra_byte, read_source};
use crate::{Refusal, SnapshotEnvelope, SnapshotSendError};

/// How often a snapshot that waits for bandwidth checks its link and the limit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sends one snapshot on the current thread, which the caller created for it.
pub(super) fn send(
    from: &Arc<Endpoint>,
    envelope: SnapshotEnvelope,
    content: Box<dyn Read + Send>,
) -> Result<(), SnapshotSendError> {
    let SnapshotEnvelope { to, head, len } = envelope;
    let id = from.identity.id;
    let _sending = from.counters.raise(to, |peer| &mut peer.snapshots_sending);

    if from.threads.sleep(from.net.delay(id, to)) {
        return Err(SnapshotSendError::Stopped);
    }
    let remote = from.net.reach(id, to).ok_or_else(|| unreachable(to))?;
    if !remote.is_admitted(from) {
        from.connect(&remote).map_err(|why| match why {
            NotConnected::Unreachable => unreachable(to),
            NotConnected::WeRefused(refusal) | NotConnected::Refused(refusal) => {
                SnapshotSendError::Refused(refusal)
            }
        })?;
    }
    if remote.is_paused() {
        return Err(SnapshotSendError::Refused(Refusal::Busy));
    }

    let (handler, guard) = remote.enter_handler("mem-snapshot").ok_or_else(|| unreachable(to))?;
    let _receiving = remote.counters.raise(id, |peer| &mut peer.snapshots_receiving);
    let mut content = Content {
        from,
        remote: &remote,
        content,
        declared: len,
        read: 0,
        end: None,
        failure: None,
    };
    if len == 0 {
        content.check_end()?;
    }
    let result = deliver(&**handler, id, head, len, &mut content);
    drop(guard);

    remote.counters.peer(id, |peer| match result {
        Ok(()) => peer.snapshots_received += 1,
        Err(_) => peer.snapshots_refused += 1,
    });
    match (result, content.failure) {
        (Ok(()), _) => Ok(()),
        (Err(_), Some(failure)) => Err(failure),
        (Err(refusal), None) => Err(SnapshotSendError::Refused(refusal)),
    }
}

fn unreachable(id: u64) -> SnapshotSendError {
    SnapshotSendError::Unreachable { id, source: io::ErrorKind::ConnectionRefused.into() }
}

struct Content<'a> {
    from: &'a Arc<Endpoint>,
    remote: &'a Arc<Endpoint>,
    content: Box<dyn Read + Send>,
    declared: u64,
    read: u64,
    /// Set while a thread waits for the end of the content. It sends whether it has found a byte instead.
    end: Option<Receiver<io::Result<bool>>>,
    /// The sender's error. The receiver sees only a broken connection.
    failure: Option<SnapshotSendError>,
}

impl Content<'_> {
    fn fail(&mut self, failure: SnapshotSendError) -> io::Error {
        self.failure.get_or_insert(failure);
        io::ErrorKind::UnexpectedEof.into()
    }

    /// Looks beyond the declared length, on another thread, because the content may stay open (O25).
    fn check_end(&mut self) -> Result<(), SnapshotSendError> {
        let mut content = std::mem::replace(&mut self.content, Box::new(io::empty()));
        let (sender, end) = channel();
        // If no thread can be started, `sender` is dropped, and `wait_for_end` reports that.
        let _ = self.from.threads.spawn("mem-read".into(), move || {
            let found = read_extra_byte(&mut content);
            drop(content); // before the outcome is reported
            let _ = sender.send(found);
        });
        self.end = Some(end);
        self.wait_for_end(END_TIMEOUT)
    }

    /// Clears `end` if the content ends within `timeout`.
    fn wait_for_end(&mut self, timeout: Duration) -> Result<(), SnapshotSendError> {
        let Some(end) = &self.end else { return Ok(()) };
        let is_too_long = match end.recv_timeout(timeout) {
            Ok(found) => found.map_err(SnapshotSendError::Content)?,
            Err(RecvTimeoutError::Timeout) => return Ok(()),
            Err(RecvTimeoutError::Disconnected) => return Err(SnapshotSendError::Stopped),
        };
        if is_too_long {
            return Err(self.wrong_length(self.declared + 1));
        }
        self.end = None;
        Ok(())
    }

    const fn wrong_length(&self, read: u64) -> SnapshotSendError {
        SnapshotSendError::WrongLength { declared: self.declared, read }
    }

    /// Waits until the bandwidth allows `bytes` more.
    fn wait_for_bandwidth(&mut self, mut bytes: usize) -> io::Result<()> {
        let Endpoint { bandwidth, threads, .. } = &**self.from;
        while bytes > 0 {
            let reservation = bandwidth.reserve(bytes, Instant::now());
            while Instant::now() < reservation.due && bandwidth.is_valid(&reservation) {
                let left = reservation.due.saturating_duration_since(Instant::now());
                threads.sleep(left.min(POLL_INTERVAL));
                if let Some(failure) = self.broken() {
                    return Err(self.fail(failure));
                }
            }
            bytes -= reservation.bytes;
        }
        Ok(())
    }

    /// The reason why a real connection would be broken by now, if there is one.
    fn broken(&self) -> Option<SnapshotSendError> {
        let from = self.from.identity.id;
        let to = self.remote.identity.id;
        if self.from.threads.is_stopping() {
            Some(SnapshotSendError::Stopped)
        } else if !self.from.has_peer(to) {
            Some(SnapshotSendError::PeerRemoved)
        } else if self.remote.threads.is_stopping()
            || self.from.net.is_cut(from, to)
            || self.from.net.is_cut(to, from)
        {
            Some(SnapshotSendError::Lost(io::ErrorKind::ConnectionReset.into()))
        } else {
            None
        }
    }
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(failure) = self.broken() {
            return Err(self.fail(failure));
        }
        if self.failure.is_some() {
            return Err(io::ErrorKind::UnexpectedEof.into()); // a later read must not look like the end
        }
        if buffer.is_empty() {
            return Ok(0);
        }
        let left = self.declared - self.read;
        if left == 0 {
            self.wait_for_end(POLL_INTERVAL).map_err(|failure| self.fail(failure))?;
            // `deliver` reads again after `Interrupted`, which checks the link again.
            return if self.end.is_some() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(0) };
        }

        let max_len = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        match read_source(&mut self.content, &mut buffer[..max_len]) {
            Ok(0) if self.declared == SnapshotEnvelope::UNKNOWN_LEN => Ok(0),
            Ok(0) => Err(self.fail(self.wrong_length(self.read))),
            Ok(count) => {
                self.read += count as u64;
                self.wait_for_bandwidth(count)?;
                if self.read == self.declared {
                    self.check_end().map_err(|failure| self.fail(failure))?;
                }
                Ok(count)
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            Err(error) => Err(self.fail(SnapshotSendError::Content(error))),
        }
    }
}
