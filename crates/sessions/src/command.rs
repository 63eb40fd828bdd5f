//! The commands of sessions, as the data of proposals.
//!
//! ```text
//! ff "OARSES1" | kind: 1 byte | numbers: 8 bytes LE each | data
//!
//! 0 plain    data
//! 1 open     token
//! 2 request  client's index, token, sequence, finished | data
//! 3 close    client's index, token
//! 4 limits   sessions, answers, bytes
//! ```
//!
//! Data without the prefix is a plain command. No UTF-8 text and no protobuf message begins with `ff`.

use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

const PREFIX: &[u8] = b"\xffOARSES1";
const PLAIN: u8 = 0;
const OPEN: u8 = 1;
const REQUEST: u8 = 2;
const CLOSE: u8 = 3;
const LIMITS: u8 = 4;

/// Identifies a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClientId {
    /// The index of the entry that opened the session.
    pub index: u64,
    /// A random number from that entry. After a rescue, or in a cluster that was bootstrapped from a backup, an index
    /// can occur a second time. The token keeps the first client from being taken for the second. The token is not a
    /// secret.
    pub token: u64,
}

impl ClientId {
    /// The id with these parts.
    #[must_use]
    pub const fn new(index: u64, token: u64) -> Self {
        Self { index, token }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.index, self.token)
    }
}

/// The text is not a [`ClientId`] as `Display` writes it.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a client's id is INDEX.TOKEN, with a hexadecimal token")]
#[non_exhaustive]
pub struct ParseClientIdError;

oarlock_logstore::debug_as_message!(ParseClientIdError);

impl std::str::FromStr for ClientId {
    type Err = ParseClientIdError;

    fn from_str(text: &str) -> Result<Self, ParseClientIdError> {
        let (index, token) = text.split_once('.').ok_or(ParseClientIdError)?;
        let index = index.parse().map_err(|_| ParseClientIdError)?;
        let token = u64::from_str_radix(token, 16).map_err(|_| ParseClientIdError)?;
        Ok(Self::new(index, token))
    }
}

/// A command that takes effect once, however often it is retried.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Request {
    /// The session to which the request belongs.
    pub client: ClientId,
    /// The number of the request in its session, from 1. Requests that are in flight together take effect in any order.
    pub sequence: u64,
    /// The client no longer needs the answers up to this number, which is below `sequence`.
    pub finished: u64,
    /// The command for the state machine.
    pub data: Bytes,
}

impl Request {
    /// A request whose sequence numbers the caller manages. A client with one request at a time sets `finished` to
    /// `sequence - 1`.
    ///
    /// The data is not compared: a number that is used again gets the earlier answer. A client that has lost its
    /// counter has to open a new session.
    #[must_use]
    pub fn new(client: ClientId, sequence: u64, finished: u64, data: impl Into<Bytes>) -> Self {
        Self { client, sequence, finished, data: data.into() }
    }
}

/// How much a cluster keeps for sessions. Beyond `sessions` or `bytes`, the least recently used sessions are evicted.
///
/// The limits are replicated state. The defaults are part of the format and never change; an entry replaces them
/// (`NodeHandle::limit_sessions`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The number of sessions. Defaults to 4,096.
    pub sessions: u64,
    /// How far a request's number may be beyond [`Request::finished`]. Defaults to 1,024.
    pub answers: u64,
    /// The size of all answers, counting 64 extra bytes for each. Defaults to 64 MiB.
    pub bytes: u64,
}

impl Limits {
    /// Creates limits with these values. If any value is 0, the limits are [refused](crate::Refusal::Malformed).
    #[must_use]
    pub const fn new(sessions: u64, answers: u64, bytes: u64) -> Self {
        Self { sessions, answers, bytes }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::new(4096, 1024, 64 << 20)
    }
}

/// The commands that can be proposed to [`Sessions`](crate::Sessions). The methods of `NodeHandle` encode these
/// commands for you. Encode them yourself to use `propose_many`, `propose_in_term`, or a deadline of your own.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionCommand {
    /// A command without a session. It can also be proposed as it is, unless it may begin with the byte `ff`.
    Plain(Bytes),
    /// Opens a session with this [token](ClientId::token).
    Open(u64),
    /// A request of a session.
    Request(Request),
    /// Forgets a session and its answers.
    Close(ClientId),
    /// Replaces the limits.
    Limits(Limits),
}

impl SessionCommand {
    /// The data to propose.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Plain(data) if !data.starts_with(PREFIX) => data.clone(),
            Self::Plain(data) => encode(PLAIN, &[], data),
            Self::Open(token) => encode(OPEN, &[*token], &[]),
            Self::Request(Request { client, sequence, finished, data }) => {
                encode(REQUEST, &[client.index, client.token, *sequence, *finished], data)
            }
            Self::Close(client) => encode(CLOSE, &[client.index, client.token], &[]),
            Self::Limits(limits) => {
                encode(LIMITS, &[limits.sessions, limits.answers, limits.bytes], &[])
            }
        }
    }

    /// Reads what [`encode`](Self::encode) wrote; `None` if the data is truncated, or its numbers are not allowed.
    #[must_use]
    pub fn decode(data: &Bytes) -> Option<Self> {
        let Some(mut rest) = data.strip_prefix(PREFIX) else {
            return Some(Self::Plain(data.clone()));
        };

        match rest.try_get_u8().ok()? {
            PLAIN => Some(Self::Plain(data.slice_ref(rest))),
            OPEN => numbers(&mut rest).map(|[token]| Self::Open(token)),
            REQUEST => {
                let [index, token, sequence, finished] = numbers(&mut rest)?;
                let client = ClientId { index, token };
                let request = Request::new(client, sequence, finished, data.slice_ref(rest));
                (finished < sequence).then_some(Self::Request(request))
            }
            CLOSE => {
                numbers(&mut rest).map(|[index, token]| Self::Close(ClientId { index, token }))
            }
            LIMITS => {
                let all @ [sessions, answers, bytes] = numbers(&mut rest)?;
                (!all.contains(&0)).then_some(Self::Limits(Limits { sessions, answers, bytes }))
            }
            _ => None,
        }
    }
}

fn encode(kind: u8, numbers: &[u64], data: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(PREFIX.len() + 1 + size_of_val(numbers) + data.len());
    bytes.put_slice(PREFIX);
    bytes.put_u8(kind);
    for number in numbers {
        bytes.put_u64_le(*number);
    }
    bytes.put_slice(data);
    bytes.into()
}

/// Takes `N` little-endian numbers from the front of `bytes`.
pub(crate) fn numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    (bytes.len() >= size_of::<[u64; N]>()).then(|| std::array::from_fn(|_| bytes.get_u64_le()))
}
