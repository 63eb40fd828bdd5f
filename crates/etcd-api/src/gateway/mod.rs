//! etcd's JSON API, below `/v3/`.
//!
//! A request becomes the gRPC request of the same method, and is answered by the server's own gRPC routes. So limits,
//! memory for answers, alarms and errors are the same for both. The gateway knows only paths and encodings, and neither
//! the store nor the node.
//!
//! The translation streams its output, and holds a large answer once. `prost-reflect` would hold it three times, and
//! take a misspelt comparison for `EQUAL`. `pbjson` needs the whole text at once, and would put JSON into `oarlock-kv`.

mod answers;
mod error;
mod messages;
mod objects;
pub(crate) mod paths;
mod read;
mod requests;

#[cfg(test)]
pub(crate) mod tests;
mod write;

use std::time::Duration;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{
        HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version,
        header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, TE, UPGRADE},
        request::Parts,
    },
    response::Response,
    routing::any,
};
use oarlock_etcd_proto::schema::{self, METHODS};
use oarlock_grpc::{
    ConnectionLoad, LimitWarning, MESSAGE_HEADER, Peer, RequestBudget, ResponseMemory,
    deadline::GRPC_TIMEOUT,
};
use tonic::{Status, codegen::Service};

use self::{messages::Messages, requests::JsonLimits};

/// How long the JSON of a request may take to arrive.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// The limit for a request's JSON, as a multiple of the largest gRPC message. Base64 adds a third, and numbers and
/// names take more bytes than in protobuf.
const JSON_FACTOR: usize = 2;

const NO_WEBSOCKETS: &str =
    "oarlock has no websockets: send a POST, whose answer is a stream of lines, or use gRPC";

static WEBSOCKET: LimitWarning = LimitWarning::new();

#[derive(Clone)]
struct Gateway {
    grpc: Router,
    budget: RequestBudget,
    limits: JsonLimits,
}

/// The JSON API of the services in `grpc`, whose largest message has `max_bytes`.
pub(crate) fn routes(grpc: Router, budget: RequestBudget, max_bytes: usize) -> Router {
    let limits =
        JsonLimits { max_bytes: max_bytes.saturating_mul(JSON_FACTOR), timeout: REQUEST_TIMEOUT };
    with_limits(grpc, budget, limits)
}

fn with_limits(grpc: Router, budget: RequestBudget, limits: JsonLimits) -> Router {
    Router::new()
        .route("/v3/{*method}", any(answer))
        .route("/v3beta/{*method}", any(answer))
        .with_state(Gateway { grpc, budget, limits })
}

async fn answer(State(mut gateway): State<Gateway>, request: Request) -> Response {
    let path = request.uri().path();
    let name = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
    let Some((_, path)) = paths::PATHS.iter().find(|(known, _)| Some(*known) == name) else {
        let text = format!("Not Found: etcd's JSON API has no {}", request.uri().path());
        return error::answer(&Status::not_found(text));
    };
    if request.method() != Method::POST {
        return refuse_method(request.headers());
    }

    let (head, body) = request.into_parts();
    let Some(method) = METHODS.iter().find(|method| method.path == *path) else {
        // gRPC says why the method is not served.
        requests::discard(body);
        let response = gateway.call(head, path, messages::frame(vec![0; MESSAGE_HEADER])).await;
        return match Messages::new(response).next().await {
            Some(Err(status)) => error::answer(&status),
            _ => error::answer(&Status::internal("oarlock: a method without a schema")),
        };
    };
    gateway.answer(method, head, body).await
}

/// The answer to a request that is no `POST`.
fn refuse_method(headers: &HeaderMap) -> Response {
    let mut advice = "send a POST";
    // A client of websockets seldom shows the body of a refusal.
    if headers.get(UPGRADE).is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket")) {
        WEBSOCKET.log(format_args!("refused a client's request, because {NO_WEBSOCKETS}"));
        advice = NO_WEBSOCKETS;
    }

    let status = Status::unimplemented(format!("Method Not Allowed: {advice}"));
    let mut response = error::answer(&status);
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED; // as up to etcd 3.5; 3.6 has 501
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
    response
}

impl Gateway {
    async fn answer(
        mut self,
        method: &'static schema::Method,
        mut head: Parts,
        body: Body,
    ) -> Response {
        let refuse = if method.streams_answers { error::stream_answer } else { error::answer };
        let body = if method.streams_requests {
            Body::new(requests::Stream::new(
                body,
                self.budget.upload(),
                method.request,
                self.limits,
            ))
        } else {
            match requests::single(body, self.budget.upload(), method.request, self.limits).await {
                Ok(message) => message.into(),
                Err(status) => return refuse(&status),
            }
        };

        if method.streams_answers
            && let Some(peer) = head.extensions.get_mut::<Peer>()
        {
            *peer = peer.with_response_factor(answers::Lines::MEMORY_FACTOR);
        }

        let mut response = self.call(head, method.path, body).await;
        let memory = response.extensions_mut().remove::<ResponseMemory>();
        let mut response = match answer_body(Messages::new(response), method).await {
            Ok(body) => Response::new(body),
            Err(status) => return refuse(&status),
        };
        response.headers_mut().insert(CONTENT_TYPE, error::JSON);
        if let Some(memory) = memory {
            response.extensions_mut().insert(memory); // the memory is in use until the client has read the answer
        }
        response
    }

    /// Calls a gRPC method as the client of the request with `head`.
    async fn call(&mut self, head: Parts, path: &'static str, body: impl Into<Body>) -> Response {
        let mut request = Request::new(body.into());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = metadata(&head.headers);
        *request.extensions_mut() = head.extensions; // the connection with its limits
        request.extensions_mut().remove::<ConnectionLoad>(); // a JSON watch lasts until its client ends it
        match self.grpc.call(request).await {
            Ok(response) => response,
        }
    }
}

/// The JSON for the `messages` that `method` answers. Waits for the first one, which decides the status in HTTP.
async fn answer_body(
    mut messages: Messages,
    method: &'static schema::Method,
) -> Result<Body, Status> {
    let first = messages.next().await.transpose()?;
    if method.streams_answers {
        return Ok(match first {
            Some(first) => Body::new(answers::Lines::new(first, messages, method.answer)),
            None => Body::empty(),
        });
    }

    let message = first.ok_or_else(|| Status::internal("oarlock: no answer"))?;
    let second = messages.next().await.transpose()?;
    if second.is_some() {
        return Err(Status::internal("oarlock: more than one answer"));
    }
    answers::single(message, method.answer).map_err(|error| Status::internal(error.to_string()))
}

/// The metadata of a gRPC request: the token, the timeout, and the headers with the prefix `grpc-metadata-`.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = name.as_str().strip_prefix("grpc-metadata-");
        if let Some(name) = name.and_then(|name| HeaderName::try_from(name).ok()) {
            metadata.append(name, value.clone());
        }
    }

    if let Some(token) = headers.get(AUTHORIZATION) {
        let bare = token.as_bytes().strip_prefix(b"Bearer ").unwrap_or(token.as_bytes());
        if let Ok(token) = HeaderValue::from_bytes(bare) {
            metadata.insert(HeaderName::from_static("token"), token);
        }
    }
    if let Some(timeout) = headers.get(&GRPC_TIMEOUT) {
        metadata.insert(&GRPC_TIMEOUT, timeout.clone());
    }

    metadata.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    metadata.insert(TE, HeaderValue::from_static("trailers"));
    metadata
}
