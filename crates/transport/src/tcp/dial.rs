//! Connects to a peer, and makes the dialler's half of the handshake.

use std::io::{self, Read};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use super::net::{Reader, ReturnPath, SocketGuard, Sockets, TimedReader, write_all};
use super::shared::ConnectionPermit;
use super::url::PeerUrl;
use super::wire::{Side, TlsFailure, Wire};
use crate::Refusal;
use crate::codec::{
    ChecksumKey, ForeignProtocol, FrameError, FrameLimits, Greeting, Kind, PREFACE, PREFACE_LEN,
    PrefaceError, check_preface, read_body, read_header, seal,
};

/// Why no connection was made.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{0}")]
    Io(io::Error),
    #[error("the process at this address {0}")]
    ForeignProtocol(ForeignProtocol),
    #[error("the handshake failed: {0}")]
    Frame(FrameError),
    #[error("no TLS connection: {0}")]
    Insecure(TlsFailure),
    #[error("the peer refused this member: {0}")]
    Refused(Refusal),
    #[error("this member refused the peer: {0}")]
    WeRefused(Refusal),
    #[error("stopping")]
    Stopping,
}

impl DialError {
    /// A short name. Each one is logged at most once a minute.
    pub(super) const fn label(&self) -> &'static str {
        match self {
            Self::Io(_) => "unreachable",
            Self::ForeignProtocol(protocol) => protocol.label(),
            Self::Frame(_) => "handshake",
            Self::Insecure(TlsFailure::Refused { label, .. }) => label,
            Self::Insecure(TlsFailure::Io(_)) => "tls_failed",
            Self::Refused(refusal) | Self::WeRefused(refusal) => refusal.label(),
            Self::Stopping => "stopping",
        }
    }

    /// Whether no process, or another one than the peer, answered at the URL.
    pub(super) const fn is_missing(&self) -> bool {
        match self {
            Self::Io(_) | Self::ForeignProtocol(_) | Self::Frame(_) | Self::Insecure(_) => true,
            Self::Refused(refusal) | Self::WeRefused(refusal) => {
                matches!(refusal, Refusal::WrongMember { .. } | Refusal::WrongCluster { .. })
            }
            Self::Stopping => false,
        }
    }

    /// The error as an I/O error.
    pub(super) fn into_io(self) -> io::Error {
        match self {
            Self::Io(error) | Self::Insecure(TlsFailure::Io(error)) => error,
            Self::Insecure(error) => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
            Self::Frame(error) => io::Error::new(io::ErrorKind::InvalidData, error),
            Self::ForeignProtocol(protocol) => {
                io::Error::new(io::ErrorKind::InvalidData, protocol.to_string())
            }
            Self::Refused(refusal) | Self::WeRefused(refusal) => io::Error::other(refusal),
            Self::Stopping => io::ErrorKind::Interrupted.into(),
        }
    }
}

/// The time limits of an attempt to connect.
#[derive(Clone, Copy, Debug)]
pub(super) struct DialTimeouts {
    pub(super) connect: Duration,
    pub(super) handshake: Duration,
    pub(super) write: Duration,
}

/// A connection whose other side has answered the hello.
#[derive(Debug)]
pub(super) struct Dialled {
    pub(super) stream: Arc<Wire>,
    /// The kind of the answer.
    pub(super) kind: Kind,
    pub(super) head: Bytes,
    /// The time from the hello to its answer.
    pub(super) round_trip: Duration,
    reader: Reader,
    _registered: Option<SocketGuard>,
}

/// A connection after the greetings of both sides.
pub(super) struct Established {
    pub(super) dialled: Dialled,
    /// The checksum key of the frames that this side sends.
    pub(super) send: ChecksumKey,
    pub(super) receive: ChecksumKey,
    /// The limits of the frames that the other side reads.
    pub(super) limits: FrameLimits,
}

/// A connection for sending to an admitted peer.
pub(super) struct Link {
    pub(super) stream: Arc<Wire>,
    pub(super) key: ChecksumKey,
    pub(super) replies: ReturnPath,
    /// The limits of the frames that the other side reads.
    pub(super) limits: FrameLimits,
    pub(super) _registered: Option<SocketGuard>,
    /// Counts a reverse connection against the limit of admitted ones.
    pub(super) _permit: Option<ConnectionPermit>,
}

