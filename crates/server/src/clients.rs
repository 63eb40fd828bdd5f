//! Accepts connections of clients, and limits their number. This module knows nothing of HTTP.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::serve::Listener;
use rustix::{
    net::sockopt,
    process::{Resource, Rlimit, getrlimit, setrlimit},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use crate::{
    exit::{Failure, Kind},
    tls::Stream,
};

/// Open files that are reserved for the log, snapshots and peers, as in etcd (`reservedInternalFDNum`). If the log
/// cannot open its next segment, the member ends.
const RESERVED_FILES: u64 = 150;

/// The time without traffic after which TCP checks whether the client's machine is reachable.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// How long that machine may take to answer.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How many probes are sent in that time.
const KEEPALIVE_PROBES: u32 = 4;
/// How long sent data may stay unacknowledged. The system treats a client that vanished and one that stopped reading
/// alike.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED: Duration = Duration::from_secs(30);

/// The limit of simultaneous client connections, over all addresses.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionSlots(Arc<Semaphore>);

impl ConnectionSlots {
    /// The limit of open files of this process, without the reserved ones. First raises the soft limit to the hard one,
    /// as Go's runtime does for etcd.
    ///
    /// # Errors
    /// The limit leaves no file for clients (exit 64).
    pub(crate) fn of_this_process() -> Result<Self, Failure> {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let raised = Rlimit { current: maximum, maximum };
        let limit = match setrlimit(Resource::Nofile, raised) {
            Ok(()) => maximum,
            Err(error) => {
                log::debug!(
                    "cannot raise the limit of open files from {current:?} to {maximum:?}: {error}"
                );
                current
            }
        };
        let Some(limit) = limit else { return Ok(Self::new(u64::MAX)) };
        match limit.checked_sub(RESERVED_FILES) {
            Some(places @ 1..) => Ok(Self::new(places)),
            _ => Err(Failure::new(
                Kind::Usage,
                format_args!(
                    "this process may have {limit} files open, and needs more than {RESERVED_FILES}"
                ),
            )
            .help("raise the limit: ulimit -n, or LimitNOFILE= in a systemd unit")),
        }
    }

    pub(crate) fn new(places: u64) -> Self {
        let places = usize::try_from(places).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self(Arc::new(Semaphore::new(places)))
    }

    /// Removes slots, to use their files for another purpose: at most `wanted`, and at most a quarter of the free ones.
    /// Returns their number.
    pub(crate) fn set_aside(&self, wanted: usize) -> usize {
        self.0.forget_permits(wanted.min(self.0.available_permits() / 4))
    }

    /// Waits for a slot. `None` means a closed semaphore, which never happens.
    pub(crate) async fn take(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).acquire_owned().await.ok()
    }
}

/// Accepts clients on one address. When all slots are taken, new connections wait in the system's queue.
pub(crate) struct Clients {
    listener: TcpListener,
    places: ConnectionSlots,
}

impl Clients {
    /// # Errors
    /// The system's error, if the socket cannot be made asynchronous.
    pub(crate) fn new(
        listener: std::net::TcpListener,
        places: ConnectionSlots,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { listener: TcpListener::from_std(listener)?, places })
    }
}

impl Listener for Clients {
    type Io = Client;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        let place = self.places.take().await;
        let (stream, address) = Listener::accept(&mut self.listener).await;
        prepare(&stream, address);
        (admit(Stream::Plain(stream), place), address)
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

/// Sets the options of a new connection.
pub(crate) fn prepare(stream: &TcpStream, address: SocketAddr) {
    // An answer is often one small frame, and must not wait for another one.
    drop(stream.set_nodelay(true));
    if let Err(error) = set_keepalive(stream) {
        log::debug!(
            "no keepalive for the client at {address}, so its loss will not be noticed: {error}"
        );
    }
}

/// Makes the system close the connection within half a minute after a client vanished, so that its place, its requests
/// and their answers are freed.
///
/// This uses TCP's keepalive instead of HTTP/2's, which etcd uses (after two hours): the client's machine answers, even
/// if the client itself is busy or its network slow.
fn set_keepalive(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_TIMEOUT / KEEPALIVE_PROBES)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(stream, UNACKNOWLEDGED.as_millis() as u32)?;
    sockopt::set_socket_keepalive(stream, true)
}

/// The connection of a client that was let in.
pub(crate) type Client = Placed<Stream>;

pub(crate) fn admit(stream: Stream, place: Option<OwnedSemaphorePermit>) -> Client {
    Placed { stream, _place: place }
}

/// A connection that frees its slot when it is dropped.
#[derive(Debug)]
pub(crate) struct Placed<T> {
    stream: T,
    _place: Option<OwnedSemaphorePermit>,
}

impl<T: AsyncRead + Unpin> AsyncRead for Placed<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Placed<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_vanishes_is_noticed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let mut clients = Clients::new(listener, ConnectionSlots::new(2)).expect("listens");
        let _client = TcpStream::connect(address).await.expect("connects");
        let place = clients.places.0.available_permits();
        let (io, _) = clients.accept().await;
        assert_eq!(clients.places.0.available_permits(), place - 1);
        drop(io);
        assert_eq!(clients.places.0.available_permits(), place);

        let (listener, mut accepted) = (clients.listener, None);
        let _client = TcpStream::connect(address).await.expect("connects");
        while accepted.is_none() {
            accepted = listener.accept().await.ok();
        }
        let (stream, _) = accepted.expect("accepted");
        set_keepalive(&stream).expect("the system can");
        assert!(sockopt::socket_keepalive(&stream).expect("asks"));
        assert_eq!(sockopt::tcp_keepidle(&stream).expect("asks"), KEEPALIVE_INTERVAL);
        assert_eq!(sockopt::tcp_keepcnt(&stream).expect("asks"), KEEPALIVE_PROBES);
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&stream), Ok(UNACKNOWLEDGED.as_millis() as u32));
        assert!(KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT <= Duration::from_secs(30));
    }
}
