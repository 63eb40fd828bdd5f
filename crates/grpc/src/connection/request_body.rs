//! The body of a request on an HTTP/2 connection, as the services read it.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::HttpBody,
    http::{HeaderMap, header},
};
use bytes::Bytes;
use h2::{Reason, RecvStream};
use hyper::body::{Frame, SizeHint};
use tokio::{runtime::Handle, time::timeout};

/// How long a client may go on sending a body that no service reads.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// The body of a request, of which the first part was read before.
pub(super) struct RequestBody {
    first: Bytes,
    /// `None` only while this is dropped.
    rest: Option<RecvStream>,
    /// Whether more data frames may follow.
    has_data: bool,
    /// The bytes that are left by `content-length`, which `h2` enforces.
    left: Option<u64>,
}

impl RequestBody {
    pub(super) fn new(first: Bytes, rest: RecvStream) -> Self {
        Self { first, rest: Some(rest), has_data: true, left: None }
    }

    /// Takes the length from the request's headers, so that a service can refuse a long body at once.
    pub(super) fn announced_by(mut self, headers: &HeaderMap) -> Self {
        self.left =
            headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
        self
    }

    fn frame(&mut self, data: Bytes) -> Frame<Bytes> {
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        Frame::data(data)
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.first.is_empty() {
            let first = std::mem::take(&mut self.first);
            return Poll::Ready(Some(Ok(self.frame(first))));
        }
        let this = &mut *self;
        let Some(rest) = &mut this.rest else { return Poll::Ready(None) };
        if this.has_data {
            match ready!(rest.poll_data(cx)) {
                Some(Ok(data)) => {
                    // An error means that the stream has ended.
                    let _ = rest.flow_control().release_capacity(data.len());
                    return Poll::Ready(Some(Ok(this.frame(data))));
                }
                // Only `NO_ERROR` ends a body. What has arrived of a cancelled request must not pass for all of it.
                Some(Err(error)) => {
                    let is_over = error.reason() == Some(Reason::NO_ERROR);
                    return Poll::Ready((!is_over).then_some(Err(error)));
                }
                None => this.has_data = false,
            }
        }
        let trailers = ready!(rest.poll_trailers(cx))?;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_empty() && self.rest.as_ref().is_none_or(RecvStream::is_end_stream)
    }
}

impl Drop for RequestBody {
    /// Discards the rest of a body whose length was announced. `h2` would reset the stream after the answer, as RFC
    /// 9113 (8.1) allows, and curl 7.88 then reports an error in place of the answer.
    fn drop(&mut self) {
        if self.left.is_some()
            && let Some(mut rest) = self.rest.take().filter(|rest| !rest.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            let discard = async move {
                while let Some(Ok(data)) = rest.data().await {
                    let _ = rest.flow_control().release_capacity(data.len());
                }
            };
            runtime.spawn(async { timeout(DISCARD_TIMEOUT, discard).await });
        }
    }
}
