//! Restricts browsers' access to the ports for clients and metrics, by their origin and by the host name that they use.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::{
        HeaderMap, HeaderValue, Method, StatusCode,
        header::{
            ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
            ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN,
        },
        uri::Authority,
    },
    middleware::Next,
    response::{IntoResponse, Response},
};

use crate::services::speaks_grpc;

/// Names that are compared without regard to case. The name `*` stands for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowList(Arc<[String]>);

impl AllowList {
    /// Allows `names`.
    pub fn new(names: &[String]) -> Self {
        Self(names.into())
    }

    fn allow_all(&self) -> bool {
        self.0.iter().any(|known| known == "*")
    }

    fn allow(&self, name: &[u8]) -> bool {
        self.allow_all() || self.0.iter().any(|known| known.as_bytes().eq_ignore_ascii_case(name))
    }
}

/// The allowed origins and host names. The default allows no origin, and all host names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowserAccess {
    /// The origins whose pages may send requests.
    pub origins: AllowList,
    /// The names by which clients may call the server. A web site that resolves its own name to the server's
    /// address could otherwise read pages through its visitors' browsers (CVE-2018-5702).
    pub hosts: AllowList,
}

impl Default for BrowserAccess {
    fn default() -> Self {
        Self { origins: AllowList::new(&[]), hosts: AllowList::new(&["*".to_owned()]) }
    }
}

/// Refuses a request from a web page whose origin is not listed (S10). An origin that equals the host is no exception,
/// because a site can resolve its own name to this server.
pub(crate) async fn check_origin(
    State(access): State<BrowserAccess>,
    request: Request,
    next: Next,
) -> Response {
    let mut origins = request.headers().get_all(ORIGIN).iter();
    if let Some(origin) = origins.find(|origin| !access.origins.allow(origin.as_bytes())) {
        let reason = format!(
            "oarlock does not serve web pages of the origin {origin:?}: add it to --cors\n"
        );
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    next.run(request).await
}

/// Checks the host name of a request over HTTP, and lets the page that has sent it read the answer.
pub(crate) async fn control(
    State(access): State<BrowserAccess>,
    request: Request,
    next: Next,
) -> Response {
    if speaks_grpc(&request) {
        return next.run(request).await;
    }

    let host = host(&request);
    if !access.hosts.allow(host.as_bytes()) {
        let reason = format!(
            "oarlock does not answer to the host name {host:?}: add it to --host-whitelist, or use another name\n"
        );
        return (StatusCode::MISDIRECTED_REQUEST, reason).into_response();
    }

    let origin = access.origin(request.headers());
    let mut response = match *request.method() {
        Method::OPTIONS => StatusCode::OK.into_response(),
        _ => next.run(request).await,
    };

    if let Some(origin) = origin {
        let headers = response.headers_mut();
        let fixed = HeaderValue::from_static;
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, fixed("POST, GET, OPTIONS, PUT, DELETE"));
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, fixed("accept, content-type, authorization"));
    }
    response
}

impl BrowserAccess {
    /// The origin to name in the answer, if its pages may read it.
    fn origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if self.origins.allow_all() {
            return Some(HeaderValue::from_static("*"));
        }
        headers.get(ORIGIN).filter(|origin| self.origins.allow(origin.as_bytes())).cloned()
    }
}