/// Connects, encrypts the connection if `side` says how, sends a hello with `payload`, and returns the answer, unless
/// it is a refusal. Registers the socket in `sockets` before it waits, so that `stop` can interrupt it.
pub(super) fn dial(
    url: &PeerUrl,
    side: Option<Side<'_>>,
    hello: &Greeting,
    payload: Option<Bytes>,
    timeouts: DialTimeouts,
    answer_limits: FrameLimits,
    sockets: Option<&Arc<Sockets>>,
) -> Result<Dialled, DialError> {
    let stream = Arc::new(Wire::new(connect(url, timeouts.connect).map_err(DialError::Io)?));
    let registered = match sockets {
        Some(sockets) => Some(sockets.register(&stream).ok_or(DialError::Stopping)?),
        None => None,
    };

    let deadline = Instant::now() + timeouts.handshake;
    stream.set_nodelay().and(stream.set_write_timeout(timeouts.write)).map_err(DialError::Io)?;
    if let Some(side) = side {
        stream.encrypt(side, deadline).map_err(|error| DialError::Insecure(error.of_dialler()))?;
    }

    let asked = Instant::now();
    write_hello(&stream, hello, payload).map_err(DialError::Io)?;

    let mut reader = TimedReader::reader(Arc::clone(&stream), deadline);
    read_preface(&mut reader)?;

    let header = read_header(&mut reader, answer_limits).map_err(DialError::Frame)?;
    let (head, _) =
        read_body(&mut reader, &header, &mut ChecksumKey::greeting()).map_err(DialError::Frame)?;
    if header.kind == Kind::Refusal {
        return Err(DialError::Refused(Refusal::decode(&head)));
    }
    let round_trip = asked.elapsed();
    Ok(Dialled { stream, kind: header.kind, head, round_trip, reader, _registered: registered })
}

impl Dialled {
    /// Combines both greetings into the keys and limits of the connection.
    pub(super) fn establish(self, ours: &Greeting, theirs: &Greeting) -> Established {
        let (send, receive) = ChecksumKey::pair(ours.nonce, theirs.nonce);
        Established { dialled: self, send, receive, limits: theirs.limits() }
    }

    /// Turns the connection into a reader. The socket stays registered while the guard is kept.
    pub(super) fn into_reader(self) -> (Reader, Option<SocketGuard>) {
        (self.reader, self._registered)
    }
}

impl Established {
    /// Turns the connection into a link for sending.
    pub(super) fn into_link(self) -> Link {
        let Self { dialled, send, receive, limits } = self;
        Link {
            stream: dialled.stream,
            key: send,
            replies: ReturnPath::new(dialled.reader.buffer().to_vec(), receive),
            limits,
            _registered: dialled._registered,
            _permit: None,
        }
    }
}

fn write_hello(stream: &Wire, hello: &Greeting, payload: Option<Bytes>) -> io::Result<()> {
    let head = hello.encode_to_vec();
    let payloads = payload.as_slice();
    let mut bytes = PREFACE.to_vec();
    if !seal(&mut ChecksumKey::greeting(), Kind::Hello, &head, payloads, &mut bytes) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    bytes.extend_from_slice(&head);
    for payload in payloads.iter() {
        bytes.extend_from_slice(payload);
    }
    write_all(stream, &bytes)
}

/// Reads the acceptor's preface, and checks it.
fn read_preface(reader: &mut Reader) -> Result<(), DialError> {
    let mut preface = [0; PREFACE_LEN];
    reader.read_exact(&mut preface).map_err(|error| match TlsFailure::of_io(&error) {
        Some(refused) => DialError::Insecure(refused),
        None => DialError::Frame(error.into()),
    })?;

    check_preface(&preface).map_err(|error| match error {
        PrefaceError::ForeignProtocol(protocol) => DialError::ForeignProtocol(protocol),
        // The refusal has the two versions from the other side's view.
        PrefaceError::Refused(Refusal::Incompatible { ours, theirs }) => {
            DialError::Refused(Refusal::Incompatible { ours: theirs, theirs: ours })
        }
        PrefaceError::Refused(refusal) => DialError::Refused(refusal),
    })
}

/// Tries each address of the host, all within `timeout`.
fn connect(url: &PeerUrl, timeout: Duration) -> io::Result<TcpStream> {
    // The standard library gives a failed lookup no kind by which a caller could tell it.
    let resolved = url.target().to_socket_addrs();
    let resolved = resolved.map_err(|error| io::Error::new(io::ErrorKind::NotFound, error))?;

    let addresses: Vec<_> = resolved.take(4).collect();
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    let share = timeout / u32::try_from(addresses.len()).unwrap_or(1).max(1);
    for address in addresses {
        match TcpStream::connect_timeout(&address, share) {
            // An attempt to connect to an unused local port can connect to itself.
            Ok(stream) if stream.local_addr().ok() == Some(address) => {
                last = io::ErrorKind::ConnectionRefused.into();
            }
            Ok(stream) => return super::socket::adopt(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}
