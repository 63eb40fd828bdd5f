//! Accepts connections, and makes the acceptor's half of the handshake.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use rustix::io::Errno;

use super::Accepts;
use super::dial::Link;
use super::half_open::HalfOpenGuard;
use super::inbound::{self, Connection, ConnectionSlot};
use super::lane;
use super::net::{
    Reader, ReturnPath, TimedReader, close_gracefully, refuse, write_all, write_frame,
};
use super::reverse::Accepted;
use super::secure;
use super::shared::{ConnectionPermit, TransportState};
use super::socket::adopt;
use super::wire::{TlsFailure, Wire};
use crate::codec::{
    ChecksumKey, ForeignProtocol, FrameError, FrameLimits, Greeting, Kind, PREFACE, PREFACE_LEN,
    PrefaceError, Purpose, check_preface, read_body, read_header, seal,
};
use crate::counters::increment;
use crate::log;
use crate::{Handler, Lane, PeerInfo, Refusal};

/// The pause after `accept` itself failed, for instance for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The first byte of a TLS connection: a record with a part of the handshake (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// The thread of a listener. Runs until the transport stops.
pub(super) fn run(shared: &Arc<TransportState>, listener: &TcpListener, accepts: Accepts) {
    while !shared.threads.is_stopping() {
        match listener.accept().and_then(|(stream, from)| Ok((adopt(stream)?, from))) {
            Ok((stream, from)) => begin(shared, stream, from, accepts),
            Err(_) if shared.threads.is_stopping() => {}
            Err(error) => {
                if shared.claim_log_line("accept", 0) {
                    log::error!("cannot accept connections from peers, and tries again: {error}");
                }
                if shared.threads.sleep(ACCEPT_PAUSE) {
                    return;
                }
            }
        }
    }
}

/// Wakes a thread that waits in `accept`. If the process has no descriptor for that, it tries again until `deadline`.
pub(super) fn wake(listener: SocketAddr, deadline: Instant) {
    let mut address = listener;
    if address.ip().is_unspecified() {
        let loopback: std::net::IpAddr = if address.is_ipv4() {
            [127, 0, 0, 1].into()
        } else {
            std::net::Ipv6Addr::LOCALHOST.into()
        };
        address.set_ip(loopback);
    }

    // After any other failure, another process is connecting at this moment, which also wakes the thread.
    while let Err(error) = TcpStream::connect_timeout(&address, Duration::from_millis(200))
        && matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE))
        && Instant::now() < deadline
    {
        std::thread::sleep(ACCEPT_PAUSE);
    }
}

fn begin(shared: &Arc<TransportState>, stream: TcpStream, from: SocketAddr, accepts: Accepts) {
    if shared.threads.is_stopping() {
        return;
    }
    shared.counters.update(|stats| stats.accepted += 1);

    let stream = Arc::new(Wire::new(stream));
    let max = shared.options.max_half_open;
    let Some(half_open) = shared.half_open.enter(from.ip(), Some(Arc::clone(&stream)), max) else {
        shared.record_refusal(0, &Refusal::Busy);
        // The socket is new and its buffer empty, so this does not block.
        if accepts != Accepts::Tls && stream.set_nonblocking(true).is_ok() {
            let _ = write_all(&stream, &PREFACE);
            let busy = Refusal::Busy.encode();
            let _ = write_frame(&stream, &mut ChecksumKey::greeting(), Kind::Refusal, &busy);
        }
        return;
    };

    let serving = Arc::clone(shared);
    let spawned = shared.threads.spawn("oarlock-in".into(), move || {
        serve(&serving, &stream, from, accepts, half_open);
    });
    if let Err(error) = spawned
        && !shared.threads.is_stopping()
        && shared.claim_log_line("thread", 0)
    {
        log::error!("closed a connection from a peer, because no thread can be started: {error}");
    }
}

/// The result of a valid hello.
enum Incoming {
    Peer(Connection),
    /// A peer that wants to receive on this connection.
    Reverse(Accepted, Link),
    Query {
        kind: String,
        payload: Bytes,
    },
}

/// Why a connection is refused before it is admitted.
enum HelloError {
    ForeignProtocol(ForeignProtocol),
    Insecure(TlsFailure),
    Frame(FrameError),
    Refused(u64, Refusal),
}

