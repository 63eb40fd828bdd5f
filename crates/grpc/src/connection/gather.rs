//! Gathers the frames of answers into larger writes.
//!
//! `h2` writes and flushes each DATA frame of 256 bytes or more on its own, and most clients allow frames of only
//! 16 KiB. So a connection collects these frames while it is polled, and sends them at the end of that poll (S9).
//!
//! This module does not know the memory of answers. What the socket takes says nothing about a client's reading,
//! because it may be only the replies to pings (S7).

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most bytes that a connection holds.
const BUFFER_BYTES: usize = 128 << 10;

/// The buffers of the process, 8 MiB in all. A connection keeps one between its polls only while its socket is full.
pub(super) static BUFFERS: LazyLock<BufferPool> = LazyLock::new(|| BufferPool::new(64));

/// The buffers that no connection uses. Each gets its memory at its first use, and the last one returned is used first.
pub(super) struct BufferPool(Mutex<Vec<VecDeque<u8>>>);

impl BufferPool {
    fn new(buffers: usize) -> Self {
        Self(Mutex::new(vec![VecDeque::new(); buffers]))
    }

    fn take(&self) -> Option<VecDeque<u8>> {
        let mut buffer = self.0.lock().pop()?;
        buffer.reserve_exact(BUFFER_BYTES);
        Some(buffer)
    }

    fn give_back(&self, mut buffer: VecDeque<u8>) {
        buffer.clear();
        self.0.lock().push(buffer);
    }
}

/// A socket that holds long frames back until [`send`](Self::send) is called, its buffer is full, or it is shut down.
///
/// `h2` gives no access to its socket, so the connection keeps a clone. Both are used by the same task.
pub(super) struct Gathering<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    socket: T,
    pool: &'static BufferPool,
    /// The bytes that the socket has not taken yet. Without a buffer, writes go straight to the socket.
    buffer: Option<VecDeque<u8>>,
    /// The error of a [`Gathering::send`], until `h2` has been told.
    failure: Option<io::Error>,
}

impl<T: AsyncWrite + Unpin> Gathering<T> {
    pub(super) fn new(socket: T, pool: &'static BufferPool) -> Self {
        Self(Arc::new(Mutex::new(State { socket, pool, buffer: None, failure: None })))
    }

    /// Offers the gathered bytes to the socket. Call it at the end of each poll of the connection.
    ///
    /// The task is woken when the socket can take the rest, or has failed. The next flush then returns the error.
    pub(super) fn send(&self, cx: &mut Context<'_>) {
        let mut state = self.0.lock();
        if let Poll::Ready(Err(error)) = state.poll_send(cx) {
            state.failure = Some(error);
            cx.waker().wake_by_ref();
        }

        if let Some(buffer) = state.buffer.take_if(|buffer| buffer.is_empty()) {
            state.pool.give_back(buffer);
        }
    }
}

impl<T> Clone for Gathering<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: AsyncWrite + Unpin> State<T> {
    /// Writes as much as the socket takes. Ready when everything is written and flushed.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_failure()?;
        loop {
            // TLS has a buffer of its own. A write that finds it full is refused, even if the socket then makes room.
            let flushed = Pin::new(&mut self.socket).poll_flush(cx)?;
            let Some(buffer) = self.buffer.as_mut().filter(|buffer| !buffer.is_empty()) else {
                return flushed.map(Ok);
            };

            let (front, back) = buffer.as_slices();
            let slices = [IoSlice::new(front), IoSlice::new(back)];
            let sent = ready!(Pin::new(&mut self.socket).poll_write_vectored(cx, &slices))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            buffer.drain(..sent);
        }
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // A long frame comes in two slices. `h2` gathers all other frames itself, and writes them as one.
        if self.buffer.is_none() && slices.len() > 1 {
            self.buffer = self.pool.take();
        }
        if self.buffer.as_ref().is_some_and(|buffer| buffer.len() == BUFFER_BYTES) {
            // Any room counts. An answer that waited for an empty buffer would make its slow reader look stalled (S7).
            let _ = self.poll_send(cx)?;
        }

        let Some(buffer) = &mut self.buffer else {
            return Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        };
        let before = buffer.len();
        if before == BUFFER_BYTES {
            return Poll::Pending;
        }

        for slice in slices {
            let room = BUFFER_BYTES - buffer.len();
            buffer.extend(&slice[..slice.len().min(room)]);
        }
        Poll::Ready(Ok(buffer.len() - before))
    }

    fn check_failure(&mut self) -> io::Result<()> {
        self.failure.take().map_or(Ok(()), Err)
    }
}

impl<T> Drop for State<T> {
    fn drop(&mut self) {
        if let Some(buffer) = self.buffer.take() {
            self.pool.give_back(buffer);
        }
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gathering<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().socket.is_write_vectored()
    }

    /// Leaves the gathered bytes to [`Gathering::send`].
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        state.check_failure()?;
        if state.buffer.is_some() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut state.socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_send(cx))?;
        Pin::new(&mut state.socket).poll_shutdown(cx)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gathering<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(cx, buf)
    }
}

#[cfg(test)]
mod tests;
