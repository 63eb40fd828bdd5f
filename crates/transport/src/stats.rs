//! The counters of a transport.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;

/// A copy of a transport's counters. Counts of events never decrease. The counters of a removed peer are deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Stats {
    /// The counters of each peer, by member id: of all added peers, and of about the first thousand others that were
    /// admitted.
    pub peers: BTreeMap<u64, PeerStats>,
    /// Handshakes, snapshots and queries that this member refused, by [`Refusal::label`](crate::Refusal::label).
    pub refused: BTreeMap<&'static str, u64>,
    /// Connections that were ended because of a fault of the other side: `http`, `tls` or `garbage` instead of this
    /// protocol, or `plain_text` instead of TLS; a reason from `HandshakeFault::label`; frames that are `oversize`,
    /// `malformed` or `truncated`, or have a wrong `checksum`; and `timeout` for too slow ones.
    pub faults: BTreeMap<&'static str, u64>,
    /// Envelopes dropped because their receiver is not a known peer.
    pub dropped_unknown: u64,
    /// Connections accepted so far.
    pub accepted: u64,
    /// Connections whose handshake has not ended.
    pub half_open: u64,
    /// Open connections from admitted peers: lanes and snapshots.
    pub admitted: u64,
    /// Queries answered.
    pub queries: u64,
}

/// The counters of one peer. Frames are envelopes. Bytes are those of head and payloads, without framing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PeerStats {
    /// Envelopes handed to the network.
    pub sent_frames: u64,
    /// Their size in bytes.
    pub sent_bytes: u64,
    /// Envelopes received and passed to the handler.
    pub received_frames: u64,
    /// Their size in bytes.
    pub received_bytes: u64,
    /// Envelopes dropped before they were sent (full queue, no connection, too large, paused), and those being written
    /// when a connection broke, some of which may have arrived.
    pub dropped: u64,
    /// The part of `dropped` that is larger than a frame may be on either side. Such messages can never reach the peer;
    /// raise the frame limit on both sides.
    pub too_large: u64,
    /// Envelopes dropped on arrival, because the transport is paused.
    pub dropped_received: u64,
    /// Messages that [`Handler::receive`](crate::Handler::receive) found faulty.
    pub faults: u64,
    /// How often a lane was connected.
    pub connects: u64,
    /// How often an attempt to connect failed.
    pub connect_failures: u64,
    /// How often the peer refused this member, by [`Refusal::label`](crate::Refusal::label).
    pub refused_us: BTreeMap<&'static str, u64>,
    /// Snapshots that the peer accepted.
    pub snapshots_sent: u64,
    /// Snapshots to the peer that failed.
    pub snapshots_failed: u64,
    /// How often a snapshot to the peer continued on a new connection.
    pub snapshots_resumed: u64,
    /// Snapshots from the peer that this member accepted.
    pub snapshots_received: u64,
    /// Snapshots from the peer that were refused, or not completed.
    pub snapshots_refused: u64,
    /// Snapshots that are being sent to the peer now.
    pub snapshots_sending: u64,
    /// Snapshots that are being received from the peer now.
    pub snapshots_receiving: u64,
    /// When the peer last answered a handshake or sent a keepalive. Only TCP records it.
    #[serde(skip)]
    pub last_contact: Option<Instant>,
    /// When and why a connection to the peer last failed or ended. Only TCP records it.
    #[serde(skip)]
    pub last_error: Option<(Instant, String)>,
}
