//! The trait for received messages and for decisions of the owner.

use std::io::Read;

use bytes::Bytes;

use crate::{FrameFault, Lane, PeerInfo, Refusal};

/// The kind of the query for the members of a cluster; see [`Handler::members`].
pub const QUERY_MEMBERS: &str = "members";

/// Receives messages, and makes the decisions that only the owner of a transport can make.
///
/// The transport calls the methods on its own threads, several at once, and holds no lock meanwhile. So they may call
/// the transport, except `stop`, which would wait for its own caller. They must not block for long: while `receive`
/// runs, the peer's lane waits. For one peer and lane, calls of `receive` follow one another. A method that panics ends
/// the thread that called it, which is logged. The peer can then open an accepted connection again, but a lane whose
/// thread has ended never dials again.
pub trait Handler: Send + Sync + 'static {
    /// This member's hello for the peer, sent in each handshake. It is opaque to the transport. Over TCP, a hello of
    /// more than 4 KiB fails the handshake.
    fn hello(&self, peer: u64) -> Bytes;

    /// Decides at each handshake whether to admit a peer, whichever side dialled. Protocol version, cluster and ids
    /// have been checked before.
    ///
    /// # Errors
    /// The refusal is sent to the peer, which gets it in [`refused`](Self::refused), and the connection is closed.
    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal>;

    /// Whether an admitted peer is known to be a member, and so may send frames up to
    /// [`TcpOptions::max_member_frame`](crate::TcpOptions::max_member_frame). The default knows no member.
    fn is_member(&self, peer: u64) -> bool {
        let _ = peer;
        false
    }

    /// Receives a message from an admitted peer. `payloads` are slices of one buffer, which lives as long as any of
    /// them. Copy a small slice if you keep it for long.
    ///
    /// # Errors
    /// The message is counted as faulty, and logged at most once a minute. The third faulty message on a connection
    /// ends it.
    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault>;

    /// Receives messages that arrived together, each a head with its payloads, in order. Returns the errors of those
    /// that are faulty. The default calls [`receive`](Self::receive) for each. Implement it to take a lock, or to wake
    /// a thread, only once for all.
    fn receive_many(
        &self,
        from: u64,
        lane: Lane,
        messages: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        messages
            .into_iter()
            .filter_map(|(head, payloads)| self.receive(from, lane, head, payloads).err())
            .collect()
    }

    /// As [`receive_many`](Self::receive_many), which the default calls, but on a thread that holds no lock. So the
    /// handler may do its owner's work there. The readers of the TCP transport call this. A handler that wraps another
    /// forwards it only if it holds no lock either.
    fn receive_on_reader(
        &self,
        from: u64,
        lane: Lane,
        messages: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        self.receive_many(from, lane, messages)
    }

    /// Receives a snapshot. Return `Ok` only when it is stored completely and accepted, because the sender reports
    /// that as success, and Raft then replicates only the entries after the snapshot.
    ///
    /// `content` returns `len` bytes, or any number if `len` is [`UNKNOWN_LEN`](crate::SnapshotEnvelope::UNKNOWN_LEN),
    /// and verifies each chunk before. It returns `Ok(0)` only after the sender has confirmed the end, so read that far
    /// before you trust the whole. A read blocks while the transport replaces a broken connection; a read error means
    /// that the rest will not arrive. You may return `Ok` before the end if you need no more. This method may take
    /// long, because it has its own thread.
    ///
    /// With the transports of this crate, a read fills its buffer, or returns all that is left of `len`. With an
    /// unknown length, it returns the bytes that have arrived. `Ok` after a read error counts as a refusal, but the
    /// transport cannot take back what the handler has stored.
    ///
    /// # Errors
    /// The refusal is sent to the sender.
    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal>;

    /// Messages for this peer were dropped, or it cannot be reached. Repeated reports are merged, but may be frequent.
    fn unreachable(&self, peer: u64);

    /// The peer refused this member when it dialled (wrong cluster, removed, and so on), and the owner may have to
    /// react. Called again after each attempt. Refusals on connections that the other side dialled are ignored, so that
    /// no process can stop this member by dialling it.
    fn refused(&self, peer: u64, refusal: &Refusal);

    /// The TCP transport has refused a peer that expects `member` of its cluster at this address, which is not this
    /// member. Nothing in `peer` is proven. The default does nothing.
    fn misdirected(&self, peer: &PeerInfo, member: u64) {
        let _ = (peer, member);
    }

    /// The members of the cluster, for a process that may have no id, such as one that wants to join. `None` if they
    /// are unknown at the moment.
    fn members(&self) -> Option<Bytes>;

    /// Answers a query of the given `kind` from any process that can reach the port. `payload` and answer are opaque to
    /// the transport. The method has its own thread, and may take as long as the caller waits; few run at once. `None`
    /// means that this kind is not answered. The default answers only [`QUERY_MEMBERS`].
    fn query(&self, kind: &str, payload: Bytes) -> Option<Bytes> {
        let _ = payload;
        if kind == QUERY_MEMBERS { self.members() } else { None }
    }
}
