//! The thread of one lane to one peer: connects, sends the queued envelopes, and connects again.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::backoff::Backoff;
use super::dial::{DialError, Link};
use super::mailbox::{Mailbox, Next};
use super::net::close_gracefully;
use super::output::Output;
use super::peer::Peer;
use super::reverse::{self, ReverseLane};
use super::shared::TransportState;
use crate::codec::{FrameError, FrameLimits, Kind, Purpose, body_len};
use crate::log;
use crate::{Envelope, Lane, Refusal};

/// How often an idle lane, or one whose write is blocked, checks whether the other side has closed the connection. A
/// restart of the peer is noticed this soon.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The shortest pause between two polls for replies. Replies are rare, and a poll costs system calls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How many answers are read before the next envelopes are sent, so that a flood of answers cannot block a lane.
const MAX_REPLIES: usize = 64;

/// While a reverse connection is in use, the longest pause between attempts to dial is multiplied by this, because each
/// attempt that reaches the receiver makes it leave the reverse connection.
const REVERSE_BACKOFF_FACTOR: u32 = 10;

/// How a connection ended.
#[derive(Debug, thiserror::Error)]
enum LinkEnd {
    /// Everything is sent, and the lane has ended.
    #[error("this member is stopping, or the peer was removed")]
    Finished,
    #[error("{0}")]
    Lost(FrameError),
    #[error("refused: {0}")]
    Refused(Refusal),
}

impl From<io::Error> for LinkEnd {
    fn from(error: io::Error) -> Self {
        Self::Lost(error.into())
    }
}

/// Watches the keepalives that come back on a lane's connection.
struct Liveness<'a> {
    shared: &'a Arc<TransportState>,
    peer: &'a Arc<Peer>,
    link: &'a mut Link,
    last_reply: Instant,
}

impl Liveness<'_> {
    /// Reads the replies, and fails if there has been none for the idle timeout.
    fn check(&mut self) -> Result<(), LinkEnd> {
        if let Some(requests) = poll_replies(self.link)? {
            self.last_reply = Instant::now();
            self.shared.note_contact(self.peer.id);
            reverse::open(self.shared, self.peer, &requests);
        }
        if self.last_reply.elapsed() > self.shared.options.idle_timeout {
            return Err(LinkEnd::Lost(FrameError::Timeout));
        }
        Ok(())
    }

    /// Decides whether a write goes on that has made no progress for `stalled`. The write timeout alone would notice a
    /// dead peer late, because the socket's buffer takes bytes for some time, which counts as progress (O54).
    fn check_blocked_write(&mut self, stalled: Duration) -> Result<(), LinkEnd> {
        if stalled >= self.shared.options.write_timeout {
            return Err(LinkEnd::Lost(FrameError::Timeout));
        }
        self.check()
    }
}

/// Runs until the peer is removed or the transport stops.
pub(super) fn run(shared: &Arc<TransportState>, peer: &Arc<Peer>, lane: Lane) {
    let mailbox = peer.lane(lane);
    let (first, longest) = shared.options.backoff;
    let mut backoff = Backoff::new(first, longest);

    while !mailbox.is_finished() {
        let started = Instant::now();
        match shared.connect(peer, Purpose::Lane(lane)) {
            Ok((url, link)) => {
                mailbox.dialled(url.clone(), &link.stream);
                // Meanwhile the peer may have got other URLs, or its lanes may have been told to end.
                let has_url = peer.urls.lock().contains(&url);
                if !has_url || mailbox.is_finished() {
                    mailbox.disconnected();
                    if lane == Lane::Message {
                        *peer.active.lock() = None; // the reverse connection, which this one has ended, had set it
                    }
                    continue;
                }

                let end = use_link(shared, peer, lane, link);
                mailbox.disconnected();
                match end {
                    LinkEnd::Finished => break,
                    LinkEnd::Lost(error) => shared.record_fault(peer.id, &error),
                    LinkEnd::Refused(refusal) => shared.refused_by(peer.id, &refusal),
                }
                handle_break(shared, peer, lane);

                // Reset the pause only after a connection that lasted. If each one breaks at once, the pauses must
                // grow.
                if started.elapsed() > longest {
                    backoff.reset();
                }
            }
            Err(DialError::Stopping) => break,
            Err(error) => {
                // Queued messages would arrive late, and Raft repeats those that still matter.
                if let Some(dropped) = mailbox.dial_failed(&error) {
                    shared.counters.peer(peer.id, |stats| stats.dropped += dropped);
                    shared.reporter.unreachable(peer.id);
                }
            }
        }

        let pause =
            if mailbox.has_reverse() { longest * REVERSE_BACKOFF_FACTOR } else { backoff.pause() };
        if !mailbox.pause(pause) {
            break;
        }
    }

    let dropped = mailbox.clear();
    shared.counters.peer(peer.id, |stats| stats.dropped += dropped);
}

