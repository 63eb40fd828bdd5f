//! The trait for sending.

use std::io::Read;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::{
    Envelope, Lane, PeerError, QueryError, QueueUsage, SnapshotEnvelope, SnapshotSendError, Stats,
};

/// Called once with the outcome of sending a snapshot. `Ok` means that the receiver has stored and accepted it
/// completely.
pub type SnapshotDone = Box<dyn FnOnce(Result<(), SnapshotSendError>) + Send>;

/// Sends envelopes to peers.
///
/// Every method may be called from any thread, also from the methods of a [`Handler`](crate::Handler). Only three wait
/// for the network: `query` and `round_trip`, for the given time, and `stop`, for at most two seconds. These methods
/// never call the handler themselves, but they may call the `done` of a snapshot.
///
/// # The order of calls
/// The owner creates the transport with its [`Identity`], starts it with its [`Handler`], adds the peers, sends, and
/// stops it. Creating and starting are not part of this trait.
///
/// # Writing a transport
/// A transport may lose and delay envelopes, but has the duties below. With the feature `testing`,
/// `testing::transport` checks them. The example `own_transport` fulfils them over channels.
///
/// ## The handshake
/// The owner's safety depends on it. A Raft node learns from the hello that a peer has lost its disk, and with it its
/// votes and acknowledgements, or that a peer cannot read the log. If such a peer is heard, acknowledged writes can be
/// lost. Before the first envelope or snapshot from member A reaches the handler of member B:
///
/// 1. A's transport calls [`hello`]`(B)`, and sends the result with A's identity.
/// 2. B's transport calls [`Identity::check_dialler`], and then [`admit`] with [`PeerInfo::from_identity`].
/// 3. If either refuses, A's transport passes the refusal to [`refused`], delivers nothing, and tries again later.
/// 4. Otherwise B's transport calls [`hello`]`(A)`, and answers with the result and B's identity.
/// 5. A's transport calls [`Identity::check_acceptor`], and then [`admit`]. If either refuses, it sends nothing.
///
/// The handshake begins when A adds B as a peer, without waiting for an envelope. B need not have added A: only `admit`
/// decides. A hello changes over time, so `hello` is called for each handshake, and never cached.
///
/// A handshake holds for one run of each side. It is repeated after either side has restarted, after a break that may
/// hide a restart, and after either side has removed the other. A transport without connections has to detect restarts
/// by other means, such as a random number for each run in every packet.
///
/// ## Envelopes
/// * An envelope arrives unchanged, with its lane and its true sender, or not at all.
/// * For one peer and lane, envelopes arrive in order, at most once, and in one call of the handler at a time.
/// * [`send`](Self::send) never waits for the receiver. Queues are bounded; [`Shed`](crate::Shed) says what to drop.
/// * A peer whose envelopes are dropped, or that has stopped, is reported to [`unreachable`].
///
/// ## Snapshots
/// * The receiver's reader returns `Ok(0)` only after the whole content. If the content fails, has another length than
///   declared, or is cut off, the reader returns an error.
/// * `done` is called exactly once, and with `Ok` only after [`receive_snapshot`] has returned `Ok`. Raft does not
///   replicate to the peer until then.
/// * Envelopes pass a snapshot, however long its handler takes.
///
/// ## Threads
/// The handler is called on threads of the transport, which hold no lock that a method of this trait needs.
///
/// ## Optional parts
/// Methods with a default may be left out, and [`stats`](Self::stats) may return `Stats::default()`. Without
/// [`query`](Self::query), the owner cannot ask other members whether it is still a member.
///
/// [`Identity`]: crate::Identity
/// [`Identity::check_dialler`]: crate::Identity::check_dialler
/// [`Identity::check_acceptor`]: crate::Identity::check_acceptor
/// [`PeerInfo::from_identity`]: crate::PeerInfo::from_identity
/// [`Handler`]: crate::Handler
/// [`hello`]: crate::Handler::hello
/// [`admit`]: crate::Handler::admit
/// [`refused`]: crate::Handler::refused
/// [`unreachable`]: crate::Handler::unreachable
/// [`receive_snapshot`]: crate::Handler::receive_snapshot
pub trait Transport: Send + Sync + 'static {
    /// Queues envelopes, and keeps their order per peer and lane. Never blocks.
    ///
    /// Envelopes that cannot be queued (unknown peer, full queue, larger than a frame, stopped) are dropped and
    /// counted. A known peer is then reported to [`Handler::unreachable`](crate::Handler::unreachable) on another
    /// thread. Envelopes to this member itself or to id 0 are dropped.
    fn send(&self, envelopes: Vec<Envelope>);

    /// Sends a snapshot with `envelope.len` bytes of `content`, which a thread of the transport reads once, from
    /// front to back. The content may be a slow stream, also of [unknown length](SnapshotEnvelope::UNKNOWN_LEN).
    /// The transports of this crate hold back the last bytes until the content ends, for at most half a second, so that
    /// content which is longer than declared is not stored. Wrap a source that stays open in [`Read::take`].
    ///
    /// `done` is called exactly once in every case, also when the peer is removed, the transport stops or
    /// the reader panics. If sending cannot start, it may be called on the calling thread before this returns. It must
    /// not block. If a `read` of `content` hangs, `done` may be called before `content` is dropped.
    #[doc(alias = "msgSnapC")]
    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    );

    /// Limits the bytes of content that all snapshots from this member take together; `None` lifts the limit. It also
    /// applies to snapshots that are being sent. Envelopes are never slowed, and no timeout expires because of it.
    ///
    /// Returns `false` if the transport cannot limit snapshots, which is the default.
    fn set_snapshot_bandwidth(&self, bytes_per_second: Option<NonZeroU64>) -> bool {
        let _ = bytes_per_second;
        false
    }

    /// Adds a peer and starts to connect to it. For a known peer, updates its URLs. A connection to a URL that an
    /// earlier call has given stays in use until it fails, or until a new URL completes a handshake, so the peer may
    /// move later. [`update_peer`](Self::update_peer) closes it at once.
    ///
    /// # Errors
    /// The id or a URL is invalid, or the transport has stopped. Nothing was changed.
    fn add_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError>;

    /// Adds a peer at the URLs that it names itself, so that it can be answered before the owner knows it. Changes
    /// nothing about a peer that was [added](Self::add_peer). The default adds it like any other.
    ///
    /// # Errors
    /// As for [`add_peer`](Self::add_peer).
    fn add_unlisted_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        self.add_peer(id, urls)
    }

    /// Checks whether a member could be dialled at these URLs, as far as their text tells. Call it before a member is
    /// added or gets new URLs: if the change costs the cluster its majority, it cannot be undone. The default accepts
    /// all URLs.
    ///
    /// # Errors
    /// As from [`add_peer`](Self::add_peer).
    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        let _ = (id, urls);
        Ok(())
    }

    /// Sends a query to member `id` at these URLs, even if it is no peer. Its [`Handler::query`](crate::Handler::query)
    /// answers. Blocks for at most about `timeout`. The default supports no queries.
    ///
    /// # Errors
    /// [`QueryError::Unsupported`] by default; otherwise as for [`query`](crate::query).
    fn query(
        &self,
        id: u64,
        urls: &[String],
        kind: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, QueryError> {
        let _ = (id, urls, kind, payload, timeout);
        Err(QueryError::Unsupported)
    }

    /// Measures the time from a small request to a known peer until its answer, without the time to connect. Blocks for
    /// at most about `timeout`. `None` if the peer does not answer, or if the transport cannot measure, which is the
    /// default.
    fn round_trip(&self, id: u64, timeout: Duration) -> Option<Duration> {
        let _ = (id, timeout);
        None
    }

    /// Replaces the URLs of a known peer. They are used for the next connection. If the URL in use is removed, its
    /// connection is closed at once.
    ///
    /// # Errors
    /// As for [`add_peer`](Self::add_peer), and [`PeerError::Unknown`] for an unknown peer.
    fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError>;

    /// Removes a peer; unknown ids are ignored. Envelopes queued for it are still sent for up to a second, so that it
    /// can learn of its removal. Nothing more is received from it without a new handshake, and its snapshots end with
    /// [`SnapshotSendError::PeerRemoved`].
    fn remove_peer(&self, id: u64);

    /// Whether [anonymous](crate::PeerInfo::is_anonymous) peers can dial this transport. The default is `false`.
    fn accepts_anonymous(&self) -> bool {
        false
    }

    /// The largest size of an envelope in bytes: its content, 4 bytes for each payload, and a few hundred more. Larger
    /// ones are dropped, so the owner has to create smaller ones. The default is no limit.
    fn max_frame(&self) -> usize {
        usize::MAX
    }

    /// How full the queue of a lane to a peer is, so that the owner can hold back envelopes that would be dropped.
    /// `None` if the peer is unknown, or if the transport cannot tell, which is the default.
    /// A wrapper should pass the call on.
    fn queue_usage(&self, id: u64, lane: Lane) -> Option<QueueUsage> {
        let _ = (id, lane);
        None
    }

    /// Since when the peer has been connected without interruption; `None` while it is not.
    fn active_since(&self, id: u64) -> Option<Instant>;

    /// Drops everything sent and received until [`resume`](Self::resume), as an unplugged cable would. For tests and
    /// drills. Connections stay open, and no peer is reported unreachable.
    #[doc(alias = "pauseSending")]
    fn pause(&self);

    /// Ends [`pause`](Self::pause).
    #[doc(alias = "resumeSending")]
    fn resume(&self);

    /// Stops: closes connections, reports the outcome of snapshots, and joins threads. May be called repeatedly, and
    /// takes at most two seconds. Afterwards no handler method is called, except by a call that was still running
    /// after the two seconds.
    fn stop(&self);

    /// The counters of what was sent, received, dropped and refused.
    fn stats(&self) -> Stats;
}

