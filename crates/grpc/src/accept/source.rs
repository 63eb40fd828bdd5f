//! Listening sockets of either family.

use std::{
    io,
    net::{self, Ipv4Addr, SocketAddr},
    os::{fd::OwnedFd, unix},
    time::Duration,
};

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::plain::prepare;
use crate::{
    LimitWarning,
    guest::{adopt, end_listener},
};

/// The pause after `accept` has failed, for instance for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

static NOT_ACCEPTED: LimitWarning = LimitWarning::new();

/// The address under which the clients of a Unix socket are counted and logged.
const UNIX_CLIENT: SocketAddr = SocketAddr::new(net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A bound socket, which takes no connections until [`listen`](Self::listen) is called. Linux refuses them meanwhile.
/// macOS drops those to a port, so a client waits until its system tries again.
#[derive(Debug)]
pub enum ListenSocket {
    /// On a port.
    Tcp(net::TcpListener),
    /// In a file.
    Unix(unix::net::UnixListener),
}

/// A [`ListenSocket`] in the runtime of one thread.
pub(crate) enum Source {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Source {
    /// # Errors
    /// The system's error, if the socket cannot be shared or made asynchronous.
    pub(crate) fn new(socket: &ListenSocket) -> io::Result<Self> {
        match socket {
            ListenSocket::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                TcpListener::from_std(listener.try_clone()?).map(Self::Tcp)
            }
            ListenSocket::Unix(listener) => {
                listener.set_nonblocking(true)?;
                UnixListener::from_std(listener.try_clone()?).map(Self::Unix)
            }
        }
    }

    /// The next connection, with its options set. Can be cancelled without losing one.
    pub(super) async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            let error = match self.try_accept().await {
                Ok(accepted) => return accepted,
                Err(error) => error,
            };
            match error.kind() {
                // The client has gone already.
                io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset => continue,
                // Another thread has ended the listener, since the server stops.
                io::ErrorKind::InvalidInput => {}
                _ => NOT_ACCEPTED.log(format_args!(
                    "cannot accept clients, and tries again: {error}; if descriptors are lacking, raise their limit"
                )),
            }
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }

    async fn try_accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                prepare(&stream, address);
                Ok((adopt(stream)?, address))
            }
            Self::Unix(listener) => Ok((adopt(as_tcp(listener.accept().await?.0)?)?, UNIX_CLIENT)),
        }
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Unix(_) => Ok(UNIX_CLIENT),
        }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        match self {
            Self::Tcp(listener) => end_listener(listener),
            Self::Unix(listener) => end_listener(listener),
        }
    }
}

/// Reading, writing, peeking and closing are the same calls for every stream socket, so one type serves.
pub(crate) fn as_tcp(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}
