//! The messages between nodes, and the validation in front of raft-rs.
//!
//! Bytes from peers are decoded by prost and by checked conversions, never by raft-rs's own codec. A Raft message is
//! split into a small head and the data of its entries, which is sent and received without a copy. One table,
//! [`route`], says which lane a message takes, and which messages a full queue drops first.
//!
//! Decoding checks that bytes are well-formed. [`validate()`] checks that a message is valid in the node's present
//! state, because raft-rs panics on some that are not.

use bytes::Bytes;
use oarlock_transport::{Envelope, Lane, Shed, SnapshotEnvelope};
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};

mod message;
pub(crate) use message::history_id;

mod forward;
pub use forward::{Forward, ForwardKind, ForwardRefusal, ForwardReply};

mod hello;
pub use hello::{Abilities, Hello};

mod hello_extension;
pub use hello_extension::HelloExtension;

mod promise;
pub use promise::{promise, set_promise};

mod question;
pub use question::{AnswerFrame, QuestionFrame, QuestionId, Unanswered};

mod validate;
pub use validate::{Refused, View, check_conf_state, validate};

/// The most entries in one message, in and out. A frame of the transport holds no more payloads than this.
pub const MAX_ENTRIES: usize = 1 << 16;

/// The most bytes in the head of a message, which is everything but the entries' data. Checked before decoding, so that
/// a short message cannot turn into large objects.
pub const MAX_HEAD: usize = 1 << 20;

/// Why a message cannot be sent, or received bytes are no message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// Messages of this type are never sent: they are local to a node, or have another encoding.
    #[error("{0} is not sent between nodes")]
    NotForTheWire(&'static str),
    /// Snapshots are encoded by [`encode_snapshot`], all other messages by [`encode`].
    #[error("{0} is not sent on this lane")]
    WrongLane(&'static str),
    /// This version does not know the number. The peer is newer, or another program sent the bytes.
    #[error("unknown {what} {number}")]
    Unknown {
        /// The name of the field that holds the number.
        what: &'static str,
        /// The number that this version does not know.
        number: u64,
    },
    /// The head is not valid protobuf.
    #[error("malformed head: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// The head has more than [`MAX_HEAD`] bytes, or the message more than [`MAX_ENTRIES`] entries.
    #[error("{what} of {size} is beyond the limit of {limit}")]
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// Its size: bytes, or a number of entries.
        size: u64,
        /// The largest size allowed, in the same unit.
        limit: u64,
    },
    /// The lengths in the head do not match the payloads.
    #[error("head announces {announced} bytes of entries, the payloads hold {found}")]
    Payloads {
        /// The length in the head.
        announced: u64,
        /// The length of the payloads.
        found: u64,
    },
    /// The indexes of the entries are not consecutive.
    #[error("entry {found} where {expected} should be")]
    NotContiguous {
        /// The index of the first entry that is out of sequence.
        found: u64,
        /// The index that this entry should have.
        expected: u64,
    },
    /// An entry has a context, which Oarlock's nodes never write. Another kind of node is in the cluster.
    #[error("entry {index} has a context")]
    EntryContext {
        /// The index of the entry.
        index: u64,
    },
}

/// The stream that carries a message.
#[doc(alias = "Channel")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// One of the transport's two lanes.
    Lane(Lane),
    /// In front of a snapshot's content.
    Snapshot,
}

/// How messages of a type are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The stream that carries them.
    pub way: Way,
    /// Their name in metrics.
    pub label: &'static str,
    /// When a full queue drops them.
    pub shed: Shed,
}

impl Route {
    /// A route over `way`, with its name in metrics.
    #[must_use]
    pub const fn new(way: Way, label: &'static str, shed: Shed) -> Self {
        Self { way, label, shed }
    }
}

