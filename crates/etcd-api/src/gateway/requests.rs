//! The bodies of JSON requests, as the messages that gRPC takes.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Frame;
use oarlock_etcd_proto::schema::Message;
use oarlock_grpc::{LimitWarning, MESSAGE_HEADER, RequestMemory, Upload};
use tokio::time::Sleep;
use tonic::Status;

use super::{
    messages::frame,
    objects::{ObjectError, Objects, is_blank},
    read::read,
};

static TOO_DEEP: LimitWarning = LimitWarning::new();
static TOO_LARGE: LimitWarning = LimitWarning::new();
pub(super) static TOO_SLOW: LimitWarning = LimitWarning::new();

/// The limits of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonLimits {
    /// The largest JSON object, in bytes.
    pub(super) max_bytes: usize,
    /// How long an object may take to arrive.
    pub(super) timeout: Duration,
}

/// How long the rest of a refused body is read before the connection is closed. Otherwise a client that is still
/// sending might miss the reason.
const DISCARD: Duration = Duration::from_secs(10);

/// Reads a body with one object, or with nothing, which stands for an empty one.
///
/// # Errors
/// The body is too large, too slow, broken, or no such message.
pub(super) async fn single(
    mut body: Body,
    upload: Upload,
    schema: &'static Message,
    limits: JsonLimits,
) -> Result<Bytes, Status> {
    let json = tokio::time::timeout(limits.timeout, collect(&mut body, upload, limits)).await;
    match json.unwrap_or_else(|_| Err(too_slow(limits))) {
        Ok((json, _)) if json.trim_ascii().is_empty() => Ok(frame(vec![0; MESSAGE_HEADER])),
        Ok((json, _memory)) => message(&json, schema),
        Err(status) => {
            discard(body);
            Err(status)
        }
    }
}

async fn collect(
    body: &mut Body,
    mut json: Upload,
    limits: JsonLimits,
) -> Result<(Bytes, RequestMemory), Status> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    check_size(announced, limits)?;

    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(broken)?;
        if let Ok(data) = frame.into_data() {
            check_size(json.len() + data.len(), limits)?;
            json.push(&data, announced)?;
        }
    }
    Ok(json.take()?)
}

/// The status of a body that broke off: the connection's own, or else that the client has gone.
fn broken(error: axum::Error) -> Status {
    let error = error.into_inner().downcast::<Status>();
    error.map_or_else(|other| Status::cancelled(other.to_string()), |status| *status)
}

fn message(json: &[u8], schema: &'static Message) -> Result<Bytes, Status> {
    let json = &json[json.iter().take_while(|byte| is_blank(**byte)).count()..];
    let mut message = vec![0; MESSAGE_HEADER];
    match read(json, schema, &mut message) {
        // A server ignores such a message, and the client would wait for ever.
        Ok(()) if message.len() == MESSAGE_HEADER && schema.is_choice() => {
            let names: Vec<_> = schema.fields.iter().map(|field| field.name).collect();
            Err(invalid(format_args!("it has none of {}", names.join(", "))))
        }
        Ok(()) => Ok(frame(message)),
        Err(error) => {
            // serde_json names the kind of a syntax error only in its text.
            if error.to_string().starts_with("recursion limit") {
                TOO_DEEP.log("refused a request beyond the limit for the depth of JSON");
            }
            Err(invalid(error))
        }
    }
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("oarlock: the request is not valid: {error}"))
}

fn refused(error: ObjectError) -> Status {
    match error {
        ObjectError::OverBudget(error) => error.into(),
        error @ ObjectError::NoObject(_) => invalid(error),
    }
}

fn check_size(bytes: usize, JsonLimits { max_bytes, .. }: JsonLimits) -> Result<(), Status> {
    if bytes <= max_bytes {
        return Ok(());
    }
    TOO_LARGE.log(format_args!("refused a request beyond the limit of {max_bytes} bytes of JSON"));
    Err(Status::resource_exhausted(format!(
        "oarlock: the JSON of the request is larger than {max_bytes} bytes"
    )))
}

fn too_slow(JsonLimits { timeout, .. }: JsonLimits) -> Status {
    TOO_SLOW.log(format_args!("refused a JSON request that did not arrive within {timeout:?}"));
    Status::deadline_exceeded(format!("oarlock: the request did not arrive within {timeout:?}"))
}

/// Reads what a client is still sending after its request was refused.
pub(super) fn discard(mut body: Body) {
    if body.is_end_stream() {
        return;
    }
    tokio::spawn(tokio::time::timeout(DISCARD, async move {
        while let Some(Ok(_)) = body.frame().await {}
    }));
}

/// A body with any number of objects, each of which is sent on as soon as it is complete.
pub(super) struct Stream {
    body: Body,
    objects: Objects,
    schema: &'static Message,
    limits: JsonLimits,
    /// Runs while an object is incomplete.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Stream {
    pub(super) fn new(
        body: Body,
        upload: Upload,
        schema: &'static Message,
        limits: JsonLimits,
    ) -> Self {
        Self { body, objects: Objects::new(upload), schema, limits, timer: None }
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if let Some(json) = self.objects.next().map_err(refused)? {
                self.timer = None;
                return Poll::Ready(Some(message(&json, self.schema)));
            }

            check_size(self.objects.pending(), self.limits)?;
            if self.objects.pending() > 0 {
                let timeout = self.limits.timeout;
                let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout)));
                if timer.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Some(Err(too_slow(self.limits))));
                }
            }

            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.objects.push(data);
                    }
                }
                Some(Err(error)) => return Poll::Ready(Some(Err(broken(error)))),
                None if self.objects.pending() > 0 => {
                    return Poll::Ready(Some(Err(invalid("it ends within an object"))));
                }
                None => return Poll::Ready(None),
            }
        }
    }
}

impl HttpBody for Stream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let message = ready!(self.poll_message(cx));
        if let Some(Err(_)) = &message {
            discard(std::mem::take(&mut self.body));
            self.objects.clear();
        }
        Poll::Ready(message.map(|message| message.map(Frame::data)))
    }
}
