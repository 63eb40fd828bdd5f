//! Sends one snapshot, over as many connections as it takes.

use std::io::{self, IoSlice, Read};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::dial::Link;
use super::net::{refuse, write_with_stall_check};
use super::peer::Peer;
use super::shared::TransportState;
use super::snapshot::{POLL_INTERVAL, Piece, Source, Window};
use super::snapshot_connect::{Connector, SnapshotLink};
use crate::bandwidth::Reservation;
use crate::codec::{ContentDigest, FrameError, Kind, SnapshotStart, decode_u64, seal};
use crate::completion::SnapshotPermit;
use crate::log;
use crate::{Refusal, SnapshotEnvelope, SnapshotSendError};

/// How many replies are read in a row, so that a flood of them cannot keep the sender from its deadlines.
const MAX_REPLIES: usize = 1024;

/// Sends one snapshot on the current thread, which was started for it.
pub(super) fn send(
    shared: &TransportState,
    peer: &Peer,
    envelope: &SnapshotEnvelope,
    content: Box<dyn Read + Send>,
    permit: Arc<SnapshotPermit>,
) -> Result<(), SnapshotSendError> {
    let _sending = shared.counters.raise(peer.id, |stats| &mut stats.snapshots_sending);
    match transfer(shared, peer, envelope, content, permit) {
        Err(_) if peer.is_removed() => Err(SnapshotSendError::PeerRemoved),
        Err(SnapshotSendError::Lost(_)) if shared.threads.is_stopping() => {
            Err(SnapshotSendError::Stopped)
        }
        result => result,
    }
}

/// Connects to the receiver, and runs the transfer to its end.
fn transfer(
    shared: &TransportState,
    peer: &Peer,
    envelope: &SnapshotEnvelope,
    content: Box<dyn Read + Send>,
    permit: Arc<SnapshotPermit>,
) -> Result<(), SnapshotSendError> {
    let mut connector = Connector::new(shared, peer);
    let connection = connector.connect()?;

    let now = Instant::now();
    let mut sender = Sender {
        shared,
        peer,
        transfer_id: crate::identity::random_id(),
        source: Source::spawn(&shared.threads, envelope, content, permit),
        window: Window::default(),
        digest: None,
        reservation: None,
        last_reply: now,
        last_write: now,
        last_progress: now,
    };
    let result = sender.run(envelope, &mut connector, connection);
    sender.source.close();
    result
}

/// Why the sender leaves a connection.
enum LinkEnd {
    Accepted,
    /// The transfer has failed, and another connection would not help.
    Failed(SnapshotSendError),
    /// The connection has failed. The transfer may continue on another one.
    Broken(io::Error),
}

impl From<FrameError> for LinkEnd {
    fn from(error: FrameError) -> Self {
        Self::Broken(into_io(error))
    }
}

impl LinkEnd {
    /// Ends the transfer, because the receiver breaks the protocol or makes no progress.
    fn give_up(error: FrameError) -> Self {
        Self::Failed(SnapshotSendError::Lost(into_io(error)))
    }
}

