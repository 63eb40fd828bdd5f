//! The body of a request on an HTTP/2 connection, as the services read it.
//!
//! `h2` keeps what a service does not read, up to the windows of each connection. So the request's task moves such
//! bytes to where the [`RequestBudget`] counts them. The stream's window still opens only as the service reads, but
//! that of the connection grows by these bytes, so that they stop no other request (S7).

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use axum::{
    body::HttpBody,
    http::{HeaderMap, header},
};
use bytes::Bytes;
use h2::{Reason, RecvStream};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::timeout};
use tonic::Status;

use super::{http2::STREAM_WINDOW, load::UnreadInput};
use crate::{
    LimitWarning,
    request_budget::{RequestBudget, UNCOUNTED_REQUEST_BYTES, Upload},
};

pub(super) static FULL_WINDOW: LimitWarning = LimitWarning::new();

/// How long a client may go on sending a body that no service reads.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The body of a request, of which the first part was read before.
pub(super) struct RequestBody {
    intake: Arc<Mutex<Intake>>,
    /// The bytes that are left by `content-length`, which `h2` enforces.
    left: Option<u64>,
}

/// The receiving side of a stream, which the body shares with the request's task.
pub(super) struct Intake {
    /// `None` only while the body is dropped.
    stream: Option<RecvStream>,
    /// The bytes that have left `stream`, and that the service has not read.
    unread: Upload,
    /// How many of these have been given back to the client's window already.
    released: usize,
    /// The bytes that have left `stream`, and have not been given back to the window.
    withheld: UnreadInput,
    /// How the data has ended, if it has.
    end: Option<Result<(), Status>>,
    /// The task that waits for data.
    reader: Option<Waker>,
}

impl RequestBody {
    /// `first` has the bytes that were read from `stream` before, if any.
    pub(super) fn new(
        first: Option<Upload>,
        stream: RecvStream,
        headers: &HeaderMap,
        budget: &RequestBudget,
        withheld: UnreadInput,
    ) -> Self {
        let unread = first.unwrap_or_else(|| budget.upload());
        let intake = Intake {
            stream: Some(stream),
            released: unread.len(),
            unread,
            withheld,
            end: None,
            reader: None,
        };

        // With the length, a service can refuse a long body at once.
        let left =
            headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
        Self { intake: Arc::new(Mutex::new(intake)), left }
    }

    /// The argument for [`counting_unread`].
    pub(super) fn intake(&self) -> Weak<Mutex<Intake>> {
        Arc::downgrade(&self.intake)
    }
}

/// Runs the task that answers a request, and counts the unread bytes of its body whenever that task waits.
pub(super) async fn counting_unread(intake: Weak<Mutex<Intake>>, answer: impl Future<Output = ()>) {
    let mut answer = pin!(answer);
    poll_fn(|cx| {
        let answered = answer.as_mut().poll(cx);
        if let Some(intake) = intake.upgrade().filter(|_| answered.is_pending()) {
            intake.lock().set_aside(cx);
        }
        answered
    })
    .await;
}

impl Intake {
    /// Moves all data that has arrived to `unread`, or discards it once that has failed.
    fn set_aside(&mut self, cx: &mut Context<'_>) {
        let had = self.unread.len();
        let was_over = self.end.is_some();

        let mut has_arrived = false;
        while let Poll::Ready(Some(data)) = self.poll_data(cx) {
            has_arrived = true;
            if self.end.is_some() {
                continue;
            }
            if let Err(error) = self.unread.push(&data, 0) {
                self.end = Some(Err(error.into()));
            }
        }

        if let Some(stream) = &mut self.stream
            && (has_arrived || self.withheld.bytes() > 0)
        {
            self.withheld.set(stream.flow_control().used_capacity());
            if has_arrived
                && self.reader.is_none()
                && self.withheld.bytes() >= STREAM_WINDOW as usize
            {
                FULL_WINDOW.log(format_args!(
                    "a stream has reached the limit of {} KiB of unread input, and waits until its earlier requests \
                     are answered",
                    STREAM_WINDOW >> 10
                ));
            }
        }

        // `h2` now wakes the caller instead of the reader.
        let has_changed = self.unread.len() != had || self.end.is_some() != was_over;
        if has_changed && let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    /// The next data of the stream. `None` at its end, which `end` records.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(None) };
        let end = match ready!(stream.poll_data(cx)) {
            Some(Ok(data)) => return Poll::Ready(Some(data)),
            // Only `NO_ERROR` ends a body. What has arrived of a cancelled request must not pass for all of it.
            Some(Err(error)) => {
                let is_over = error.reason() == Some(Reason::NO_ERROR);
                if is_over { Ok(()) } else { Err(Status::cancelled(error.to_string())) }
            }
            None => Ok(()),
        };
        self.end.get_or_insert(end);
        Poll::Ready(None)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let data = if !self.unread.is_empty() {
            // The reader may keep a piece for as long as it likes, and nothing counts that.
            Some(self.unread.pop(UNCOUNTED_REQUEST_BYTES)?)
        } else if self.end.is_none() {
            let data = self.poll_data(cx);
            self.reader = data.is_pending().then(|| cx.waker().clone());
            ready!(data)
        } else {
            None
        };
        let Some(data) = data else {
            return Poll::Ready(self.end.clone().unwrap_or(Ok(())).map(|()| None));
        };

        let released = data.len().min(self.released);
        self.released -= released;
        if let Some(stream) = &mut self.stream {
            // An error means that the stream has ended.
            let _ = stream.flow_control().release_capacity(data.len() - released);
        }
        Poll::Ready(Ok(Some(data)))
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Status;

    /// Leaves out the trailers, which no method reads.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = ready!(self.intake.lock().poll_read(cx))?;
        let len = data.as_ref().map_or(0, Bytes::len);
        self.left = self.left.map(|left| left.saturating_sub(len as u64));
        Poll::Ready(data.map(|data| Ok(Frame::data(data))))
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }

    fn is_end_stream(&self) -> bool {
        let Intake { unread, end, stream, .. } = &*self.intake.lock();
        if !unread.is_empty() {
            return false;
        }
        match end {
            Some(end) => end.is_ok(),
            None => stream.as_ref().is_none_or(RecvStream::is_end_stream),
        }
    }
}

impl Drop for RequestBody {
    /// Discards the rest of a body whose length was announced. `h2` would reset the stream after the answer, as RFC
    /// 9113 (8.1) allows, and curl 7.88 then reports an error in place of the answer.
    fn drop(&mut self) {
        if self.left.is_none() {
            return;
        }

        let mut intake = self.intake.lock();
        let Some(rest) = intake.stream.take() else { return };
        if !rest.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async { timeout(DISCARD_TIMEOUT, discard(rest)).await });
        }
    }
}

/// Reads `rest` to its end, and keeps the client's window open.
async fn discard(mut rest: RecvStream) {
    let set_aside = rest.flow_control().used_capacity();
    let _ = rest.flow_control().release_capacity(set_aside);
    while let Some(Ok(_)) = rest.data().await {
        let unread = rest.flow_control().used_capacity();
        let _ = rest.flow_control().release_capacity(unread);
    }
}