/// How messages of this type are sent; `None` if they never are.
///
/// Never sent are local messages, with which a peer could make this node tick, campaign or reset its progress;
/// `MsgPropose`, because raft-rs decodes the conf changes in it, and forwarded proposals need ids (they are sent as
/// [`Forward`]); and `MsgTransferLeader`, whose `from` is not its sender.
#[must_use]
pub const fn route(kind: MessageType) -> Option<Route> {
    const fn lane(lane: Lane, label: &'static str, shed: Shed) -> Option<Route> {
        Some(Route { way: Way::Lane(lane), label, shed })
    }
    match kind {
        MessageType::MsgAppend => lane(Lane::Append, "append", Shed::Normal),
        MessageType::MsgAppendResponse => lane(Lane::Message, "append_response", Shed::Normal),
        MessageType::MsgHeartbeat => lane(Lane::Message, "heartbeat", Shed::First),
        MessageType::MsgHeartbeatResponse => lane(Lane::Message, "heartbeat_response", Shed::First),
        MessageType::MsgRequestVote => lane(Lane::Message, "vote", Shed::Last),
        MessageType::MsgRequestVoteResponse => lane(Lane::Message, "vote_response", Shed::Last),
        MessageType::MsgRequestPreVote => lane(Lane::Message, "pre_vote", Shed::Last),
        MessageType::MsgRequestPreVoteResponse => {
            lane(Lane::Message, "pre_vote_response", Shed::Last)
        }
        MessageType::MsgTimeoutNow => lane(Lane::Message, "timeout_now", Shed::Last),
        MessageType::MsgReadIndex => lane(Lane::Message, "read_index", Shed::Normal),
        MessageType::MsgReadIndexResp => lane(Lane::Message, "read_index_response", Shed::Normal),
        MessageType::MsgSnapshot => {
            Some(Route { way: Way::Snapshot, label: "snapshot", shed: Shed::Last })
        }
        MessageType::MsgPropose
        | MessageType::MsgTransferLeader
        | MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum => None,
    }
}

/// Everything that a lane can carry.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Inbound {
    /// A Raft message, to be checked by [`validate()`] before it is stepped.
    Raft(Box<Message>),
    /// A follower forwards a proposal.
    Forward(Forward),
    /// The leader answers a forwarded proposal.
    ForwardReply(ForwardReply),
    /// A member's service asks the leader's service.
    Question(QuestionFrame),
    /// The answer to a question.
    Answer(AnswerFrame),
}

