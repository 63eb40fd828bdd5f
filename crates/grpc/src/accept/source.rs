//! Listening sockets of either family.

use std::{
    io,
    net::{self, Ipv4Addr, SocketAddr},
    os::{fd::OwnedFd, unix},
};

use axum::serve::Listener;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::plain::prepare;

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
            let (stream, _) = match self {
                Self::Tcp(listener) => {
                    let (stream, address) = Listener::accept(listener).await;
                    prepare(&stream, address);
                    return (stream, address);
                }
                Self::Unix(listener) => Listener::accept(listener).await,
            };
            match as_tcp(stream) {
                Ok(stream) => return (stream, UNIX_CLIENT),
                Err(error) => log::warn!(
                    target: "oarlock_server::clients",
                    "cannot serve a client of a Unix socket: {error}"
                ),
            }
        }
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Unix(_) => Ok(UNIX_CLIENT),
        }
    }
}

/// Reading, writing, peeking and closing are the same calls for every stream socket, so one type serves.
pub(crate) fn as_tcp(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}
