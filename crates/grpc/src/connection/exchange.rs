//! Sends a response of the routes on an HTTP/2 stream.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use axum::{
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use bytes::Bytes;
use h2::{Reason, SendStream, server::SendResponse};
use hyper::body::Frame;

use super::{load::OpenStream, turn::poll_in_turn};

/// How long the head of an answer waits for the first message.
const HEAD_DELAY: Duration = Duration::from_millis(100);

/// Sends `response` when it is ready. Drops it if the client cancels the request.
pub(super) async fn respond_with(
    response: impl Future<Output = Result<Response, !>>,
    mut respond: SendResponse<Bytes>,
    open: OpenStream,
) {
    let answered = tokio::select! {
        answered = response => answered,
        _ = poll_fn(|cx| respond.poll_reset(cx)) => return,
    };
    let Ok(response) = answered;
    if let Err(error) = send(response, &mut respond, Arc::new(open)).await {
        log::debug!(
            target: "oarlock_server::http2::exchange",
            "an answer was not sent completely: {error}"
        );
    }
}

/// Why an answer was not sent.
#[derive(Debug, thiserror::Error)]
enum SendError {
    /// The connection broke, or the client cancelled its request.
    #[error(transparent)]
    Client(#[from] h2::Error),
    /// The service failed after it had begun to answer.
    #[error(transparent)]
    Service(axum::Error),
}

async fn send(
    response: Response,
    respond: &mut SendResponse<Bytes>,
    open: Arc<OpenStream>,
) -> Result<(), SendError> {
    let (mut head, body) = response.into_parts();
    let mut body = pin!(body);
    add_default_headers(&mut head.headers, &body);
    let head = Response::from_parts(head, ());
    if body.is_end_stream() {
        respond.send_response(head, true)?;
        return Ok(());
    }

    // The head leaves with the first message, as grpc-go sends it, unless that takes long.
    let first = tokio::time::timeout(HEAD_DELAY, poll_fn(|cx| body.as_mut().poll_frame(cx)));
    let first = tokio::select! {
        first = first => first,
        reason = poll_fn(|cx| respond.poll_reset(cx)) => return Err(reason?.into_error()),
    };
    let is_over = matches!(first, Ok(None));
    let mut stream = respond.send_response(head, is_over)?;

    let mut frame = match first {
        Ok(frame) => frame,
        Err(_) => poll_fn(|cx| next(body.as_mut(), &mut stream, cx)).await?,
    };
    while let Some(sent) = frame {
        let sent = sent.map_err(|error| {
            stream.send_reset(Reason::INTERNAL_ERROR);
            SendError::Service(error)
        })?;
        match sent.into_data() {
            Ok(data) => {
                let is_last = body.is_end_stream();
                if !data.is_empty() {
                    capacity(&mut stream).await?;
                }
                stream.send_data(Arc::clone(&open).until_sent(data), is_last)?;
                if is_last {
                    return Ok(());
                }
            }
            Err(trailers) => {
                stream.send_trailers(trailers.into_trailers().unwrap_or_default())?;
                return Ok(());
            }
        }
        frame = poll_fn(|cx| next(body.as_mut(), &mut stream, cx)).await?;
    }

    if !is_over {
        stream.send_data(Bytes::new(), true)?;
    }
    Ok(())
}

/// Adds the date, and the length of a body that knows it, unless the service has set them.
fn add_default_headers(headers: &mut HeaderMap, body: &Body) {
    let now = httpdate::fmt_http_date(SystemTime::now());
    if let Ok(now) = HeaderValue::try_from(now) {
        headers.entry(header::DATE).or_insert(now);
    }
    if let Some(len) = body.size_hint().exact()
        && !body.is_end_stream()
    {
        headers.entry(header::CONTENT_LENGTH).or_insert(len.into());
    }
}

type Next = Option<Result<Frame<Bytes>, axum::Error>>;

/// The next frame of an answer, unless the client has cancelled its request.
fn next(
    body: Pin<&mut Body>,
    stream: &mut SendStream<Bytes>,
    cx: &mut Context<'_>,
) -> Poll<Result<Next, SendError>> {
    if let Poll::Ready(reason) = stream.poll_reset(cx)? {
        return Poll::Ready(Err(reason.into_error()));
    }
    poll_in_turn(cx, |cx| body.poll_frame(cx)).map(Ok)
}

/// Waits until the client has read enough of the data before. Call it only with data at hand: it takes a byte of the
/// connection's window, for which other streams may wait (`PipeToSendStream` in hyper).
async fn capacity(stream: &mut SendStream<Bytes>) -> Result<(), SendError> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|cx| stream.poll_capacity(cx))
            .await
            .ok_or_else(|| Reason::CANCEL.into_error())??;
    }
    Ok(())
}

trait IntoError {
    fn into_error(self) -> SendError;
}

impl IntoError for Reason {
    fn into_error(self) -> SendError {
        SendError::Client(self.into())
    }
}
