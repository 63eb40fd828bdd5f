//! A peer to send to: its URLs, and the queue of each lane.

use std::fmt;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::mailbox::Mailbox;
use super::net::Sockets;
use super::options::TcpOptions;
use super::reverse::{ReverseDialLimiter, ReverseSnapshotSlot};
use super::url::{PeerUrl, Urls};
use crate::Lane;
use crate::codec::Purpose;

/// A peer, shared by the callers of the transport and the peer's threads.
pub(super) struct Peer {
    pub(super) id: u64,
    pub(super) urls: Mutex<Urls>,
    /// When the message lane was connected; `None` while it is not.
    pub(super) active: Mutex<Option<Instant>>,
    /// The connection of the snapshot that is being sent, from the start of its handshake on.
    pub(super) snapshot_sockets: Arc<Sockets>,
    /// A snapshot waits here for the reverse connection that was requested from the peer.
    pub(super) reverse_snapshot: ReverseSnapshotSlot,
    /// The reverse connections that this side opens for the peer.
    pub(super) reverse_dials: ReverseDialLimiter,
    /// Since when another member of the cluster answers at the peer's URLs.
    pub(super) displaced_since: Mutex<Option<Instant>>,
    /// Since when the peer refuses this member for lack of the cluster's secret.
    pub(super) locked_out_since: Mutex<Option<Instant>>,
    /// Whether a thread tries the peer's new URLs. Locked before `urls`.
    pub(super) is_probed: Mutex<bool>,
    removed: AtomicBool,
    /// Whether the URLs come from the owner (`add_peer`), and not from the peer's own greeting.
    listed: AtomicBool,
    lanes: [Mailbox; 2],
}

impl Peer {
    pub(super) fn new(id: u64, urls: Vec<PeerUrl>, options: &TcpOptions) -> Self {
        let queue_bytes = options.queue_bytes.max(2 * options.max_frame);
        Self {
            id,
            urls: Mutex::new(Urls::new(urls)),
            active: Mutex::default(),
            snapshot_sockets: Arc::default(),
            reverse_snapshot: ReverseSnapshotSlot::default(),
            reverse_dials: ReverseDialLimiter::default(),
            displaced_since: Mutex::default(),
            locked_out_since: Mutex::default(),
            is_probed: Mutex::new(false),
            removed: AtomicBool::new(false),
            listed: AtomicBool::new(false),
            lanes: Lane::ALL.map(|_| Mailbox::new(options.queue_envelopes, queue_bytes)),
        }
    }

    pub(super) const fn lane(&self, lane: Lane) -> &Mailbox {
        &self.lanes[lane as usize]
    }

    /// Replaces the URLs for the next connections.
    pub(super) fn update(&self, urls: Vec<PeerUrl>) {
        *self.urls.lock() = Urls::new(urls);
        for lane in &self.lanes {
            lane.urls_changed();
        }
    }

    /// A lane that is connected at a URL which the peer no longer has.
    pub(super) fn outdated_lane(&self) -> Option<Lane> {
        let urls = self.urls.lock();
        Lane::ALL.into_iter().find(|lane| self.lane(*lane).outdated_connection(&urls).is_some())
    }

    /// Closes the connections of such lanes, which then dial again.
    pub(super) fn close_outdated(&self) {
        let urls = self.urls.lock();
        for stream in self.lanes.iter().filter_map(|lane| lane.outdated_connection(&urls)) {
            let _ = stream.shutdown(Shutdown::Both); // an error means that it has ended already
        }
    }

    /// Lets the lanes send queued envelopes for at most `grace`, and then end.
    pub(super) fn finish(&self, grace: Duration) {
        let end = Instant::now() + grace;
        for lane in &self.lanes {
            lane.finish(end);
        }
    }

    /// Ends the lanes at once, even if envelopes are queued.
    pub(super) fn cut(&self) {
        self.finish(Duration::ZERO);
        for lane in &self.lanes {
            lane.cut();
        }
    }

    /// Called when the peer is removed. Also ends its snapshot.
    pub(super) fn remove(&self, grace: Duration) {
        self.removed.store(true, Ordering::Release);
        self.snapshot_sockets.close();
        self.finish(grace);
    }

    /// Records that the owner has added the peer. Returns whether this is new.
    pub(super) fn mark_listed(&self) -> bool {
        !self.listed.swap(true, Ordering::AcqRel)
    }

    pub(super) fn is_listed(&self) -> bool {
        self.listed.load(Ordering::Acquire)
    }

    pub(super) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// The peer has dialled this member, so it is running.
    pub(super) fn dialled_in(&self) {
        for lane in &self.lanes {
            lane.peer_dialled_in();
        }
    }

    /// The reverse connections to request from the peer, because it cannot be dialled.
    pub(super) fn wanted(&self) -> Vec<Purpose> {
        Purpose::REVERSE.into_iter().filter(|purpose| self.wants(*purpose)).collect()
    }

    fn wants(&self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::ReverseLane(lane) => self.lane(lane).wants_reverse(),
            Purpose::ReverseSnapshot => self.reverse_snapshot.is_wanted(),
            _ => false,
        }
    }

    /// Records that another member has answered in this peer's place. Returns for how long that has been so.
    pub(super) fn note_displaced(&self) -> Duration {
        self.displaced_since.lock().get_or_insert_with(Instant::now).elapsed()
    }

    /// Records that the peer has demanded the cluster's secret in vain. Returns for how long that has been so.
    pub(super) fn note_locked_out(&self) -> Duration {
        self.locked_out_since.lock().get_or_insert_with(Instant::now).elapsed()
    }
}

/// The peer's name in log lines.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:x} at {}", self.id, self.urls.lock())
    }
}
