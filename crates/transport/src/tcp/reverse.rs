//! Reverse connections: the receiver dials, because the sender cannot dial the receiver.
//!
//! A member behind NAT, or one whose new URL the others do not know yet, can dial its peers, but they cannot dial it.
//! Such a peer requests connections in its keepalives, on the message lane that the member has dialled. The member
//! opens them, and the peer sends on them. The peer keeps dialling, and uses ordinary connections again as soon as that
//! works.
//!
//! The peer has to ask, because the member cannot tell why a connection is missing, or when a snapshot needs one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::dial::{DialError, Link};
use super::inbound::{self, Connection, ConnectionSlot};
use super::peer::Peer;
use super::shared::{ConnectionPermit, TransportState};
use super::wire::Wire;
use crate::Lane;
use crate::codec::{Purpose, Requests};
use crate::log;

/// How often a snapshot that waits for its connection checks whether it is still needed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// On the receiver's side: when a reverse connection of each purpose was last opened to one peer.
#[derive(Debug, Default)]
pub(super) struct ReverseDialLimiter(Mutex<[Option<Instant>; Purpose::REVERSE.len()]>);

impl ReverseDialLimiter {
    /// Whether to open a connection now: at most one in each `pause`. An existing connection does not matter, because
    /// the peer requests one only if it has none.
    fn begin(&self, purpose: Purpose, pause: Duration) -> bool {
        let Some(at) = Purpose::REVERSE.iter().position(|known| *known == purpose) else {
            return false;
        };
        let last = &mut self.0.lock()[at];
        let due = last.is_none_or(|last| last.elapsed() >= pause);
        if due {
            *last = Some(Instant::now());
        }
        due
    }
}

/// Opens the reverse connections that `peer` requests in its keepalive, each on a new thread.
pub(super) fn open(shared: &Arc<TransportState>, peer: &Arc<Peer>, requests: &Bytes) {
    let (_, pause) = shared.options.backoff;
    for purpose in Requests::read(requests) {
        if peer.reverse_dials.begin(purpose, pause) {
            let name = format!("oarlock-rev-{:x}", peer.id);
            let state = Arc::clone(shared);
            let peer = Arc::clone(peer);
            // An error means that no thread can be started, or that the transport stops. The peer repeats its request.
            let _ = shared.threads.spawn(name, move || receive(&state, &peer, purpose));
        }
    }
}

/// Dials the peer, and receives what it sends.
fn receive(shared: &Arc<TransportState>, peer: &Arc<Peer>, purpose: Purpose) {
    let Some(handler) = shared.handler.get() else { return };
    let slot = shared.slot(peer.id, purpose.received());
    let before = slot.newest();
    let Ok((_, established)) = shared.establish(peer, purpose) else { return };

    // If the peer has dialled this member meanwhile, the reverse connection is not needed.
    let Some(number) = slot.take_after(&established.dialled.stream, before) else { return };
    let timeout = shared.options.handshake_timeout;
    let Some(guard) = ConnectionSlot::wait(&slot, number, timeout) else { return };
    let Some(permit) = ConnectionPermit::admitted(shared) else { return };
    // If the peer is removed after this check, the connection is closed.
    if peer.is_removed() {
        return;
    }

    log::info!(
        "opened a {} connection to {peer}, which cannot dial this member: if that is not meant to be so, correct this \
         member's peer URLs",
        purpose.label()
    );

    let (mut reader, _registered) = established.dialled.into_reader();
    reader.get_mut().alive().key = established.send;
    let connection = Connection {
        id: peer.id,
        purpose: purpose.received(),
        stream: Arc::clone(reader.get_ref().stream()),
        reader,
        receive: established.receive,
        opens_reverse: false,
        _permit: permit,
        guard,
    };
    inbound::serve(shared, handler, connection);
}

/// On the sender's side: a snapshot waits here for the connection that was requested from the peer.
#[derive(Default)]
pub(super) struct ReverseSnapshotSlot {
    state: Mutex<SlotState>,
    arrived: Condvar,
}

#[derive(Default)]
enum SlotState {
    #[default]
    Idle,
    Requested,
    Arrived(Box<Link>),
}

impl ReverseSnapshotSlot {
    pub(super) fn is_wanted(&self) -> bool {
        matches!(*self.state.lock(), SlotState::Requested)
    }

    /// Passes a connection to the waiting snapshot. Without one, the connection is closed.
    pub(super) fn arrive(&self, link: Link) {
        let mut state = self.state.lock();
        if matches!(*state, SlotState::Requested) {
            *state = SlotState::Arrived(Box::new(link));
            self.arrived.notify_one();
        }
    }

    /// Waits until `end`, but only while `wanted` returns true.
    fn wait(&self, end: Instant, wanted: impl Fn() -> bool) -> Option<Link> {
        let mut state = self.state.lock();
        *state = SlotState::Requested;
        while matches!(*state, SlotState::Requested) && Instant::now() < end && wanted() {
            let _ = self.arrived.wait_for(&mut state, POLL_INTERVAL);
        }
        match std::mem::take(&mut *state) {
            SlotState::Arrived(link) => Some(*link),
            SlotState::Idle | SlotState::Requested => None,
        }
    }
}

/// Gets a connection for a snapshot to a peer that could not be dialled because of `error`. The peer opens it, if it
/// has dialled this member.
pub(super) fn snapshot_link(
    shared: &TransportState,
    peer: &Peer,
    error: DialError,
) -> Result<Link, DialError> {
    let message_lane = shared.slot(peer.id, Purpose::Lane(Lane::Message));
    let end = Instant::now() + shared.options.handshake_timeout;
    if !error.is_missing() {
        return Err(error);
    }

    let is_wanted =
        || message_lane.opens_reverse() && !shared.threads.is_stopping() && !peer.is_removed();
    peer.reverse_snapshot.wait(end, is_wanted).ok_or(error)
}

/// A reverse connection that this side has requested and accepted.
pub(super) enum Accepted {
    Lane(ReverseLane),
    Snapshot(Arc<Peer>),
}

/// A lane that sends on a reverse connection. Dropping it ends that.
pub(super) struct ReverseLane {
    pub(super) peer: Arc<Peer>,
    pub(super) lane: Lane,
}

impl Drop for ReverseLane {
    fn drop(&mut self) {
        self.peer.lane(self.lane).end_reverse();
    }
}

impl Accepted {
    /// Accepts a connection with this purpose, if it is a reverse one and was requested.
    pub(super) fn take(
        shared: &TransportState,
        id: u64,
        purpose: Purpose,
        stream: &Arc<Wire>,
    ) -> Option<Self> {
        let peer = shared.peer(id)?;
        match purpose {
            Purpose::ReverseLane(lane) => {
                let has_begun = peer.lane(lane).begin_reverse(stream);
                has_begun.then(|| Self::Lane(ReverseLane { peer, lane }))
            }
            Purpose::ReverseSnapshot => {
                peer.reverse_snapshot.is_wanted().then_some(Self::Snapshot(peer))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_opened_at_most_once_in_a_pause() {
        let reverse_dials = ReverseDialLimiter::default();
        let [message, append, _] = Purpose::REVERSE;
        let long = Duration::from_hours(1);
        assert!(reverse_dials.begin(message, long));
        assert!(reverse_dials.begin(append, long));
        assert!(!reverse_dials.begin(message, long), "it was opened a moment ago");
        assert!(reverse_dials.begin(message, Duration::ZERO), "the pause is over");
        assert!(!reverse_dials.begin(Purpose::Snapshot, long), "the sender dials these");
    }
}