/// Sends on a reverse connection until it ends, or until the peer can be dialled again.
pub(super) fn run_reverse(shared: &Arc<TransportState>, reverse: &ReverseLane, link: Link) {
    let ReverseLane { peer, lane } = reverse;
    // Registered with the lanes, so that queued envelopes can be sent when the transport stops.
    let Some(_guard) = shared.lanes.enter("oarlock-rev") else { return };
    let end = use_link(shared, peer, *lane, link);
    if peer.lane(*lane).is_replaced() {
        return;
    }
    match end {
        LinkEnd::Finished => return,
        LinkEnd::Lost(error) => shared.record_fault(peer.id, &error),
        // The handler gets only refusals of connections that this side dialled.
        LinkEnd::Refused(refusal) => shared.counters.refused_us(peer.id, &refusal),
    }
    handle_break(shared, peer, *lane);
}

/// Handles a broken connection, whose last envelopes may be lost. First clears the queue of envelopes that the owner
/// will send again, and then reports the peer as unreachable.
fn handle_break(shared: &TransportState, peer: &Peer, lane: Lane) {
    if lane == Lane::Append {
        let dropped = peer.lane(lane).drop_appends();
        shared.counters.peer(peer.id, |stats| stats.dropped += dropped);
    }
    shared.reporter.unreachable(peer.id);
}

fn use_link(shared: &Arc<TransportState>, peer: &Arc<Peer>, lane: Lane, mut link: Link) -> LinkEnd {
    shared.counters.peer(peer.id, |stats| stats.connects += 1);
    log::debug!("the {} lane to {peer} is connected", lane.label());
    if lane == Lane::Message {
        peer.active.lock().get_or_insert_with(Instant::now);
        shared.note_connected(peer.id);
        let how = if peer.lane(lane).has_reverse() {
            " over a connection that it has opened"
        } else {
            ""
        };
        // The last words are etcd's, for which scripts wait.
        log::info!(
            "connected to {peer}{how}: established TCP streaming connection with remote peer"
        );
    }

    let mut end = send_queue(shared, peer, lane, &mut link);
    // If a write failed, the other side has often refused this member, and the refusal can still be read.
    if matches!(end, LinkEnd::Lost(_))
        && let Err(refused @ LinkEnd::Refused(_)) = poll_replies(&mut link)
    {
        end = refused;
    }

    if lane == Lane::Message && !peer.lane(lane).is_replaced() {
        *peer.active.lock() = None;
        shared.note_error(peer.id, &end);
        log::info!("no longer connected to {peer}: {end}");
    }
    if matches!(end, LinkEnd::Finished) {
        close_gracefully(&link.stream); // lets a removed peer read everything, including its own removal
    }
    end
}

/// Reads the answers that have arrived, up to a limit. Returns the head of the last keepalive.
fn poll_replies(link: &mut Link) -> Result<Option<Bytes>, LinkEnd> {
    let mut alive = None;
    for _ in 0..MAX_REPLIES {
        match link.replies.poll(&link.stream).map_err(LinkEnd::Lost)? {
            Some((Kind::Alive, head)) => alive = Some(head),
            Some((Kind::Refusal, head)) => return Err(LinkEnd::Refused(Refusal::decode(&head))),
            Some(_) => {
                let what = "neither a sign of life nor a refusal came back";
                return Err(LinkEnd::Lost(FrameError::Malformed(what)));
            }
            None => return Ok(alive),
        }
    }
    Ok(alive)
}

