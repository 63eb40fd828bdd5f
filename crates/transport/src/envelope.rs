//! Envelopes: opaque bytes with a receiver, a lane and a drop priority.

use bytes::Bytes;

/// One of the two independent streams to a peer.
///
/// A lane keeps the order of its envelopes; there is no order between lanes. Snapshots have connections of their own,
/// see [`Transport::send_snapshot`](crate::Transport::send_snapshot).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// For small and urgent messages: heartbeats, votes, acknowledgements.
    Message,
    /// For log entries, which may be large and must not delay urgent messages (etcd's `msgapp` stream).
    Append,
}

impl Lane {
    /// Both lanes.
    pub const ALL: [Self; 2] = [Self::Message, Self::Append];

    /// A short name for metrics and logs.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Append => "append",
        }
    }
}

/// Which envelopes a full queue drops, in this order.
///
/// A full queue first drops its oldest `First` envelope. If it has none, and the new envelope is `Last`, it drops its
/// newest `Normal` one. Otherwise it drops the new envelope. So the appends in the queue have no gap: a peer rejects
/// all appends behind a missing one. Of heartbeats, the oldest is the least useful.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Shed {
    /// Soon repeated with newer content, so the oldest is dropped first: heartbeats and their answers.
    First,
    /// Repeated by Raft after a loss: appends, answers to them, read-index rounds. When the connection of the append
    /// lane breaks, the queued ones are dropped too, because one before them may be lost.
    Normal,
    /// A loss costs an election or a client's timeout: votes, transfer of leadership, forwarded proposals.
    Last,
}

/// A message for one peer. Clones share the bytes.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// The id of the receiving member.
    pub to: u64,
    /// The stream that carries it.
    pub lane: Lane,
    /// A name for metrics and traces, such as the type of the message. It is not sent.
    pub label: &'static str,
    /// When a full queue drops the envelope. It is not sent.
    pub shed: Shed,
    /// The message without its large parts.
    pub head: Bytes,
    /// The large parts, such as the data of log entries. They are written to the socket without a copy.
    pub payloads: Vec<Bytes>,
}

impl Envelope {
    /// An envelope without payloads, with [`Shed::Normal`], and with the lane's name as its label.
    #[must_use]
    pub fn new(to: u64, lane: Lane, head: impl Into<Bytes>) -> Self {
        Self {
            to,
            lane,
            label: lane.label(),
            shed: Shed::Normal,
            head: head.into(),
            payloads: Vec::new(),
        }
    }

    /// Sets the name for metrics and traces.
    #[must_use]
    pub const fn with_label(mut self, label: &'static str) -> Self {
        self.label = label;
        self
    }

    /// Sets when a full queue drops the envelope.
    #[must_use]
    pub const fn with_shed(mut self, shed: Shed) -> Self {
        self.shed = shed;
        self
    }

    /// Sets the large parts.
    #[must_use]
    pub fn with_payloads(mut self, payloads: Vec<Bytes>) -> Self {
        self.payloads = payloads;
        self
    }

    /// The size of head and payloads in bytes.
    #[must_use]
    pub fn content_len(&self) -> usize {
        self.payloads.iter().fold(self.head.len(), |sum, payload| sum.saturating_add(payload.len()))
    }
}

/// Describes a snapshot; sent before its content.
#[derive(Clone, Debug)]
pub struct SnapshotEnvelope {
    /// The id of the receiving member.
    pub to: u64,
    /// Opaque to the transport; at most 1 MiB.
    pub head: Bytes,
    /// The exact length of the content in bytes, or [`UNKNOWN_LEN`](Self::UNKNOWN_LEN).
    pub len: u64,
}

impl SnapshotEnvelope {
    /// The `len` of content that ends when its reader returns `Ok(0)`. The receiver's handler gets the same `len`.
    pub const UNKNOWN_LEN: u64 = u64::MAX;

    /// Describes a snapshot for member `to`, with `len` bytes of content.
    #[must_use]
    pub fn new(to: u64, head: impl Into<Bytes>, len: u64) -> Self {
        Self { to, head: head.into(), len }
    }
}
