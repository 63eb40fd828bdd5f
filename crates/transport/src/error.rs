//! Errors of this side, with their cause.

use std::io;

use crate::{ForeignProtocol, FrameError, Refusal};

/// What is wrong with a message that arrived intact. It is the sender's fault, found by
/// [`Handler::receive`](crate::Handler::receive).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameFault {
    /// The bytes do not match the expected schema.
    #[error("cannot be decoded: {reason}")]
    Undecodable {
        /// The decoder's error.
        reason: String,
    },
    /// The message can be decoded, but no correct peer sends it.
    #[error("impossible message: {reason}")]
    Impossible {
        /// The rule that it breaks.
        reason: String,
    },
    /// The message names a sender other than the connection's peer.
    #[error("claims to come from member {claimed:x}")]
    WrongSender {
        /// The sender that the message names.
        claimed: u64,
    },
    /// The message is addressed to another member (etcd #17078).
    #[error("addressed to member {to:x}")]
    WrongReceiver {
        /// The receiver that the message names.
        to: u64,
    },
}

impl FrameFault {
    /// A short name for metrics.
    #[must_use]
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Undecodable { .. } => "undecodable",
            Self::Impossible { .. } => "impossible",
            Self::WrongSender { .. } => "wrong_sender",
            Self::WrongReceiver { .. } => "wrong_receiver",
        }
    }
}

/// Why a peer could not be added or updated. Nothing was changed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The id is 0, which no member has.
    #[error("member id 0 cannot be a peer")]
    ZeroId,
    /// The id is that of this member.
    #[error("member {id:x} is this member itself")]
    OwnId {
        /// This member's id.
        id: u64,
    },
    /// The peer to be updated is unknown. Add it.
    #[error("member {id:x} is not a known peer")]
    Unknown {
        /// The id that no peer has.
        id: u64,
    },
    /// The peer has no URL, but needs at least one.
    #[error("member {id:x} has no peer url")]
    NoUrl {
        /// The peer's id.
        id: u64,
    },
    /// A URL is not of the form `http://host:port` or `https://host:port`.
    #[error("peer url {url:?}: {reason}")]
    BadUrl {
        /// The URL as it was given.
        url: String,
        /// Which part of the URL is malformed.
        reason: &'static str,
    },
    /// The transport has stopped, or is stopping.
    #[error("the transport has stopped")]
    Stopped,
    /// The operating system cannot start the peer's threads at present. Add the peer again later.
    #[error("no thread can be started for the peer: try again, or raise the limit of threads")]
    NoThread,
}

oarlock_tls::debug_as_message!(PeerError);

/// Why sending a snapshot failed. The receiver has not accepted it, except perhaps after [`Lost`](Self::Lost) and
/// [`NoAnswer`](Self::NoAnswer), when its answer did not arrive.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotSendError {
    /// The receiver is not a known peer. Nothing was sent.
    #[error("member {id:x} is not a known peer")]
    UnknownPeer {
        /// The id that no peer has.
        id: u64,
    },
    /// A snapshot is being sent to this peer already, or too many are being sent in total. Try again when one has
    /// ended.
    #[error("too many snapshots are on their way")]
    Busy,
    /// No connection to the peer could be made.
    #[error("member {id:x} cannot be reached")]
    Unreachable {
        /// The peer's id.
        id: u64,
        /// The error of the last attempt.
        source: io::Error,
    },
    /// Reading the content failed, or panicked. Check the local disk, or the content's reader.
    #[error("cannot read the snapshot's content")]
    Content(#[source] io::Error),
    /// The content does not have the declared length. This is the caller's fault.
    #[error(
        "the content is not {declared} bytes long: it {}",
        if *.read < *.declared { "ends early" } else { "goes on" }
    )]
    WrongLength {
        /// The length in the envelope.
        declared: u64,
        /// The number of bytes read when this was noticed.
        read: u64,
    },
    /// The head is larger than allowed. This is the caller's fault.
    #[error("a snapshot head of {len} bytes is too large, {limit} are allowed")]
    HeadTooLarge {
        /// The head's length in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The receiver refused the snapshot, with a reason.
    #[error("refused: {0}")]
    Refused(#[source] Refusal),
    /// The connection broke during the transfer, and the transfer could not be resumed.
    #[error("the connection broke")]
    Lost(#[source] io::Error),
    /// Everything was sent, but the receiver did not confirm in time that it accepted the snapshot.
    #[error("no answer from the receiver in time")]
    NoAnswer,
    /// The peer was removed during the transfer.
    #[error("the peer was removed")]
    PeerRemoved,
    /// The transport is paused.
    #[error("the transport is paused")]
    Paused,
    /// The transport stopped, or the sending thread panicked.
    #[error("the transport stopped")]
    Stopped,
}

/// Why a query was not answered. The error is that of the last URL that was tried.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum QueryError {
    /// A URL is invalid, or the list is empty.
    #[error("{0}")]
    Url(#[source] PeerError),
    /// The query is longer than 32 KiB.
    #[error("a question of {len} bytes is too long, {limit} are allowed")]
    TooLong {
        /// The length of kind and payload, in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// This transport cannot send queries.
    #[error("this transport cannot ask questions")]
    Unsupported,
    /// No process could be reached.
    #[error("cannot reach {url}: {source}")]
    Unreachable {
        /// The URL that was tried.
        url: String,
        /// The operating system's error. Its kind is `NotFound` if the host's name could not be resolved.
        source: io::Error,
    },
    /// The process at this URL is no Oarlock member. Check the URL.
    #[error("{url} {protocol}")]
    ForeignProtocol {
        /// The URL that was tried.
        url: String,
        /// The protocol that it speaks.
        protocol: ForeignProtocol,
    },
    /// No TLS connection could be made: one side does not accept the other's certificate, or has none.
    #[error("{url}: no TLS connection: {reason}")]
    Insecure {
        /// The URL that was tried.
        url: String,
        /// Whose certificate was refused, and why.
        reason: String,
    },
    /// The answer was malformed, or did not arrive in time.
    #[error("{url}: {source}")]
    Broken {
        /// The URL that was tried.
        url: String,
        /// Why the answer could not be read.
        source: FrameError,
    },
    /// The member refused to answer.
    #[error("{url}: {refusal}")]
    Refused {
        /// The URL that was tried.
        url: String,
        /// The reason that the member gave.
        refusal: Refusal,
    },
}

oarlock_tls::debug_as_message!(QueryError);