/// The head of everything that is sent on a lane.
#[derive(Clone, PartialEq, prost::Message)]
struct Frame {
    // Number 15 is reserved for a group's number, for several groups on one connection.
    #[prost(oneof = "Body", tags = "1, 2, 3, 4, 5")]
    body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
#[expect(clippy::large_enum_variant, reason = "lives for a moment, and most are of the large kind")]
enum Body {
    #[prost(message, tag = "1")]
    Raft(message::Head),
    #[prost(message, tag = "2")]
    Forward(forward::ForwardHead),
    #[prost(message, tag = "3")]
    ForwardReply(forward::ReplyHead),
    // Only to members that name the ability in their hello.
    #[prost(message, tag = "4")]
    Question(question::QuestionHead),
    #[prost(message, tag = "5")]
    Answer(question::AnswerHead),
}

/// Splits a Raft message into head and payloads.
///
/// # Errors
/// [`WireError::NotForTheWire`], [`WireError::WrongLane`] for a snapshot, and the limits.
pub fn encode(message: &Message) -> Result<Envelope, WireError> {
    let (head, payloads) = message::split(message)?;
    let Some(Route { way: Way::Lane(lane), label, shed }) = route(message.get_msg_type()) else {
        return Err(WireError::WrongLane(message::name(message.get_msg_type())));
    };
    let head = pack(Body::Raft(head))?;
    Ok(Envelope { to: message.to, lane, label, shed, head, payloads })
}

/// Encodes a `MsgSnapshot`, which is followed by `len` bytes of content.
///
/// # Errors
/// [`WireError::WrongLane`] for anything but a snapshot, and the limits.
pub fn encode_snapshot(message: &Message, len: u64) -> Result<SnapshotEnvelope, WireError> {
    if message.get_msg_type() != MessageType::MsgSnapshot {
        return Err(WireError::WrongLane(message::name(message.get_msg_type())));
    }
    let (head, _) = message::split(message)?;
    Ok(SnapshotEnvelope { to: message.to, head: pack(Body::Raft(head))?, len })
}

/// Encodes a proposal that is forwarded to the leader.
///
/// # Errors
/// The limits.
pub fn encode_forward(to: u64, forward: &Forward) -> Result<Envelope, WireError> {
    let (head, data) = forward.split();
    let head = pack(Body::Forward(head))?;
    let payloads = vec![data];
    Ok(Envelope { to, lane: Lane::Append, label: "forward", shed: Shed::Last, head, payloads })
}

/// Encodes the leader's answer to a forwarded proposal.
///
/// # Errors
/// The limits.
pub fn encode_forward_reply(to: u64, reply: &ForwardReply) -> Result<Envelope, WireError> {
    let head = pack(Body::ForwardReply(reply.head()))?;
    let (lane, label) = (Lane::Message, "forward_reply");
    Ok(Envelope { to, lane, label, shed: Shed::Last, head, payloads: Vec::new() })
}

/// Encodes a question to the leader's owner. It takes the lane whose queue a broken connection empties, so that no
/// process gets it that has replaced the one whose hello named the ability.
///
/// # Errors
/// The limits.
pub fn encode_question(to: u64, question: &QuestionFrame) -> Result<Envelope, WireError> {
    let (head, payloads) = question.split();
    let (head, lane) = (pack(Body::Question(head))?, Lane::Append);
    Ok(Envelope { to, lane, label: "question", shed: Shed::Normal, head, payloads })
}

/// Encodes the answer to a question. It takes the same lane.
///
/// # Errors
/// The limits.
pub fn encode_answer(to: u64, answer: &AnswerFrame) -> Result<Envelope, WireError> {
    let (head, payloads) = answer.split();
    let (head, lane) = (pack(Body::Answer(head))?, Lane::Append);
    Ok(Envelope { to, lane, label: "answer", shed: Shed::Normal, head, payloads })
}

/// Decodes bytes that arrived on a lane. Entries are slices of the payloads, and keep their buffers in memory.
///
/// # Errors
/// The bytes are not the result of [`encode`] or a similar function. They never cause a panic, or an allocation beyond
/// a small multiple of their length.
pub fn decode(head: Bytes, payloads: Vec<Bytes>) -> Result<Inbound, WireError> {
    match unpack(head)? {
        Body::Raft(head) => {
            let message = message::join(head, payloads)?;
            match route(message.get_msg_type()) {
                Some(Route { way: Way::Lane(_), .. }) => Ok(Inbound::Raft(Box::new(message))),
                _ => Err(WireError::WrongLane(message::name(message.get_msg_type()))),
            }
        }
        Body::Forward(head) => Forward::join(head, payloads).map(Inbound::Forward),
        Body::ForwardReply(head) => {
            message::expect_payloads(&payloads, 0)?;
            ForwardReply::from_head(head).map(Inbound::ForwardReply)
        }
        Body::Question(head) => QuestionFrame::join(&head, payloads).map(Inbound::Question),
        Body::Answer(head) => AnswerFrame::join(&head, payloads).map(Inbound::Answer),
    }
}

/// Decodes the `MsgSnapshot` in front of a snapshot's content.
///
/// # Errors
/// As for [`decode`].
pub fn decode_snapshot(head: Bytes) -> Result<Message, WireError> {
    match unpack(head)? {
        Body::Raft(head) => {
            let message = message::join(head, Vec::new())?;
            if message.get_msg_type() != MessageType::MsgSnapshot {
                return Err(WireError::WrongLane(message::name(message.get_msg_type())));
            }
            Ok(message)
        }
        _ => Err(WireError::WrongLane("what belongs on a lane")),
    }
}

fn pack(body: Body) -> Result<Bytes, WireError> {
    let head = Frame { body: Some(body) }.encode_to_vec();
    limit("head", head.len(), MAX_HEAD)?;
    Ok(head.into())
}

fn unpack(head: Bytes) -> Result<Body, WireError> {
    limit("head", head.len(), MAX_HEAD)?;
    Frame::decode(head)?.body.ok_or(WireError::Unknown { what: "kind of frame", number: 0 })
}

pub(crate) fn limit(what: &'static str, size: usize, limit: usize) -> Result<(), WireError> {
    if size > limit {
        return Err(WireError::TooLarge { what, size: size as u64, limit: limit as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
