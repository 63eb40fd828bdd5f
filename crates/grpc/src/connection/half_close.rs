//! Answers an HTTP/1 `GET` whose client has closed its sending side, as `nc -N` and socat do.
//!
//! The end of input looks the same if the client has died, and hyper then drops the request. A call that waits for a
//! lock relies on that (T6), so hyper's `half_close` stays off. Only after a `GET` is the end hidden from hyper, and
//! the connection ends once its answer is sent.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};

use axum::http::Method;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
};

/// What the socket and the service of one connection share.
#[derive(Default)]
pub(super) struct EndOfInput {
    is_held_back: AtomicBool,
    arrived: Notify,
}

impl EndOfInput {
    /// Notes the request that is answered next. No route for a safe method may wait for a body, or for other clients.
    pub(super) fn note_request(&self, method: &Method) {
        self.is_held_back.store(method.is_safe(), Ordering::Relaxed);
    }

    /// Resolves when the end has been held back. The caller then has to end the connection gracefully.
    pub(super) async fn held_back(&self) {
        self.arrived.notified().await;
    }
}

/// A socket that holds back the end of its input.
pub(super) struct HalfClosable<T> {
    pub(super) inner: T,
    pub(super) end: Arc<EndOfInput>,
}

impl<T: AsyncRead + Unpin> AsyncRead for HalfClosable<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.inner).poll_read(cx, buf));
        let has_ended = match &read {
            Ok(()) => buf.filled().len() == before,
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof, // TLS without `close_notify`
        };

        if has_ended && self.end.is_held_back.load(Ordering::Relaxed) {
            self.end.arrived.notify_one();
            return Poll::Pending;
        }
        Poll::Ready(read)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for HalfClosable<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
