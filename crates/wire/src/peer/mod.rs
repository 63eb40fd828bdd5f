//! The messages between nodes, and the validation in front of raft-rs.
//!
//! Bytes from peers are decoded with prost and by checked conversions, never by raft-rs's own codec. A Raft message is
//! split into a small head and the data of its entries, which is sent and received without a copy. One table,
//! [`route`], says which lane a message takes, and which messages a full queue drops first.
//!
//! Decoding checks that bytes are well-formed. [`validate()`] checks that a message is valid in the node's present
//! state, because raft-rs panics on some that are not.

use bytes::Bytes;
use oarlock_logstore::convert;
use oarlock_transport::{Envelope, Lane, Shed, SnapshotEnvelope};
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};

mod fields;
use fields::Fields;

mod message;
pub(crate) use message::history_id;

mod forward;
pub use forward::{Forward, ForwardKind, ForwardRefusal, ForwardReply};
use forward::{ForwardHead, ReplyHead};

mod framer;
pub use framer::Framer;

mod hello;
pub use hello::Hello;

mod promise;
pub use promise::{promise, set_promise};

mod question;
pub use question::{AnswerFrame, QuestionFrame, QuestionId, Unanswered};
use question::{AnswerHead, QuestionHead};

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// One of the transport's two lanes.
    Lane(Lane),
    /// In front of a snapshot's content.
    Snapshot,
}

/// How messages of a type are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The stream that carries them.
    pub channel: Channel,
    /// Their name in metrics.
    pub label: &'static str,
    /// When a full queue drops them.
    pub shed: Shed,
}

impl Route {
    /// A route over `channel`, with its name in metrics.
    #[must_use]
    pub const fn new(channel: Channel, label: &'static str, shed: Shed) -> Self {
        Self { channel, label, shed }
    }
}

/// Whether a message accepts an append, and so acknowledges the entries up to its `index`.
#[inline]
#[must_use]
pub fn is_acknowledgement(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject
}