fn into_io(error: FrameError) -> io::Error {
    match error {
        FrameError::Io(error) => error,
        FrameError::Timeout => io::ErrorKind::TimedOut.into(),
        FrameError::Closed | FrameError::Truncated => io::ErrorKind::UnexpectedEof.into(),
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

/// The sender's state of a transfer.
struct Sender<'a> {
    shared: &'a TransportState,
    peer: &'a Peer,
    transfer_id: u64,
    source: Source,
    window: Window,
    /// Set when the content has been read to its end.
    digest: Option<ContentDigest>,
    /// The share of the bandwidth that the sender waits for.
    reservation: Option<Reservation>,
    last_reply: Instant,
    last_write: Instant,
    /// When content was last read or acknowledged.
    last_progress: Instant,
}

impl Sender<'_> {
    fn run(
        &mut self,
        envelope: &SnapshotEnvelope,
        connector: &mut Connector<'_>,
        mut connection: SnapshotLink,
    ) -> Result<(), SnapshotSendError> {
        // Empty content has no last chunk, so its start is held back.
        while self.source.is_checking_end() {
            self.take_piece()?;
        }

        let options = &self.shared.options;
        let start = SnapshotStart { len: envelope.len, transfer_id: self.transfer_id }.encode();
        let mut opened =
            self.write(&mut connection.link, Kind::SnapshotStart, &envelope.head, &[&start]);
        let mut broken_at = Instant::now();

        loop {
            let was_open = opened.is_ok();
            let Err(end) = opened.and_then(|()| self.stream(&mut connection.link));
            drop(connection);
            let cause = match end {
                LinkEnd::Accepted => return Ok(()),
                LinkEnd::Failed(error) => return Err(error),
                LinkEnd::Broken(cause) => cause,
            };

            if self.last_progress > broken_at {
                connector.reset_backoff();
            } else if was_open && self.last_progress.elapsed() > options.snapshot_timeout {
                return Err(SnapshotSendError::Lost(cause)); // every connection breaks before a chunk gets through
            }
            if was_open {
                broken_at = Instant::now();
            }

            log::debug!("the connection of the snapshot to {} broke: {cause}", self.peer);
            let deadline = broken_at + options.snapshot_grace;
            connection = connector.reconnect(deadline, cause).map_err(SnapshotSendError::Lost)?;
            opened = self.resume(&mut connection.link);
        }
    }

    /// Asks the receiver how many bytes it has, and moves the window there.
    fn resume(&mut self, link: &mut Link) -> Result<(), LinkEnd> {
        self.last_reply = Instant::now();
        self.write(link, Kind::SnapshotResume, &self.transfer_id.to_be_bytes(), &[])?;
        let deadline = Instant::now() + self.shared.options.idle_timeout;
        match link.replies.wait(&link.stream, deadline)? {
            (Kind::SnapshotReceived, head) => self.handle_reply(Kind::SnapshotReceived, &head)?,
            (Kind::Refusal, head) => {
                return Err(match Refusal::decode(&head) {
                    // The request was damaged or delayed on its way.
                    refusal @ Refusal::Protocol { .. } => {
                        LinkEnd::Broken(io::Error::other(refusal))
                    }
                    // Not `Refused`: the receiver may have accepted the snapshot before it restarted.
                    refusal => LinkEnd::Failed(SnapshotSendError::Lost(io::Error::other(refusal))),
                });
            }
            _ => return Err(LinkEnd::give_up(FrameError::Malformed("expected an offset"))),
        }

        self.window.rewind();
        self.shared.counters.peer(self.peer.id, |stats| stats.snapshots_resumed += 1);
        if self.shared.claim_log_line("snapshot_resumed", self.peer.id) {
            let peer = self.peer;
            let offset = self.window.sent_offset();
            log::info!(
                "the snapshot to {peer} continues at byte {offset}, after its connection broke"
            );
        }
        Ok(())
    }

    /// Sends the rest of the content and its end, and waits for the answer.
    fn stream(&mut self, link: &mut Link) -> Result<!, LinkEnd> {
        let digest = loop {
            self.poll_replies(link)?;
            if self.source.is_checking_end() {
                self.read_content(link)?;
            } else if let Some(len) = self.window.next_len() {
                self.send_chunk(link, len)?;
            } else if let Some(digest) = &self.digest {
                break digest.encode();
            } else if self.window.has_capacity() {
                self.read_content(link)?;
            } else {
                self.wait_for_reply(link)?;
            }
        };

        self.write(link, Kind::SnapshotEnd, &digest, &[])?;
        loop {
            self.poll_replies(link)?;
            self.wait_for_reply(link)?;
        }
    }

    /// Sends as many of the next `len` bytes as the bandwidth allows, or waits a moment.
    fn send_chunk(&mut self, link: &mut Link, len: usize) -> Result<(), LinkEnd> {
        let TransportState { bandwidth, options, .. } = self.shared;
        let now = Instant::now();
        let earlier = self.reservation.take().filter(|earlier| bandwidth.is_valid(earlier));
        let reservation = earlier.unwrap_or_else(|| bandwidth.reserve(len, now));

        let mut allowed = reservation.bytes;
        if now < reservation.due {
            self.reservation = Some(reservation);
            // C6: the keepalive is one byte of content, because pings alone would end in `snapshot_timeout`.
            let interval = options.keepalive().min(options.snapshot_timeout / 3);
            if self.last_write.elapsed() < interval {
                self.shared.threads.sleep((reservation.due - now).min(interval).min(POLL_INTERVAL));
                return Ok(());
            }
            allowed = 1;
        }

        let chunk = self.window.take(allowed);
        self.write(link, Kind::SnapshotChunk, b"", &[&chunk])
    }

    /// Waits a moment for the next piece of the content.
    fn read_content(&mut self, link: &mut Link) -> Result<(), LinkEnd> {
        match self.take_piece() {
            Ok(true) => Ok(()),
            Ok(false) => self.ping_if_due(link),
            Err(error) => {
                // Without the refusal, the receiver would wait for another connection.
                refuse(&link.stream, &mut link.key, &Refusal::rejected(error.to_string()));
                Err(LinkEnd::Failed(error))
            }
        }
    }

    /// Returns whether the source had a piece within a moment.
    fn take_piece(&mut self) -> Result<bool, SnapshotSendError> {
        match self.source.next(POLL_INTERVAL.min(self.shared.options.keepalive()))? {
            Some(Piece::Chunk(chunk)) => self.window.push(chunk),
            Some(Piece::End(digest)) => self.digest = Some(digest),
            None => return Ok(false),
        }
        self.last_progress = Instant::now();
        Ok(true)
    }

    /// Waits for an acknowledgement or the answer, until the next ping is due.
    fn wait_for_reply(&mut self, link: &mut Link) -> Result<(), LinkEnd> {
        let options = &self.shared.options;
        let left = options.snapshot_timeout.saturating_sub(self.last_progress.elapsed());
        if left.is_zero() {
            return Err(match self.digest {
                Some(_) => LinkEnd::Failed(SnapshotSendError::NoAnswer),
                None => LinkEnd::give_up(FrameError::Timeout),
            });
        }

        self.ping_if_due(link)?;
        let until_ping = options.keepalive().saturating_sub(self.last_write.elapsed());
        match link.replies.wait(&link.stream, Instant::now() + left.min(until_ping)) {
            Ok((kind, head)) => self.handle_reply(kind, &head),
            Err(FrameError::Timeout) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn ping_if_due(&mut self, link: &mut Link) -> Result<(), LinkEnd> {
        if self.last_write.elapsed() < self.shared.options.keepalive() {
            return Ok(());
        }
        self.write(link, Kind::Ping, b"", &[])
    }

    /// Handles the replies that have arrived. The receiver may answer before the end of the content.
    fn poll_replies(&mut self, link: &mut Link) -> Result<(), LinkEnd> {
        for _ in 0..MAX_REPLIES {
            let Some((kind, head)) = link.replies.poll(&link.stream)? else { break };
            self.handle_reply(kind, &head)?;
        }
        if self.last_reply.elapsed() > self.shared.options.idle_timeout {
            return Err(FrameError::Timeout.into());
        }
        Ok(())
    }

    fn handle_reply(&mut self, kind: Kind, head: &Bytes) -> Result<(), LinkEnd> {
        self.last_reply = Instant::now();
        match kind {
            Kind::Alive => Ok(()),
            Kind::SnapshotReceived => self.acknowledge(decode_u64(head).map_err(LinkEnd::give_up)?),
            Kind::SnapshotAccepted => Err(LinkEnd::Accepted),
            Kind::Refusal => {
                Err(LinkEnd::Failed(SnapshotSendError::Refused(Refusal::decode(head))))
            }
            _ => Err(LinkEnd::give_up(FrameError::Malformed("neither accepted nor refused"))),
        }
    }

    fn acknowledge(&mut self, offset: u64) -> Result<(), LinkEnd> {
        if self.window.acknowledge(offset).map_err(LinkEnd::give_up)? {
            self.last_progress = Instant::now();
        }
        Ok(())
    }

    /// Writes a frame. A slow disk may keep the receiver from reading for longer than a lane would wait. That is
    /// allowed while keepalives arrive.
    fn write(
        &mut self,
        link: &mut Link,
        kind: Kind,
        head: &[u8],
        payloads: &[&[u8]],
    ) -> Result<(), LinkEnd> {
        let mut header = Vec::new();
        seal(&mut link.key, kind, head, payloads, &mut header); // heads and chunks are far below its limit
        let mut slices = vec![IoSlice::new(&header), IoSlice::new(head)];
        slices.extend(payloads.iter().map(|payload| IoSlice::new(payload)));

        let stream = Arc::clone(&link.stream);
        let mut end = None;
        let written = write_with_stall_check(&stream, &mut slices, |stalled| {
            end = self.poll_replies(link).err();
            if end.is_none() && stalled >= self.shared.options.snapshot_timeout {
                end = Some(LinkEnd::give_up(FrameError::Timeout));
            }
            if end.is_some() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
        });
        self.last_write = Instant::now();

        // The write may have failed because the receiver answered and closed the connection.
        written.map_err(|error| match end.or_else(|| self.poll_replies(link).err()) {
            None | Some(LinkEnd::Broken(_)) => LinkEnd::Broken(error),
            Some(end) => end,
        })
    }
}
