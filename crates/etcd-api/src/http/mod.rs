//! HTTP beside gRPC on the client port: health, version, metrics, status, and the JSON API.

mod access;
pub use access::{AllowList, BrowserAccess};

pub(crate) mod health;

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, Uri, header::CONTENT_TYPE},
    middleware,
    response::{IntoResponse, Response},
    routing::{any, get},
};
use serde::Serialize;

use crate::{
    node::Observed,
    services::Api,
    validation::Caller,
    version::{API_VERSION, CLUSTER_VERSION},
};

/// The endpoints.
pub(crate) fn routes<B: Observed>(backend: B, api: Api<B>) -> Router {
    Router::new()
        .route("/version", get(version))
        .route("/v2", any(no_v2))
        .route("/v2/", any(no_v2))
        .route("/v2/{*path}", any(no_v2))
        .route("/debug/raft/status", get(raft_status::<B>))
        .with_state((backend.clone(), api))
        .merge(monitoring_routes(backend))
}

/// The endpoints for scrapers and probes, which are also served on ports of their own.
pub(crate) fn monitoring_routes<B: Observed>(backend: B) -> Router {
    let count = middleware::map_response_with_state(backend.clone(), count_health::<B>);
    Router::new()
        .route("/metrics", get(metrics::<B>))
        .with_state(backend.clone())
        .merge(health::routes(backend).route_layer(count))
}

/// These endpoints while the member has no node.
pub(crate) fn starting_routes() -> Router {
    const METRICS: &str = "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n";
    let metrics = async || body(StatusCode::OK, PROMETHEUS, METRICS.to_owned());
    health::starting_routes().route("/metrics", get(metrics))
}

async fn count_health<B: Observed>(
    State(backend): State<B>,
    uri: Uri,
    answer: Response,
) -> Response {
    if uri.path() == "/health" && answer.status() != StatusCode::METHOD_NOT_ALLOWED {
        backend.count_health_check(answer.status().is_success());
    }
    answer
}

/// What a port for clients may serve.
pub(crate) struct ClientRoutes {
    pub(crate) grpc: Router,
    pub(crate) http: Router,
    pub(crate) both: Router,
}

impl ClientRoutes {
    /// The host names in `access` apply to `http`, and to unknown paths. The origins apply to all requests.
    pub(crate) fn new(grpc: Router, http: Router, access: &BrowserAccess) -> Self {
        let control = middleware::from_fn_with_state(access.clone(), access::control);
        let beside = http.clone().fallback_service(grpc.clone()).layer(control.clone());
        Self {
            both: for_listed_origins(grpc.clone().reset_fallback().merge(beside), access),
            http: for_listed_origins(http.layer(control), access),
            grpc: for_listed_origins(grpc, access),
        }
    }
}

/// Lets `routes` refuse the web pages that `access` does not list.
pub(crate) fn for_listed_origins(routes: Router, access: &BrowserAccess) -> Router {
    routes.layer(middleware::from_fn_with_state(access.clone(), access::check_origin))
}

const JSON: &str = "application/json";
const PROMETHEUS: &str = "text/plain; version=0.0.4";

fn body(code: StatusCode, kind: &'static str, text: String) -> Response {
    (code, [(CONTENT_TYPE, kind)], text).into_response()
}

pub(crate) fn json(code: StatusCode, value: &impl Serialize) -> Response {
    match serde_json::to_string(value) {
        Ok(text) => body(code, JSON, text),
        Err(error) => body(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string()),
    }
}

/// The version as etcd reports it, because tools compare the numbers. `oarlock` is for people.
async fn version() -> Response {
    #[derive(Serialize)]
    struct Version {
        etcdserver: &'static str,
        etcdcluster: &'static str,
        oarlock: &'static str,
    }
    let version = Version {
        etcdserver: API_VERSION,
        etcdcluster: CLUSTER_VERSION,
        oarlock: env!("CARGO_PKG_VERSION"),
    };
    json(StatusCode::OK, &version)
}

/// Refuses a request of etcd's v2 API, in the form of that API's errors, which its clients show. They would take the
/// status 404, or the code 100, for a missing key.
async fn no_v2() -> Response {
    let error = serde_json::json!({
        "errorCode": 0,
        "message": "oarlock does not serve etcd's v2 API, whatever --enable-v2 says",
        "cause": "use a client of the v3 API, such as etcdctl with ETCDCTL_API=3",
        "index": 0,
    });
    json(StatusCode::GONE, &error)
}

async fn metrics<B: Observed>(State(backend): State<B>) -> Response {
    body(StatusCode::OK, PROMETHEUS, backend.metrics().await)
}

/// A digest lets its reader test guesses of a value, so only a caller that may ask for `Hash` sees it (U11).
async fn raft_status<B: Observed>(
    State((backend, api)): State<(B, Api<B>)>,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let caller = Caller::of_request(&head.headers, head.extensions);
    body(StatusCode::OK, JSON, backend.debug_status(|| api.may_see_digests(&caller)).await)
}
