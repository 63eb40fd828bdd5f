//! The receiver's state of one transfer. Its connections fill it one after the other, and the handler reads from it.
//!
//! This module knows no socket.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use parking_lot::{Condvar, Mutex};

use super::POLL_INTERVAL;
use crate::codec::{ContentDigest, FrameError, SnapshotStart};
use crate::{Refusal, SnapshotEnvelope};

/// Why the rest of the content will not arrive. The handler gets it as the error of `read`.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::tcp) enum Abort {
    #[error("the connection broke, and the sender did not resume the snapshot")]
    NotResumed,
    #[error("a newer snapshot has begun")]
    Superseded,
    #[error("the sender was removed, or this member stops")]
    Cancelled,
    #[error("the sender gave up: {0}")]
    SenderFailed(Refusal),
    #[error("{0}")]
    Frame(std::sync::Arc<FrameError>),
}

/// The next frame for the sender.
pub(in crate::tcp) enum ReceiverFrame {
    /// So many bytes of the content have arrived.
    Received(u64),
    Alive,
    Answer(Result<(), Refusal>),
}

pub(in crate::tcp) struct Transfer {
    pub(in crate::tcp) from: u64,
    pub(in crate::tcp) start: SnapshotStart,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The chunk that the handler reads next.
    chunk: Option<Bytes>,
    /// Covers all chunks so far, of all connections.
    digest: ContentDigest,
    last_chunk_at: Instant,
    /// Whether the sender has confirmed the end.
    is_complete: bool,
    link: LinkState,
    /// Whether a newer transfer has begun. This one then ends with its connection.
    is_superseded: bool,
    abort: Option<Abort>,
    handler: HandlerState,
}

/// The state of the transfer's connection. A sender's connections are served one at a time, so the threads of one have
/// ended before the next resumes the transfer.
enum LinkState {
    /// The connection carries content and replies.
    Replying,
    /// One of the connection's two threads has stopped, and the other follows.
    Closing,
    /// The transfer has no connection, and waits for one until the end of the grace time.
    Suspended { until: Instant },
}

/// The state of the call that stores the snapshot.
enum HandlerState {
    Running,
    Answered(Result<(), Refusal>),
    /// The handler has panicked, or was never called.
    Abandoned,
}

impl State {
    const fn is_active(&self) -> bool {
        matches!(self.link, LinkState::Replying) && !self.is_finished() && self.abort.is_none()
    }

    const fn is_finished(&self) -> bool {
        !matches!(self.handler, HandlerState::Running)
    }
}

impl Transfer {
    /// A transfer on its first connection.
    pub(in crate::tcp) fn new(from: u64, start: SnapshotStart) -> Self {
        let state = State {
            chunk: None,
            digest: ContentDigest::default(),
            last_chunk_at: Instant::now(),
            is_complete: false,
            link: LinkState::Replying,
            is_superseded: false,
            abort: None,
            handler: HandlerState::Running,
        };
        Self { from, start, state: Mutex::new(state), changed: Condvar::new() }
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_all();
        result
    }

    /// Waits while the content is complete or a chunk is unread. Returns whether to read another frame: `false` if the
    /// transfer has ended, or if `is_current` says that the connection was replaced.
    pub(in crate::tcp) fn wait_for_capacity(&self, is_current: impl Fn() -> bool) -> bool {
        let mut state = self.state.lock();
        while state.is_active() && is_current() {
            if state.chunk.is_none() && !state.is_complete {
                return true;
            }
            self.changed.wait_for(&mut state, POLL_INTERVAL);
        }
        false
    }

    /// Adds a chunk. Call [`wait_for_capacity`](Self::wait_for_capacity) first.
    pub(in crate::tcp) fn push(&self, chunk: Bytes) -> Result<(), FrameError> {
        let mut digest = self.state.lock().digest.clone();
        if chunk.len() as u64 > self.start.len - digest.len() {
            return Err(FrameError::Malformed("the snapshot is longer than declared"));
        }
        digest.update(&chunk); // without the lock, which keepalives need
        self.update(|state| {
            state.digest = digest;
            state.chunk = (!state.is_finished()).then_some(chunk);
        });
        Ok(())
    }

    /// Checks the content against the head of `SnapshotEnd`, and lets the handler read the end.
    pub(in crate::tcp) fn complete(&self, head: &[u8]) -> Result<(), FrameError> {
        self.update(|state| {
            let any_length = self.start.len == SnapshotEnvelope::UNKNOWN_LEN;
            if !any_length && state.digest.len() != self.start.len {
                return Err(FrameError::Malformed("the snapshot is shorter than declared"));
            }
            if state.digest.encode() != head {
                return Err(FrameError::Checksum);
            }
            state.is_complete = true;
            Ok(())
        })
    }