impl From<FrameError> for HelloError {
    fn from(error: FrameError) -> Self {
        Self::Frame(error)
    }
}

fn serve(
    shared: &Arc<TransportState>,
    stream: &Arc<Wire>,
    from: SocketAddr,
    accepts: Accepts,
    half_open: HalfOpenGuard,
) {
    let Some(_registered) = shared.sockets.register(stream) else { return };
    let Some(handler) = shared.handler.get() else { return };
    let write_timeout = shared.options.write_timeout;
    if stream.set_nodelay().and(stream.set_write_timeout(write_timeout)).is_err() {
        return; // the other side has closed it
    }

    let deadline = Instant::now() + shared.options.handshake_timeout;
    let greeted = encrypt(shared, stream, accepts, deadline).and_then(|()| {
        let reader = TimedReader::reader(Arc::clone(stream), deadline);
        greet(shared, handler, stream, reader)
    });
    match greeted {
        Ok(Incoming::Peer(connection)) => {
            drop(half_open);
            inbound::serve(shared, handler, connection);
        }
        Ok(Incoming::Reverse(accepted, link)) => {
            drop(half_open);
            match accepted {
                Accepted::Lane(reverse) => lane::run_reverse(shared, &reverse, link),
                Accepted::Snapshot(peer) => peer.reverse_snapshot.arrive(link),
            }
        }
        Ok(Incoming::Query { kind, payload }) => {
            drop(half_open);
            answer(shared, handler, stream, &kind, payload);
        }
        Err(error) => refuse_hello(shared, stream, from, error),
    }
}

/// Makes the handshake for TLS (C2), if the listener demands it, or accepts it and the other side begins one.
fn encrypt(
    shared: &TransportState,
    stream: &Wire,
    accepts: Accepts,
    deadline: Instant,
) -> Result<(), HelloError> {
    if accepts == Accepts::PlainText {
        return Ok(());
    }
    match stream.first_byte(deadline).map_err(FrameError::from)? {
        Some(TLS_HANDSHAKE) => {}
        Some(_) if accepts == Accepts::Either => return Ok(()),
        Some(_) => return Err(HelloError::ForeignProtocol(ForeignProtocol::PlainText)),
        None => return Err(FrameError::Closed.into()),
    }
    let Some(side) = secure::accepting(&shared.options) else { return Ok(()) }; // checked when it was created
    stream.encrypt(side, deadline).map_err(HelloError::Insecure)
}

/// Reads the hello and checks it. For a peer, it also sends `Welcome`.
fn greet(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    stream: &Arc<Wire>,
    mut reader: Reader,
) -> Result<Incoming, HelloError> {
    let mut preface = [0; PREFACE_LEN];
    read_preface(&mut reader, &mut preface)?;
    check_preface(&preface).map_err(|error| match error {
        PrefaceError::ForeignProtocol(protocol) => HelloError::ForeignProtocol(protocol),
        PrefaceError::Refused(refusal) => HelloError::Refused(0, refusal),
    })?;

    let header = read_header(&mut reader, FrameLimits::HANDSHAKE)?;
    if header.kind != Kind::Hello {
        return Err(HelloError::Frame(FrameError::Malformed("expected a hello")));
    }
    let (head, mut payloads) = read_body(&mut reader, &header, &mut ChecksumKey::greeting())?;
    let (purpose, theirs) =
        Greeting::read(&head).map_err(|refusal| HelloError::Refused(0, refusal))?;
    if purpose == Purpose::Query {
        return Ok(Incoming::Query {
            kind: theirs.query,
            payload: payloads.pop().unwrap_or_default(),
        });
    }

    let from = theirs.from;
    let refused = |refusal| HelloError::Refused(from, refusal);
    let is_verified = stream.secure().is_some() && secure::verifies_peers(&shared.options);
    let info = PeerInfo { is_anonymous: !is_verified, ..theirs.clone().into_info() };
    if (theirs.cluster, theirs.to) != (shared.identity.cluster, shared.identity.id) {
        handler.misdirected(&info, theirs.to);
    }
    shared.identity.check_dialler(theirs.cluster, from, theirs.to).map_err(refused)?;
    theirs.check_group().map_err(refused)?;
    theirs.check_release().map_err(refused)?;

    let removals = shared.removals.load(Ordering::Acquire);
    admit(shared, handler, stream, &info).map_err(refused)?;
    if purpose.is_reverse() {
        return accept_reverse(shared, handler, stream, reader, purpose, &theirs);
    }

    // An admitted peer replaces its earlier connection. Nothing is received on the new one until the old one has ended.
    let slot = shared.slot(from, purpose);
    let number = slot.take(stream);
    let timeout = shared.options.handshake_timeout;
    let Some(guard) = ConnectionSlot::wait(&slot, number, timeout) else {
        return Err(refused(Refusal::Busy));
    };
    let Some(permit) = ConnectionPermit::admitted(shared) else {
        return Err(refused(Refusal::Busy));
    };
    // If a peer is removed or listed after this check, its connection is closed or checked. If one was before, check
    // the peer again.
    if shared.removals.load(Ordering::Acquire) != removals {
        admit(shared, handler, stream, &info).map_err(refused)?;
    }

    shared.counters.admit_peer(from);
    let opens_reverse = purpose == Purpose::Lane(Lane::Message);
    guard.set_opens_reverse(opens_reverse);
    let (receive, send) = welcome(shared, handler, stream, purpose, &theirs)?;
    reader.get_mut().alive().key = send;
    if purpose == Purpose::Lane(Lane::Message)
        && let Some(peer) = shared.peer(from)
    {
        peer.dialled_in();
    }
    Ok(Incoming::Peer(Connection {
        id: from,
        purpose,
        stream: Arc::clone(stream),
        reader,
        receive,
        opens_reverse,
        _permit: permit,
        guard,
    }))
}

