//! A client's connection, encrypted or not.

use std::{
    io,
    os::fd::{AsRawFd, RawFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use oarlock_tls::Certificate;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::OwnedSemaphorePermit,
};
use tokio_rustls::server::TlsStream;

use super::{Outflow, revocations::Revocable, stream::ClientStream};

/// An accepted connection. Dropping it frees its slot.
#[derive(Debug)]
pub(crate) struct Socket {
    stream: Stream,
    /// Set on a port with a revocation list, until the connection takes it.
    pub(crate) revocable: Option<Box<Revocable>>,
    _slot: Option<OwnedSemaphorePermit>,
}

/// A client's connection, after the handshake if there is one.
#[derive(Debug)]
pub(super) enum Stream {
    Plain(ClientStream),
    Tls(Box<TlsStream<ClientStream>>),
}

impl Socket {
    pub(super) fn new(stream: Stream, slot: Option<OwnedSemaphorePermit>) -> Self {
        Self { stream, revocable: None, _slot: slot }
    }

    fn beneath_tls(&self) -> &ClientStream {
        match &self.stream {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) => stream.get_ref().0,
        }
    }

    pub(crate) fn outflow(&self) -> Arc<Outflow> {
        Arc::clone(self.beneath_tls().outflow())
    }

    /// The common name in the client's certificate. rustls keeps a certificate only after it has verified it.
    pub(crate) fn certificate_name(&self) -> Option<String> {
        let Stream::Tls(stream) = &self.stream else { return None };
        Certificate::of_peer(stream.get_ref().1.peer_certificates())?.common_name()
    }
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        self.beneath_tls().as_raw_fd()
    }
}

/// Calls a method of the stream inside.
macro_rules! inner {
    ($stream:expr, $method:ident($($argument:expr),*)) => {
        match &mut $stream.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).$method($($argument),*),
            Stream::Tls(stream) => Pin::new(stream).$method($($argument),*),
        }
    };
}

impl AsyncRead for Socket {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        inner!(self, poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    #[inline]
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        inner!(self, poll_write(cx, buf))
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, poll_flush(cx))
    }

    #[inline]
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        inner!(self, poll_shutdown(cx))
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        inner!(self, poll_write_vectored(cx, bufs))
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(stream) => stream.is_write_vectored(),
            Stream::Tls(stream) => stream.is_write_vectored(),
        }
    }
}
