//! gRPC's errors as HTTP answers. Each has the fields of etcd up to 3.5 and of 3.6, because clients read either.

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header::CONTENT_TYPE},
    response::Response,
};
use serde::Serialize;
use tonic::{Code, Status};

pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The answer to a call that has one answer.
pub(super) fn answer(status: &Status) -> Response {
    #[derive(Serialize)]
    struct Single<'a> {
        error: &'a str,
        /// Before the message, as in etcd: some clients search the text.
        code: i32,
        message: &'a str,
    }
    let message = status.message();
    response(status, &Single { error: message, code: status.code().into(), message })
}

/// The answer to a call with a stream of answers that fails before the first one.
pub(super) fn stream_answer(status: &Status) -> Response {
    response(status, &Line::new(status))
}

/// The last line of a stream that fails.
pub(super) fn last_line(status: &Status) -> String {
    // Serializing strings and numbers cannot fail.
    let mut line = serde_json::to_string(&Line::new(status)).unwrap_or_default();
    line.push('\n');
    line
}

#[derive(Serialize)]
struct Line<'a> {
    error: InStream<'a>,
}

#[derive(Serialize)]
struct InStream<'a> {
    grpc_code: i32,
    code: i32,
    http_code: u16,
    http_status: &'static str,
    message: &'a str,
}

impl<'a> Line<'a> {
    fn new(status: &'a Status) -> Self {
        let http = http_status(status.code());
        let code = status.code().into();
        Self {
            error: InStream {
                grpc_code: code,
                code,
                http_code: http.as_u16(),
                http_status: http.canonical_reason().unwrap_or_default(),
                message: status.message(),
            },
        }
    }
}

fn response(status: &Status, body: &impl Serialize) -> Response {
    let mut response = Response::new(Body::from(serde_json::to_vec(body).unwrap_or_default()));
    *response.status_mut() = http_status(status.code());
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// As in grpc-gateway 2 (`HTTPStatusFromCode` in its `runtime/errors.go`).
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // "Client closed request", which has no name in HTTP.
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
