//! Counts the open streams and the unread input of an HTTP/2 connection. `h2` tells neither.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
    task::Waker,
};

use bytes::Bytes;
use tokio::sync::Notify;

/// The connection's window grows by this many bytes for as many unread ones.
const WINDOW_STEP: usize = 1 << 20;

/// The load of an HTTP/2 connection. The requests that go to the routes have a clone in their extensions.
#[derive(Clone, Debug)]
pub struct ConnectionLoad(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    max_streams: u32,
    streams: AtomicU32,
    half_full: Notify,
    /// The bytes that have left `h2`, and still take a part of its windows.
    unread: AtomicUsize,
    /// The task of the connection.
    connection: Waker,
}

/// Counts a stream until this is dropped.
#[derive(Debug)]
pub(super) struct OpenStream(Arc<Counts>);

/// Counts the unread input of a stream until this is dropped.
pub(super) struct UnreadInput {
    counts: Arc<Counts>,
    bytes: usize,
}

impl ConnectionLoad {
    /// The load of the connection that the calling task serves.
    pub(super) async fn of_this_task(max_streams: u32) -> Self {
        let connection = std::future::poll_fn(|cx| cx.waker().clone().into()).await;
        Self(Arc::new(Counts {
            max_streams,
            streams: AtomicU32::new(0),
            half_full: Notify::new(),
            unread: AtomicUsize::new(0),
            connection,
        }))
    }

    /// Resolves when the connection holds half of its limit of streams.
    pub async fn half_full(&self) {
        let reached = self.0.half_full.notified();
        if self.0.streams.load(Ordering::SeqCst) < self.0.max_streams.div_ceil(2) {
            reached.await;
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.streams.load(Ordering::SeqCst) >= self.0.max_streams
    }

    pub(super) fn open_stream(&self) -> OpenStream {
        let streams = self.0.streams.fetch_add(1, Ordering::SeqCst) + 1;
        if streams == self.0.max_streams.div_ceil(2) {
            self.0.half_full.notify_waiters();
        }
        OpenStream(Arc::clone(&self.0))
    }

    pub(super) fn unread_input(&self) -> UnreadInput {
        UnreadInput { counts: Arc::clone(&self.0), bytes: 0 }
    }

    /// The bytes to add to the connection's window, so that unread input does not close it. The connection is woken
    /// when they change.
    pub(super) fn extra_window(&self) -> usize {
        self.0.unread.load(Ordering::Relaxed) / WINDOW_STEP * WINDOW_STEP
    }
}

impl OpenStream {
    /// Keeps the stream counted until `h2` has sent `data`, as the client counts it.
    pub(super) fn until_sent(self: Arc<Self>, data: Bytes) -> Bytes {
        struct Queued {
            data: Bytes,
            _open: Arc<OpenStream>,
        }
        impl AsRef<[u8]> for Queued {
            fn as_ref(&self) -> &[u8] {
                &self.data
            }
        }
        Bytes::from_owner(Queued { data, _open: self })
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Ordering::SeqCst);
    }
}

impl UnreadInput {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(self.bytes);
        self.bytes = bytes;

        let before = self.counts.unread.fetch_add(change, Ordering::Relaxed);
        if before / WINDOW_STEP != before.wrapping_add(change) / WINDOW_STEP {
            self.counts.connection.wake_by_ref();
        }
    }
}

impl Drop for UnreadInput {
    fn drop(&mut self) {
        self.set(0);
    }
}