/// The name by which the client calls the server, without the port.
fn host(request: &Request) -> String {
    let given = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = given.and_then(|host| host.parse::<Authority>().ok());
    let host = request.uri().host().or_else(|| authority.as_ref().map(Authority::host));
    host.unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

#[cfg(test)]
mod tests {
    use oarlock_etcd_proto::etcdserverpb::{PutRequest, kv_client::KvClient};
    use oarlock_kv::Store;

    use super::*;
    use crate::{
        gateway::{self, tests::client::request},
        node::Backend,
        services::tests::{LIMITS, Served},
    };

    async fn served(origins: &str, hosts: &str) -> Served {
        let list = |names: &str| {
            let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
            AllowList::new(&names.map(str::to_owned).collect::<Vec<_>>())
        };
        let access = BrowserAccess { origins: list(origins), hosts: list(hosts) };
        let json = |grpc, budget| gateway::routes(grpc, budget, LIMITS.max_message_bytes());
        Served::with_json(LIMITS, access, json).await
    }

    #[tokio::test]
    async fn every_answer_may_be_read_by_the_pages_of_the_listed_origins() {
        let page = "Origin: https://a.example\r\n";
        for (origins, origin, expected) in [
            ("*", "", Some("*")),
            ("*", page, Some("*")),
            ("https://b.example,https://a.example", page, Some("https://a.example")),
            ("", "", None),
            ("https://b.example", "", None),
        ] {
            let served = served(origins, "*").await;

            for (method, path, status) in [
                ("POST", "/v3/maintenance/status", 200),
                ("GET", "/health", 200),
                ("GET", "/nowhere", 404),
                ("OPTIONS", "/v3/kv/put", 200),
                ("OPTIONS", "/nowhere", 200),
            ] {
                let answer = request(&served, method, path, origin, "").await;
                assert_eq!(answer.status, status, "{method} {path}");

                let allowed = answer
                    .head
                    .lines()
                    .find_map(|line| line.strip_prefix("access-control-allow-origin: "));
                assert_eq!(allowed, expected, "{method} {path} for {origin:?}");
                assert!(method != "OPTIONS" || answer.body.is_empty());
                let methods = "access-control-allow-methods: post, get, options, put, delete";
                assert_eq!(answer.head.contains(methods), expected.is_some());
            }
        }
    }

    #[tokio::test]
    async fn a_page_of_another_origin_is_refused_before_any_work() {
        for listed in ["", "https://b.example"] {
            let served = served(listed, "*").await;
            for origin in ["https://a.example", "http://db", "null", "", "https://b.example.net"] {
                let headers = format!("Host: db\r\nOrigin: {origin}\r\n");
                for (method, path) in
                    [("POST", "/v3/kv/put"), ("OPTIONS", "/v3/kv/put"), ("GET", "/health")]
                {
                    let answer =
                        request(&served, method, path, &headers, r#"{"key":"YQ=="}"#).await;
                    assert_eq!(answer.status, 403, "S10: {method} {path} from {origin:?}");
                    assert!(answer.body.contains("add it to --cors"), "{}", answer.body);
                }
            }

            let mut client = KvClient::new(served.channel.clone());
            let mut put = tonic::Request::new(PutRequest { key: "a".into(), ..Default::default() });
            put.metadata_mut().insert("origin", "http://db".try_into().expect("text"));
            client.put(put).await.expect_err("S10: gRPC from a page");
            assert_eq!(served.fake.kv().with(Store::revision), 1, "S10: a page has written");
        }
    }

    /// This also holds with gRPC's content type, which a page may send to its own origin.
    #[tokio::test]
    async fn other_host_names_are_refused() {
        let served = served("*", "db.example, 127.0.0.1,::1").await;

        for (host, status) in [
            ("db.example", 200),
            ("DB.example:2379", 200),
            ("127.0.0.1:2379", 200),
            ("[::1]:2379", 200),
            ("evil.example:2379", 421),
            ("", 421),
        ] {
            for kind in ["text/plain", "application/grpc"] {
                let headers = format!("Host: {host}\r\nContent-Type: {kind}\r\n");
                let answer =
                    request(&served, "POST", "/v3/cluster/member/list", &headers, "{}").await;
                assert_eq!(answer.status, status, "{host:?}, {kind}");

                let grpc = "/etcdserverpb.Cluster/MemberList";
                let answer = request(&served, "POST", grpc, &headers, "\0\0\0\0\0").await;
                assert_eq!(answer.status, 404, "{host:?}, {kind}: gRPC needs HTTP/2");
            }
        }
    }
}
