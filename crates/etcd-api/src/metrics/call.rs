//! Follows a call that has a task of its own, from its request to its status.

use std::{
    error::Error,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::HeaderMap,
    response::Response,
};
use hyper::body::{Frame, SizeHint};
use oarlock_grpc::MessagePosition;
use oarlock_kv::auth::Identity;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{ClientCounts, EndedCall, Keys, MethodCounts};

/// A call that was counted as started. It is counted as handled exactly once: when this is dropped.
pub(crate) struct OpenCall {
    counts: Arc<ClientCounts>,
    method: Arc<MethodCounts>,
    since: Instant,
    /// When its answer is dropped for lack of time, if not by a layer inside this one.
    deadline: Option<Instant>,
    notes: Arc<CallNotes>,
    response_bytes: u64,
    code: Option<Code>,
}

/// What the layers and the handler of a call find out about it. They get it from the request's extensions.
#[derive(Debug, Default)]
pub(crate) struct CallNotes {
    pub(crate) address: Option<SocketAddr>,
    pub(crate) user: OnceLock<Identity>,
    pub(crate) keys: OnceLock<Option<Keys>>,
    pub(crate) request_bytes: AtomicU64,
    /// Whether the request broke off. The status that follows reaches no client, and is no failure of the server.
    pub(crate) is_abandoned: AtomicBool,
}

impl OpenCall {
    pub(crate) fn new(
        counts: &Arc<ClientCounts>,
        method: &Arc<MethodCounts>,
        since: Instant,
        deadline: Option<Instant>,
        notes: CallNotes,
    ) -> Self {
        Self {
            counts: Arc::clone(counts),
            method: Arc::clone(method),
            since,
            deadline,
            notes: Arc::new(notes),
            response_bytes: 0,
            code: None,
        }
    }

    pub(crate) fn notes(&self) -> Arc<CallNotes> {
        Arc::clone(&self.notes)
    }

    fn log(&self, took: Duration, code: Code) {
        let CallNotes { address, user, keys, request_bytes, .. } = &*self.notes;
        let request_bytes = request_bytes.load(Relaxed);
        let response_bytes = self.response_bytes;
        if !self.method.is_unary() {
            return;
        }

        if let Some(address) = address {
            self.counts.busiest.note(address.ip(), user.get(), self.method.path);
        }
        if !self.counts.log.wants(took, request_bytes.max(response_bytes)) {
            return;
        }
        self.counts.log.log(&EndedCall {
            path: self.method.path,
            address: *address,
            user: user.get(),
            keys: keys.get().and_then(Option::as_ref),
            request_bytes,
            response_bytes,
            took,
            code,
        });
    }

    /// Counts the bytes of the request as they are read.
    pub(crate) fn request(&self, body: Body) -> Body {
        let side = Side::Request(Arc::clone(&self.counts), self.notes());
        Body::new(CountedBody { body, side, framing: MessagePosition::default() })
    }

    /// Counts the bytes of the response, and ends the call with its status.
    pub(crate) async fn response(mut self, response: impl Future<Output = Response>) -> Response {
        let response = response.await;
        self.code = code(response.headers());
        if self.code.is_some() {
            return response;
        }
        let side = Side::Response(Some(self));
        let framing = MessagePosition::default();
        response.map(|body| Body::new(CountedBody { body, side, framing }))
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let now = Instant::now();
        let code = match self.code {
            _ if self.notes.is_abandoned.load(Relaxed) => Code::Cancelled,
            Some(code) => code,
            None if self.deadline.is_some_and(|deadline| deadline <= now) => Code::DeadlineExceeded,
            None => Code::Cancelled,
        };
        if let Some(seconds) = &self.method.seconds {
            seconds.observe((now - self.since).as_secs_f64());
        }
        self.method.handled(code).fetch_add(1, Relaxed);
        self.log(now - self.since, code);
    }
}

fn code(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

struct CountedBody {
    body: Body,
    side: Side,
    framing: MessagePosition,
}

enum Side {
    Request(Arc<ClientCounts>, Arc<CallNotes>),
    /// `None` after the status.
    Response(Option<OpenCall>),
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let frame = next.as_ref().and_then(|frame| frame.as_ref().ok());
        let bytes = frame.and_then(Frame::data_ref).map(|data| self.framing.message_bytes(data));

        match (&mut self.side, bytes) {
            (Side::Request(counts, notes), Some(bytes)) => {
                notes.request_bytes.fetch_add(bytes, Relaxed);
                counts.received.fetch_add(bytes, Relaxed);
            }
            (Side::Request(_, notes), None) => {
                if matches!(&next, Some(Err(error)) if !is_refusal(error)) {
                    notes.is_abandoned.store(true, Relaxed);
                }
            }
            (Side::Response(Some(call)), Some(bytes)) => {
                call.response_bytes += bytes;
                call.counts.sent.fetch_add(bytes, Relaxed);
            }
            (Side::Response(call), _) => {
                if let Some(mut call) = call.take() {
                    let code = frame.and_then(Frame::trailers_ref).and_then(code);
                    call.code = code.or(Some(Code::Internal));
                }
            }
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Whether a body failed because the server refused it, and not because its client has gone.
fn is_refusal(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code() != Code::Cancelled)
        || error.source().is_some_and(is_refusal)
}

#[cfg(test)]
mod tests {
    use std::{future::pending, io};

    use http_body_util::{BodyExt, StreamBody};
    use tonic::codegen::tokio_stream;

    use super::*;

    #[tokio::test]
    async fn a_call_without_an_answer_is_cancelled_unless_its_time_is_over() {
        let counts = Arc::new(ClientCounts::new(false));
        let method = counts.method("/etcdserverpb.KV/Put").expect("a method");
        let open = |deadline| {
            OpenCall::new(&counts, method, Instant::now(), deadline, CallNotes::default())
        };
        let handled = || {
            [Code::Cancelled, Code::DeadlineExceeded, Code::Unknown]
                .map(|code| method.handled(code).load(Relaxed))
        };
        drop(open(None).response(pending()));
        assert_eq!(handled(), [1, 0, 0]);
        drop(open(Some(Instant::now())).response(pending()));
        assert_eq!(handled(), [1, 1, 0]);

        let broken: axum::BoxError = io::Error::from(io::ErrorKind::BrokenPipe).into();
        for (error, expected) in [(broken, [2, 1, 0]), (Status::unknown("").into(), [2, 1, 1])] {
            let call = open(None);
            let body = StreamBody::new(tokio_stream::once(Err::<Frame<Bytes>, _>(error)));
            call.request(Body::new(body)).collect().await.expect_err("it breaks off");
            call.response(async { Status::unknown("").into_http() }).await;
            assert_eq!(handled(), expected);
        }
    }
}
