//! Makes the connections on which a snapshot is sent: the first one, and one after each break.

use std::io;
use std::net::Shutdown;
use std::time::Instant;

use super::backoff::Backoff;
use super::dial::{DialError, Link};
use super::net::SocketGuard;
use super::peer::Peer;
use super::reverse;
use super::shared::TransportState;
use super::snapshot::POLL_INTERVAL;
use crate::codec::Purpose;
use crate::{Refusal, SnapshotSendError};

/// A snapshot's connection. It is closed when it is dropped, when the peer is removed, and when the transport stops.
pub(super) struct SnapshotLink {
    pub(super) link: Link,
    _registered: SocketGuard,
}

impl Drop for SnapshotLink {
    fn drop(&mut self) {
        let _ = self.link.stream.shutdown(Shutdown::Both); // an error means that it has ended already
    }
}

/// Connects to the receiver of one transfer.
pub(super) struct Connector<'a> {
    shared: &'a TransportState,
    peer: &'a Peer,
    backoff: Backoff,
    /// Whether the receiver opened the last connection. If so, a closed port does not show that it has died.
    is_reverse: bool,
}

impl<'a> Connector<'a> {
    pub(super) fn new(shared: &'a TransportState, peer: &'a Peer) -> Self {
        let (first, longest) = shared.options.backoff;
        let longest = longest.min(shared.options.snapshot_grace / 4); // so that several attempts fit
        Self { shared, peer, backoff: Backoff::new(first, longest), is_reverse: false }
    }

    /// Makes one attempt, for the start of the transfer.
    pub(super) fn connect(&mut self) -> Result<SnapshotLink, SnapshotSendError> {
        self.attempt().map_err(|error| match error {
            DialError::Refused(refusal) | DialError::WeRefused(refusal) => {
                SnapshotSendError::Refused(refusal)
            }
            DialError::Stopping => SnapshotSendError::Stopped,
            error => SnapshotSendError::Unreachable { id: self.peer.id, source: error.into_io() },
        })
    }

    /// Makes attempts until `deadline`, or until the receiver is known to be gone. `cause` broke the last connection.
    pub(super) fn reconnect(
        &mut self,
        deadline: Instant,
        mut cause: io::Error,
    ) -> io::Result<SnapshotLink> {
        let mut closed_ports = 0;
        while self.pause(deadline) {
            let error = match self.attempt() {
                Ok(connection) => return Ok(connection),
                Err(error) => error,
            };

            let is_closed = matches!(&error, DialError::Io(io) if io.kind() == io::ErrorKind::ConnectionRefused);
            closed_ports = if is_closed { closed_ports + 1 } else { 0 };
            // Each failed attempt moves on to the next URL.
            let is_dead = !self.is_reverse && closed_ports >= self.peer.urls.lock().len();
            let may_pass = error.is_missing() || matches!(error, DialError::Refused(Refusal::Busy));
            cause = error.into_io();
            if is_dead || !may_pass {
                break;
            }
        }
        Err(cause)
    }

    /// Starts again with the shortest pause between attempts.
    pub(super) const fn reset_backoff(&mut self) {
        self.backoff.reset();
    }

    fn attempt(&mut self) -> Result<SnapshotLink, DialError> {
        let (link, is_reverse) = match self.shared.connect(self.peer, Purpose::Snapshot) {
            Ok((_, link)) => (link, false),
            Err(error) => (reverse::snapshot_link(self.shared, self.peer, error)?, true),
        };
        self.is_reverse = is_reverse;

        let registered = self.peer.snapshot_sockets.register(&link.stream);
        Ok(SnapshotLink { link, _registered: registered.ok_or(DialError::Stopping)? })
    }

    /// Waits before an attempt. Returns `false` at the deadline, when the peer is removed, or when the transport stops.
    fn pause(&mut self, deadline: Instant) -> bool {
        let end = Instant::now() + self.backoff.pause();
        while Instant::now() < deadline && !self.peer.is_removed() {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            let is_stopping = self.shared.threads.sleep(left.min(POLL_INTERVAL));
            if is_stopping {
                break;
            }
        }
        false
    }
}
