//! Accepts clients with TLS.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::serve::Listener;
use oarlock_tls::{Accepts, HandshakeFault, RevocationCheck, Tls};
use parking_lot::Mutex;
use tokio::{
    io::AsyncWriteExt, net::TcpStream, runtime::Handle, sync::watch, task::JoinSet, time::timeout,
};
use tokio_rustls::TlsAcceptor;

use super::{
    RefusalCounters, Source,
    half_open::HalfOpen,
    revocations::{Revocable, refresh, watch_files},
    slots::ConnectionSlots,
    socket::{Socket, Stream},
    stream::ClientStream,
};

/// How long a handshake may take, including the wait for a connection slot, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a refused client may take to close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest number of handshakes in progress at one address. Each takes a file, and up to 64 KiB.
const MAX_HALF_OPEN: usize = 2048;
/// The first byte of a connection with TLS: a record with a handshake message (RFC 8446, 5.1). No HTTP begins so.
const TLS_HANDSHAKE: u8 = 0x16;

/// Accepts clients on one address, and lets them in after their handshake.
///
/// Each handshake runs in a task of its own. A connection takes a client's slot only after its handshake.
pub(crate) struct TlsListener {
    listener: Source,
    acceptor: Arc<Acceptor>,
    handshakes: JoinSet<Option<(Socket, SocketAddr)>>,
    workers: Handle,
}

/// The settings and limits that all handshakes at one address share.
pub(crate) struct Acceptor {
    accepts: Accepts,
    tls: Tls,
    /// Changes when the files of `tls` have.
    changes: watch::Receiver<()>,
    slots: ConnectionSlots,
    refusals: RefusalCounters,
    /// The threads share one limit, because they do not accept evenly.
    half_open: Mutex<HalfOpen>,
}

/// Why a client is not let in.
#[derive(Debug)]
enum HandshakeError {
    /// The connection broke, or belongs to a probe that only checks whether the port is open.
    Gone(io::Error),
    /// The client does not speak TLS. The socket stays open until the refusal is counted and logged.
    PlainText(TcpStream),
    /// The handshake failed. The socket still has to be closed.
    Insecure(HandshakeFault, Box<ClientStream>),
}

impl TlsListener {
    /// Accepts clients beside other threads on the same address. Handshakes run on `workers`.
    pub(crate) fn new(listener: Source, acceptor: Arc<Acceptor>, workers: Handle) -> Self {
        Self { listener, acceptor, handshakes: JoinSet::new(), workers }
    }

    fn begin(&mut self, stream: TcpStream, address: SocketAddr) {
        let mut half_open = self.acceptor.half_open.lock();
        let refusals = &self.acceptor.refusals;
        let Ok(evicted) = half_open.evict_for(address) else {
            drop(half_open);
            refusals.add("busy", address, &"too many handshakes are in progress");
            return;
        };

        let acceptor = Arc::clone(&self.acceptor);
        let handshake = async move { acceptor.accept(stream, address).await };
        half_open.insert(address, self.handshakes.spawn_on(handshake, &self.workers));
        drop(half_open);

        if let Some(idle) = evicted {
            refusals.add("replaced", idle, &"others wait, and its handshake made no progress");
        }
    }
}

impl Listener for TlsListener {
    type Io = Socket;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            tokio::select! {
                Some(ended) = self.handshakes.join_next_with_id() => {
                    let id = match &ended {
                        Ok((id, _)) => *id,
                        Err(error) => error.id(),
                    };
                    self.acceptor.half_open.lock().remove(id);
                    if let Ok((_, Some(client))) = ended {
                        return client;
                    }
                }
                (stream, address) = self.listener.accept() => self.begin(stream, address),
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

impl Acceptor {
    /// The acceptor for one address. Takes the files for handshakes out of `slots`.
    pub(crate) fn new(
        accepts: Accepts,
        tls: Tls,
        slots: ConnectionSlots,
        refusals: RefusalCounters,
        workers: &Handle,
    ) -> Self {
        let changes = watch_files(tls.clone(), workers);
        let half_open = Mutex::new(HalfOpen::new(slots.set_aside(MAX_HALF_OPEN)));
        Self { accepts, tls, changes, slots, refusals, half_open }
    }

    async fn accept(&self, stream: TcpStream, address: SocketAddr) -> Option<(Socket, SocketAddr)> {
        let check = self.tls.revocation_check();
        let entered = timeout(HANDSHAKE_TIMEOUT, async {
            let stream = self.handshake(stream).await?;
            Ok((stream, self.slots.take().await))
        });

        match entered.await {
            Ok(Ok((stream, slot))) => {
                let revocable = self.revocable(&stream, check);
                let mut socket = Socket::new(stream, slot);
                socket.revocable = revocable;
                return Some((socket, address));
            }
            Ok(Err(HandshakeError::PlainText(socket))) => {
                let fault = HandshakeFault::NotTls;
                self.refusals.add(fault.label(), address, &fault);
                drop(socket);
            }
            Ok(Err(HandshakeError::Insecure(fault, socket))) => {
                self.refusals.add(fault.label(), address, &fault);
                let _ = timeout(CLOSE_TIMEOUT, close(*socket)).await;
            }
            Ok(Err(HandshakeError::Gone(error))) => {
                log::debug!(
                    target: "oarlock_server::tls::listener",
                    "the client at {address} has gone during the handshake: {error}"
                );
            }
            Err(_) => {
                let reason =
                    format!("its handshake took more than {} s", HANDSHAKE_TIMEOUT.as_secs());
                self.refusals.add("timeout", address, &reason);
            }
        }
        None
    }

    fn revocable(&self, stream: &Stream, check: Option<RevocationCheck>) -> Option<Box<Revocable>> {
        let Stream::Tls(stream) = stream else { return None };
        let check = check?;
        let chain = stream.get_ref().1.peer_certificates()?.to_vec();
        Some(Box::new(Revocable { check, chain, changes: self.changes.clone() }))
    }

    async fn handshake(&self, stream: TcpStream) -> Result<Stream, HandshakeError> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(HandshakeError::Gone(io::ErrorKind::UnexpectedEof.into()));
        }
        if first != [TLS_HANDSHAKE] {
            return match self.accepts {
                Accepts::Either => Ok(Stream::Plain(ClientStream::new(stream))),
                _ => Err(HandshakeError::PlainText(stream)),
            };
        }

        refresh(&self.tls).await;
        let acceptor = TlsAcceptor::from(self.tls.acceptor());
        match acceptor.accept(ClientStream::new(stream)).into_fallible().await {
            Ok(stream) => Ok(Stream::Tls(Box::new(stream))),
            Err((error, socket)) => match HandshakeFault::of_io(&error) {
                Some(fault) => Err(HandshakeError::Insecure(fault, Box::new(socket))),
                None => Err(HandshakeError::Gone(error)),
            },
        }
    }
}

/// Closes a connection so that the client can read the TLS alert. If input were left unread, the system would drop the
/// sent data.
async fn close(mut socket: ClientStream) -> io::Result<()> {
    socket.shutdown().await?;
    tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        Self::Gone(error)
    }
}