impl<T: Transport + ?Sized> Transport for Arc<T> {
    fn send(&self, envelopes: Vec<Envelope>) {
        (**self).send(envelopes);
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        (**self).send_snapshot(envelope, content, done);
    }

    fn set_snapshot_bandwidth(&self, bytes_per_second: Option<NonZeroU64>) -> bool {
        (**self).set_snapshot_bandwidth(bytes_per_second)
    }

    fn add_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        (**self).add_peer(id, urls)
    }

    fn add_unlisted_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        (**self).add_unlisted_peer(id, urls)
    }

    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        (**self).check_urls(id, urls)
    }

    fn query(
        &self,
        id: u64,
        urls: &[String],
        kind: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, QueryError> {
        (**self).query(id, urls, kind, payload, timeout)
    }

    fn round_trip(&self, id: u64, timeout: Duration) -> Option<Duration> {
        (**self).round_trip(id, timeout)
    }

    fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        (**self).update_peer(id, urls)
    }

    fn remove_peer(&self, id: u64) {
        (**self).remove_peer(id);
    }

    fn accepts_anonymous(&self) -> bool {
        (**self).accepts_anonymous()
    }

    fn max_frame(&self) -> usize {
        (**self).max_frame()
    }

    fn queue_usage(&self, id: u64, lane: Lane) -> Option<QueueUsage> {
        (**self).queue_usage(id, lane)
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        (**self).active_since(id)
    }

    fn pause(&self) {
        (**self).pause();
    }

    fn resume(&self) {
        (**self).resume();
    }

    fn stop(&self) {
        (**self).stop();
    }

    fn stats(&self) -> Stats {
        (**self).stats()
    }
}