/// Checks the peer's certificate, if the connection has TLS, and then asks the handler.
fn admit(
    shared: &TransportState,
    handler: &Arc<dyn Handler>,
    stream: &Wire,
    peer: &PeerInfo,
) -> Result<(), Refusal> {
    if let Some(secure) = stream.secure() {
        shared.check_certificate(secure, peer.id, &peer.urls)?;
    }
    handler.admit(peer)
}

/// Welcomes a peer that wants to receive, if this side has asked for that connection.
fn accept_reverse(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    stream: &Arc<Wire>,
    reader: Reader,
    purpose: Purpose,
    theirs: &Greeting,
) -> Result<Incoming, HelloError> {
    let busy = || HelloError::Refused(theirs.from, Refusal::Busy);
    let permit = ConnectionPermit::admitted(shared).ok_or_else(busy)?;
    let accepted = Accepted::take(shared, theirs.from, purpose, stream).ok_or_else(busy)?;

    let (back, key) = welcome(shared, handler, stream, purpose, theirs)?;
    let link = Link {
        stream: Arc::clone(stream),
        key,
        replies: ReturnPath::new(reader.buffer().to_vec(), back),
        limits: theirs.limits(),
        _registered: shared.sockets.register(stream),
        _permit: Some(permit),
    };
    Ok(Incoming::Reverse(accepted, link))
}

/// Sends `Welcome`. Returns the checksum keys of the dialler's frames and of this side's.
fn welcome(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    stream: &Wire,
    purpose: Purpose,
    theirs: &Greeting,
) -> Result<(ChecksumKey, ChecksumKey), HelloError> {
    let ours = shared
        .greeting(handler, purpose, theirs.from)
        .map_err(|refusal| HelloError::Refused(theirs.from, refusal))?;
    let mut welcome = PREFACE.to_vec();
    let head = ours.encode_to_vec();
    if !seal::<&[u8]>(&mut ChecksumKey::greeting(), Kind::Welcome, &head, &[], &mut welcome) {
        return Err(HelloError::Refused(theirs.from, Refusal::Busy));
    }
    welcome.extend_from_slice(&head);
    write_all(stream, &welcome).map_err(FrameError::Io)?;
    Ok(ChecksumKey::pair(theirs.nonce, ours.nonce))
}

