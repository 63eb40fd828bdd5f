//! Replaces answers that tonic creates itself by those of etcd: unserved methods get `UNIMPLEMENTED` with an
//! explanation, and messages that are nested too deeply get `INVALID_ARGUMENT`.

use axum::{
    extract::Request,
    http::{HeaderName, HeaderValue, Method, StatusCode, Version, header::CONTENT_TYPE},
    middleware::Next,
    response::{IntoResponse, Response},
};
use oarlock_grpc::is_grpc;
use oarlock_kv::Refusal;
use tonic::Status;

use super::ClientVersion;
use crate::error::Error;

/// The gRPC status code `UNIMPLEMENTED`.
const UNIMPLEMENTED: &str = "12";

/// The answer to HTTP requests for anything else than what this text lists.
const NO_PAGE: &str = "404 page not found: there are /health, /livez, /readyz, /version, /metrics, and etcd's JSON API \
    below /v3/ unless it is switched off; with --listen-client-http-urls, only on those ports\n";

/// Whether a request is gRPC. A browser can send the content type, but not HTTP/2 without TLS.
pub(crate) fn speaks_grpc(request: &Request) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == Method::POST
        && is_grpc(request.headers())
}

/// Adds an explanation to every answer with `UNIMPLEMENTED`. tonic answers unknown methods with the code only.
pub(super) async fn explain_unserved(request: Request, next: Next) -> Response {
    if !speaks_grpc(&request) {
        // A browser gets a plain HTTP answer, and nothing is done: no rule for host names has been applied.
        return (StatusCode::NOT_FOUND, NO_PAGE).into_response();
    }

    let path = request.uri().path().to_owned();
    let version = ClientVersion::of(request.headers());
    let mut response = next.run(request).await;

    // tonic leaves the status of a refused call among the extensions of its response.
    let refusal = response.extensions().get::<Status>().and_then(Error::kept_in);
    if refusal == Some(&Error::NotSupportedForLearner) {
        response.headers_mut().insert(GRPC_STATUS, i32::from(version.learner_code(&path)).into());
    }

    let unserved =
        response.headers().get("grpc-status").is_some_and(|status| status == UNIMPLEMENTED);
    if !is_grpc(response.headers()) {
        // For an unknown service, axum answers "not found", which a gRPC client cannot read.
        response = ([(CONTENT_TYPE, "application/grpc"), (GRPC_STATUS, UNIMPLEMENTED)], ())
            .into_response();
    } else if !unserved || response.headers().contains_key(GRPC_MESSAGE) {
        return reword(response);
    }
    response.headers_mut().insert(GRPC_MESSAGE, HeaderValue::from_static(reason(&path)));
    response
}

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// Gives tonic's error for a message that is nested too deeply the code and the text of our own check.
///
/// tonic keeps only the text of prost's error, so nothing else tells it from other errors of decoding.
fn reword(mut response: Response) -> Response {
    let message = response.headers().get(GRPC_MESSAGE).and_then(|message| message.to_str().ok());
    if message.is_some_and(|message| message.ends_with("recursion%20limit%20reached")) {
        Error::from(Refusal::TooDeep).log_limit();
        let status = Status::invalid_argument(Refusal::TooDeep.to_string());
        let _ = status.add_header(response.headers_mut()); // a percent-encoded text is always a valid header
    }
    response
}

/// Why a method is not served. The texts contain only characters that `grpc-message` allows unescaped.
fn reason(path: &str) -> &'static str {
    match path {
        "/etcdserverpb.Maintenance/Downgrade" => {
            "oarlock: going back is not prepared by a request, but by --max-levels before the upgrade"
        }
        _ => "oarlock: there is no such method",
    }
}