/// Sends until the connection or the lane ends.
fn send_queue(
    shared: &Arc<TransportState>,
    peer: &Arc<Peer>,
    lane: Lane,
    link: &mut Link,
) -> LinkEnd {
    let mailbox: &Mailbox = peer.lane(lane);
    let keepalive = shared.options.keepalive();
    let longest_block = IDLE_POLL_INTERVAL.min(shared.options.write_timeout);
    if let Err(error) = link.stream.set_write_timeout(longest_block) {
        return error.into();
    }

    let _open = mailbox.open(Output::new(link));
    let mut liveness = Liveness { shared, peer, link, last_reply: Instant::now() };
    let mut last_write = Instant::now();
    let mut last_poll = None;
    loop {
        if last_poll.is_none_or(|last_poll: Instant| last_poll.elapsed() >= MIN_POLL_INTERVAL) {
            last_poll = Some(Instant::now());
            if let Err(end) = liveness.check() {
                return end;
            }
        }

        let until = (Instant::now() + IDLE_POLL_INTERVAL).min(last_write + keepalive);
        match mailbox.next(until) {
            Next::Finished => return LinkEnd::Finished,
            Next::Idle if last_write.elapsed() < keepalive => continue,
            Next::Send | Next::Idle => {}
        }
        if let Err(end) = send(shared, peer, mailbox, &mut liveness) {
            return end;
        }
        last_write = Instant::now();
    }
}

/// Writes the next batch, or a keepalive if there is none.
fn send(
    shared: &TransportState,
    peer: &Peer,
    mailbox: &Mailbox,
    liveness: &mut Liveness<'_>,
) -> Result<(), LinkEnd> {
    let mut on_stall = |stalled| liveness.check_blocked_write(stalled);
    // Locked before the batch is taken from the queue: otherwise a caller could overtake it.
    let mut output = mailbox.output();
    let Some(output) = output.as_mut() else { return Ok(()) };
    let is_unsent = output.has_unsent();
    output.finish(&mut on_stall)?;

    let mut batch = mailbox.take_batch();
    if batch.is_empty() {
        return if is_unsent { Ok(()) } else { output.ping(on_stall) };
    }

    let limits = output.limits();
    batch.retain(|envelope| {
        let fits = fits(envelope, limits);
        if !fits {
            shared.drop_too_large(peer.id, envelope, limits);
        }
        fits
    });

    if let Err(error) = output.send(&batch, on_stall) {
        shared.counters.peer(peer.id, |stats| stats.dropped += batch.len() as u64);
        return Err(error);
    }
    count_sent(shared, peer.id, &batch);
    Ok(())
}

fn count_sent(shared: &TransportState, peer: u64, sent: &[Envelope]) {
    let bytes = sent.iter().map(|envelope| envelope.content_len() as u64).sum::<u64>();
    shared.counters.peer(peer, |stats| {
        stats.sent_frames += sent.len() as u64;
        stats.sent_bytes += bytes;
    });
}

/// Writes envelopes on the calling thread, if that does not block. Returns whether it has done so.
pub(super) fn send_now(
    shared: &TransportState,
    peer: &Peer,
    lane: Lane,
    envelopes: &[Envelope],
) -> bool {
    let is_sent = peer.lane(lane).send_now(envelopes);
    if is_sent {
        count_sent(shared, peer.id, envelopes);
    }
    is_sent
}

/// Whether an envelope is within the limits.
pub(super) fn fits(envelope: &Envelope, limits: FrameLimits) -> bool {
    envelope.payloads.len() <= limits.payloads
        && body_len(&envelope.head, &envelope.payloads)
            .is_some_and(|len| len as usize <= limits.body)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::codec::{ChecksumKey, seal};
    use crate::tcp::net::ReturnPath;
    use crate::tcp::wire::Wire;

    /// Answers are read in limited portions, so that a flood of them cannot block sending.
    #[test]
    fn no_more_than_so_many_answers_are_read_at_once() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let (key, back) = ChecksumKey::pair(1, 2);
        let mut flood = Vec::new();
        let mut theirs = back.clone();
        for _ in 0..3 * MAX_REPLIES {
            assert!(seal::<&[u8]>(&mut theirs, Kind::Alive, b"", &[], &mut flood));
        }
        let mut link = Link {
            stream: Arc::new(Wire::new(stream)),
            key,
            replies: ReturnPath::new(flood, back),
            limits: FrameLimits::HANDSHAKE,
            _registered: None,
            _permit: None,
        };

        for round in 0..3 {
            assert!(matches!(poll_replies(&mut link), Ok(Some(_))), "they end in turn {round}");
        }
        assert!(matches!(poll_replies(&mut link), Ok(None)), "all are read");
    }
}