fn read_preface(reader: &mut Reader, preface: &mut [u8; PREFACE_LEN]) -> Result<(), FrameError> {
    let mut have = 0;
    while have < PREFACE_LEN {
        match reader.read(&mut preface[have..]) {
            Ok(0) if have == 0 => return Err(FrameError::Closed),
            Ok(0) => return Err(FrameError::Truncated),
            Ok(count) => have += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// The answer to HTTP. etcd serves `/members` and `/version` on its peer port too, so some of its clients ask here.
const NO_HTTP: &str = "use a client URL, which Patroni's `srv` finds in _etcd-client records: this port speaks \
    Oarlock's peer protocol, not HTTP\n";

/// The same advice for the log, since such clients seldom show the answer.
const HTTP_ADVICE: &str =
    "; if it is a client, give it a client URL, or _etcd-client records for Patroni's `srv`";

fn refuse_hello(shared: &TransportState, stream: &Wire, from: SocketAddr, error: HelloError) {
    let refusal = match error {
        HelloError::ForeignProtocol(protocol) => {
            record_foreign_protocol(shared, from, protocol);
            if protocol == ForeignProtocol::Http {
                answer_http(stream);
            }
            if protocol != ForeignProtocol::PlainText {
                return;
            }
            Refusal::Protocol { reason: "this port demands TLS: use its https URL".to_owned() }
        }
        // Founders that start together give up their first queries, which wait in the listener's queue until then.
        HelloError::Insecure(TlsFailure::Io(error))
            if error.kind() == io::ErrorKind::UnexpectedEof =>
        {
            return shared.record_fault(0, &FrameError::Closed);
        }
        HelloError::Insecure(TlsFailure::Io(error)) => {
            return shared.record_fault(0, &error.into());
        }
        HelloError::Insecure(TlsFailure::Refused { label, reason }) => {
            shared.counters.update(|stats| increment(&mut stats.faults, label));
            if shared.claim_log_line(label, 0) {
                log::warn!("refused a connection from {from}: {reason}");
            }
            return close_gracefully(stream); // so that the other side can read why
        }
        HelloError::Frame(error) => {
            shared.record_fault(0, &error);
            if error.label().is_none() {
                return; // the other side has gone
            }
            Refusal::Protocol { reason: error.to_string() }
        }
        HelloError::Refused(id, refusal) => {
            shared.record_refusal(id, &refusal);
            if matches!(refusal, Refusal::Rejected { .. } | Refusal::NoSecret)
                && let Some(peer) = shared.peer(id)
            {
                peer.lane(Lane::Message).dial_back();
            }
            refusal
        }
    };

    if write_all(stream, &PREFACE).is_ok() {
        refuse(stream, &mut ChecksumKey::greeting(), &refusal);
    }
}

/// Counts and logs a connection with another protocol.
fn record_foreign_protocol(shared: &TransportState, from: SocketAddr, protocol: ForeignProtocol) {
    shared.counters.update(|stats| increment(&mut stats.faults, protocol.label()));
    if shared.claim_log_line(protocol.label(), 0) {
        let advice = if protocol == ForeignProtocol::Http { HTTP_ADVICE } else { "" };
        log::warn!("closed a connection from {from} to the peer port: it {protocol}{advice}");
    }
}

fn answer_http(stream: &Wire) {
    let len = NO_HTTP.len();
    let head = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n";
    let answer = format!("{head}Content-Length: {len}\r\n\r\n{NO_HTTP}");
    if write_all(stream, answer.as_bytes()).is_ok() {
        close_gracefully(stream);
    }
}

/// Answers a query. The handler may take long.
fn answer(
    shared: &Arc<TransportState>,
    handler: &Arc<dyn Handler>,
    stream: &Wire,
    kind: &str,
    payload: Bytes,
) {
    let permit =
        ConnectionPermit::acquire(shared, |shared| &shared.queries, shared.options.max_queries);
    let answer = match permit {
        Some(_) => handler.query(kind, payload).ok_or(Refusal::NoAnswer),
        None => Err(Refusal::Busy),
    };

    let mut key = ChecksumKey::greeting();
    if write_all(stream, &PREFACE).is_err() {
        return;
    }
    match answer {
        Ok(answer) => {
            shared.counters.update(|stats| stats.queries += 1);
            if write_frame(stream, &mut key, Kind::Answer, &answer).is_ok() {
                close_gracefully(stream);
            }
        }
        Err(refusal) => {
            shared.counters.refused(&refusal);
            refuse(stream, &mut key, &refusal);
        }
    }
}
