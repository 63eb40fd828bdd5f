//! Ends a call at its `grpc-timeout` (`PROTOCOL-HTTP2.md` of grpc/grpc).

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::{HeaderMap, HeaderName},
    middleware::Next,
    response::Response,
};
use hyper::body::Frame;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use tonic::Status;

use crate::framing::{MessagePosition, trailers};

/// The header with the time that a client waits.
pub static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The deadline of a request that has just arrived. A timeout that cannot be read counts as none.
#[inline]
pub(crate) fn of(headers: &HeaderMap) -> Option<Instant> {
    let text = headers.get(&GRPC_TIMEOUT)?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Instant::now().checked_add(unit.checked_mul(number.parse().ok()?)?)
}

/// Middleware that ends each call at its deadline, with `DEADLINE_EXCEEDED`.
pub async fn enforce(request: Request, next: Next) -> Response {
    within(of(request.headers()), next.run(request)).await
}

/// Drops `response`, or ends its body, at `deadline`. A message that has begun is finished first: Go's clients would
/// report an "unexpected EOF" instead of the deadline.
pub(crate) async fn within(
    deadline: Option<Instant>,
    response: impl Future<Output = Response>,
) -> Response {
    let Some(deadline) = deadline else { return response.await };
    match timeout_at(deadline, response).await {
        Ok(response) => response.map(|body| {
            let timer = Box::pin(sleep_until(deadline));
            let position = MessagePosition::default();
            Body::new(DeadlineBody { body: Some(body), timer, position })
        }),
        Err(_) => exceeded().into_http(),
    }
}

/// The status of a call whose deadline has passed, in grpc-go's words. The call may still take effect.
pub fn exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

struct DeadlineBody {
    /// `None` after the trailers.
    body: Option<Body>,
    timer: Pin<Box<Sleep>>,
    position: MessagePosition,
}

impl HttpBody for DeadlineBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let is_late =
            this.position.is_between_messages() && this.timer.as_mut().poll(cx).is_ready();
        let frame = if is_late {
            Some(Ok(trailers(&exceeded())))
        } else {
            ready!(Pin::new(body).poll_frame(cx))
        };

        match frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            Some(data) => _ = this.position.message_bytes(data),
            None => this.body = None,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }
}