/// How messages of this type are sent; `None` if they never are.
///
/// Never sent are local messages, with which a peer could make this node tick, campaign or reset its progress;
/// `MsgPropose`, because raft-rs decodes the conf changes in it, and forwarded proposals need ids (they are sent as
/// [`Forward`]); and `MsgTransferLeader`, whose `from` is not its sender.
#[must_use]
pub const fn route(kind: MessageType) -> Option<Route> {
    const fn lane(lane: Lane, label: &'static str, shed: Shed) -> Option<Route> {
        Some(Route { channel: Channel::Lane(lane), label, shed })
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
            Some(Route { channel: Channel::Snapshot, label: "snapshot", shed: Shed::Last })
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

// The head of everything that is sent on a lane is a protobuf message with one of these fields. Number 15 is reserved
// for a group's number, for several groups on one connection.
const RAFT: u32 = 1;
const FORWARD: u32 = 2;
const FORWARD_REPLY: u32 = 3;
/// This and the next go only to members that name the ability in their hello.
const QUESTION: u32 = 4;
const ANSWER: u32 = 5;

/// Splits a Raft message into head and payloads.
///
/// # Errors
/// [`WireError::NotForTheWire`], [`WireError::WrongLane`] for a snapshot, and the limits.
pub fn encode(message: &Message) -> Result<Envelope, WireError> {
    into_envelope(message.clone())
}

/// Moves the data of a message's entries into the envelope that [`encode`] describes.
///
/// # Errors
/// As for [`encode`].
pub fn into_envelope(message: Message) -> Result<Envelope, WireError> {
    let head = message::head(&message)?;
    let Some(Route { channel: Channel::Lane(lane), label, shed }) = route(message.get_msg_type())
    else {
        return Err(WireError::WrongLane(message::name(message.get_msg_type())));
    };
    let head = limited(head)?;

    let mut payloads = Vec::with_capacity(message.entries.len());
    for entry in message.entries {
        if !entry.data.is_empty() {
            payloads.push(convert::from_raft(entry.data));
        }
    }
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
    let head = message::head(message)?;
    Ok(SnapshotEnvelope { to: message.to, head: limited(head)?, len })
}

/// Encodes a proposal that is forwarded to the leader.
///
/// # Errors
/// The limits.
pub fn encode_forward(to: u64, forward: &Forward) -> Result<Envelope, WireError> {
    let (head, data) = forward.split();
    let head = pack(FORWARD, &head)?;
    let payloads = vec![data];
    Ok(Envelope { to, lane: Lane::Append, label: "forward", shed: Shed::Last, head, payloads })
}

/// Encodes the leader's answer to a forwarded proposal.
///
/// # Errors
/// The limits.
pub fn encode_forward_reply(to: u64, reply: &ForwardReply) -> Result<Envelope, WireError> {
    let head = pack(FORWARD_REPLY, &reply.head())?;
    Ok(Envelope {
        to,
        lane: Lane::Message,
        label: "forward_reply",
        shed: Shed::Last,
        head,
        payloads: Vec::new(),
    })
}

/// Encodes a question to the leader's owner, for the append lane. The receiver accepts it on either lane, and a node
/// moves small ones to the message lane.
///
/// # Errors
/// The limits.
pub fn encode_question(to: u64, question: &QuestionFrame) -> Result<Envelope, WireError> {
    let (head, payloads) = question.split();
    let head = pack(QUESTION, &head)?;
    Ok(Envelope { to, lane: Lane::Append, label: "question", shed: Shed::Normal, head, payloads })
}

/// Encodes the answer to a question. It takes the same lane.
///
/// # Errors
/// The limits.
pub fn encode_answer(to: u64, answer: &AnswerFrame) -> Result<Envelope, WireError> {
    let (head, payloads) = answer.split();
    let head = pack(ANSWER, &head)?;
    Ok(Envelope { to, lane: Lane::Append, label: "answer", shed: Shed::Normal, head, payloads })
}

/// Decodes bytes that arrived on a lane. Entries are slices of the payloads, and keep their buffers in memory.
///
/// # Errors
/// The bytes are not the result of [`encode`] or a similar function. They never cause a panic, or an allocation beyond
/// a small multiple of their length.
pub fn decode(head: Bytes, payloads: Vec<Bytes>) -> Result<Inbound, WireError> {
    let (tag, body) = unpack(&head)?;
    match tag {
        RAFT => {
            let message = message::join(&head, body, payloads)?;
            match route(message.get_msg_type()) {
                Some(Route { channel: Channel::Lane(_), .. }) => Ok(Inbound::Raft(message)),
                _ => Err(WireError::WrongLane(message::name(message.get_msg_type()))),
            }
        }
        FORWARD => Forward::join(ForwardHead::decode(body)?, payloads).map(Inbound::Forward),
        FORWARD_REPLY => {
            let head = ReplyHead::decode(body)?;
            message::expect_payloads(&payloads, 0)?;
            ForwardReply::from_head(head).map(Inbound::ForwardReply)
        }
        QUESTION => {
            QuestionFrame::join(&QuestionHead::decode(body)?, payloads).map(Inbound::Question)
        }
        _ => AnswerFrame::join(&AnswerHead::decode(body)?, payloads).map(Inbound::Answer),
    }
}

/// Decodes the `MsgSnapshot` in front of a snapshot's content.
///
/// # Errors
/// As for [`decode`].
pub fn decode_snapshot(head: Bytes) -> Result<Message, WireError> {
    let (RAFT, body) = unpack(&head)? else {
        return Err(WireError::WrongLane("what belongs on a lane"));
    };
    let message = message::join(&head, body, Vec::new())?;
    if message.get_msg_type() != MessageType::MsgSnapshot {
        return Err(WireError::WrongLane(message::name(message.get_msg_type())));
    }
    Ok(*message)
}

fn pack(tag: u32, body: &impl prost::Message) -> Result<Bytes, WireError> {
    let mut head = Vec::with_capacity(prost::encoding::message::encoded_len(tag, body));
    prost::encoding::message::encode(tag, body, &mut head);
    limited(head)
}

fn limited(head: Vec<u8>) -> Result<Bytes, WireError> {
    limit("head", head.len(), MAX_HEAD)?;
    Ok(head.into())
}

/// Returns the number and the content of the last known field.
fn unpack(head: &[u8]) -> Result<(u32, &[u8]), WireError> {
    limit("head", head.len(), MAX_HEAD)?;

    let mut fields = Fields::new(head);
    let mut body = None;
    while let Some(tag) = fields.next_tag()? {
        match tag {
            RAFT..=ANSWER => body = Some((tag, fields.bytes()?)),
            _ => fields.skip()?,
        }
    }
    body.ok_or(WireError::Unknown { what: "kind of frame", number: 0 })
}

pub(crate) fn limit(what: &'static str, size: usize, limit: usize) -> Result<(), WireError> {
    if size > limit {
        return Err(WireError::TooLarge { what, size: size as u64, limit: limit as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