    /// The time since the handler took the last chunk, or since the start.
    pub(in crate::tcp) fn time_without_content(&self) -> Duration {
        self.state.lock().last_chunk_at.elapsed()
    }

    /// Waits for the next reply, at most for `keepalive`. `acknowledged` is the last offset that this connection has
    /// carried; so an offset is the first reply on each connection. `None` if no reply will follow.
    pub(in crate::tcp) fn next_reply(
        &self,
        acknowledged: Option<u64>,
        keepalive: Duration,
    ) -> Option<ReceiverFrame> {
        let deadline = Instant::now() + keepalive;
        let mut state = self.state.lock();
        loop {
            if acknowledged != Some(state.digest.len()) {
                return Some(ReceiverFrame::Received(state.digest.len()));
            }
            if !state.is_active() {
                return match &state.handler {
                    HandlerState::Answered(answer) => Some(ReceiverFrame::Answer(answer.clone())),
                    HandlerState::Running | HandlerState::Abandoned => None,
                };
            }
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                return Some(ReceiverFrame::Alive);
            }
        }
    }

    /// Ends the waits of both threads of the present connection.
    pub(in crate::tcp) fn stop_replying(&self) {
        self.update(|state| state.link = LinkState::Closing);
    }

    /// Records that the connection has ended. The handler waits for another one for at most `grace`.
    pub(in crate::tcp) fn suspend(&self, grace: Duration) {
        self.update(|state| state.link = LinkState::Suspended { until: Instant::now() + grace });
    }

    /// Records a new connection. Returns `false` if the transfer can neither continue nor be answered.
    pub(in crate::tcp) fn resume(&self) -> bool {
        self.update(|state| {
            let is_abandoned = matches!(state.handler, HandlerState::Abandoned);
            if state.abort.is_some() || state.is_superseded || is_abandoned {
                return false;
            }
            state.link = LinkState::Replying;
            true
        })
    }

    pub(in crate::tcp) fn supersede(&self) {
        self.update(|state| state.is_superseded = true);
    }

    pub(in crate::tcp) fn abort(&self, reason: Abort) {
        self.update(|state| {
            state.abort.get_or_insert(reason);
        });
    }

    pub(in crate::tcp) fn abort_reason(&self) -> Option<Abort> {
        self.state.lock().abort.clone()
    }

    /// Records the handler's answer; `None` if it has panicked or was never called.
    pub(in crate::tcp) fn finish(&self, answer: Option<Result<(), Refusal>>) {
        self.update(|state| {
            state.handler = answer.map_or(HandlerState::Abandoned, HandlerState::Answered);
            state.chunk = None;
        });
    }

    pub(in crate::tcp) fn is_finished(&self) -> bool {
        self.state.lock().is_finished()
    }

    /// Returns whether the handler has returned by `deadline`.
    pub(in crate::tcp) fn wait_until_finished(&self, deadline: Instant) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_until(&mut state, |state| !state.is_finished(), deadline);
        state.is_finished()
    }

    /// The content as a reader for the handler.
    pub(in crate::tcp) fn content(&self) -> impl Read {
        Content { transfer: self, chunk: Bytes::new() }
    }

    /// Waits for the next chunk, which is empty at the end.
    fn next_chunk(&self) -> Result<Bytes, Abort> {
        let mut state = self.state.lock();
        loop {
            if let Some(reason) = &state.abort {
                return Err(reason.clone());
            }
            if let Some(chunk) = state.chunk.take() {
                state.last_chunk_at = Instant::now();
                self.changed.notify_all();
                return Ok(chunk);
            }
            if state.is_complete {
                return Ok(Bytes::new());
            }
            match state.link {
                // The timeouts of the connection bound this wait.
                LinkState::Replying | LinkState::Closing => self.changed.wait(&mut state),
                LinkState::Suspended { .. } if state.is_superseded => {
                    state.abort = Some(Abort::Superseded);
                }
                LinkState::Suspended { until } if Instant::now() >= until => {
                    state.abort = Some(Abort::NotResumed);
                }
                LinkState::Suspended { until } => _ = self.changed.wait_until(&mut state, until),
            }
        }
    }
}

struct Content<'a> {
    transfer: &'a Transfer,
    chunk: Bytes,
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && !buffer.is_empty() {
            self.chunk = self
                .transfer
                .next_chunk()
                .map_err(|reason| io::Error::new(io::ErrorKind::ConnectionAborted, reason))?;
        }
        let count = self.chunk.len().min(buffer.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
