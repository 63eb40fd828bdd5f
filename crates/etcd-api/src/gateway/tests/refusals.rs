//! Requests that cannot be served, and the limits.

use std::time::Duration;

use tokio::{io::AsyncWriteExt, net::TcpStream};
use tonic::Code;

use super::{client::read, *};
use crate::{
    gateway::{JsonLimits, with_limits},
    http::BrowserAccess,
};

/// Each case has an invalid request, and a part of the expected reason.
#[tokio::test]
async fn broken_requests_are_refused_with_a_reason() {
    let served = served().await;
    let deep = format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(60), "}]}".repeat(60));
    let nothing = "[".repeat(100_000);

    for (path, body, reason) in [
        ("kv/put", "{", "EOF while parsing"),
        ("kv/put", "nonsense", "expected ident"),
        ("kv/put", r#"{"key":"YQ=="} {}"#, "trailing characters"),
        ("kv/put", r#"["key"]"#, "expected an object for oarlockkv.PutRequest"),
        ("kv/put", "null", "expected an object"),
        (
            "kv/put",
            r#"{"key":"foo!"}"#,
            "key is not valid base64, in which foo is Zm9v: Invalid symbol 33, offset 3 at",
        ),
        ("kv/put", r#"{"key":7}"#, "expected a string in base64 for key"),
        ("kv/put", r#"{"key":"YQ==","lease":"five"}"#, "expected an integer for lease"),
        (
            "kv/put",
            r#"{"key":"YQ==","lease":9223372036854775808}"#,
            "expected an integer for lease",
        ),
        ("kv/put", r#"{"key":"YQ==","lease":1.5}"#, "expected an integer for lease"),
        ("kv/put", r#"{"key":"YQ==","key":"YQ=="}"#, "is given twice"),
        (
            "kv/range",
            r#"{"key":"YQ==","sort_order":"UP"}"#,
            "expected a name or its number for sort_order",
        ),
        (
            "kv/range",
            r#"{"key":"YQ==","serializable":"true"}"#,
            "expected true or false for serializable",
        ),
        ("kv/txn", r#"{"success":{"request_range":{}}}"#, "expected a list for success"),
        ("kv/txn", r#"{"success":[null]}"#, "expected an object for success"),
        (
            "kv/txn",
            r#"{"success":[{"request_range":{},"request_put":{}}]}"#,
            "is given twice, or beside another",
        ),
        ("kv/txn", &deep, "recursion limit exceeded"),
        ("kv/range", &nothing, "expected an object"),
        ("cluster/member/add", r#"{"peerURLs":"http://h:1"}"#, "expected a list for peerURLs"),
    ] {
        let refused = post(&served, path, body).await.parsed();
        let message = refused.body["message"].as_str().unwrap_or_default();
        assert_eq!(
            (refused.status, &refused.body["code"]),
            (400, &json!(Code::InvalidArgument as i32)),
            "{body:.80}: {message}"
        );
        assert!(message.contains(reason), "{body:.80}: {message}");
        assert_eq!(refused.body["error"], refused.body["message"], "older clients read that one");
    }

    assert_eq!(served.fake.proposals(), 0);
}

/// JSON may have 127 levels, and a transaction within another one takes three.
#[tokio::test]
async fn transactions_in_json_have_42_levels() {
    let served = served().await;
    let nested = |levels| {
        let put = r#"{"success":[{"request_put":{"key":"YQ=="}}]}"#.to_owned();
        (1..levels).fold(put, |inner, _| format!(r#"{{"success":[{{"request_txn":{inner}}}]}}"#))
    };
    let allowed = post(&served, "kv/txn", &nested(42)).await;
    assert_eq!(allowed.status, 200, "{}", allowed.body);
    let refused = post(&served, "kv/txn", &nested(43)).await;
    assert!(refused.status == 400 && refused.body.contains("recursion limit"), "{}", refused.body);
}

#[tokio::test]
async fn only_posts_to_known_paths_are_served() {
    let served = served().await;
    let get = request(&served, "GET", "/v3/kv/range", "", "").await.parsed();
    assert_eq!((get.status, &get.body["code"]), (405, &json!(Code::Unimplemented as i32)));
    assert!(get.head.contains("allow: post"), "{}", get.head);
    for path in ["/v3/kv/nothing", "/v3/kv/range/", "/v3beta/nothing"] {
        let unknown = request(&served, "POST", path, "", "{}").await.parsed();
        assert_eq!(
            (unknown.status, &unknown.body["code"]),
            (404, &json!(Code::NotFound as i32)),
            "{path}"
        );
        assert!(
            unknown.body["message"].as_str().is_some_and(|text| text.ends_with(path)),
            "{path}"
        );
    }
    assert_eq!(request(&served, "POST", "/v3alpha/kv/range", "", "{}").await.status, 404);
}

#[tokio::test]
async fn methods_that_are_not_served_say_so_as_in_grpc() {
    let served = served().await;
    let text =
        "oarlock: going back is not prepared by a request, but by --max-levels before the upgrade";
    let unserved = post(&served, "maintenance/downgrade", "{}").await.parsed();
    assert_eq!(
        (unserved.status, &unserved.body["code"]),
        (501, &json!(Code::Unimplemented as i32))
    );
    assert_eq!(unserved.body["message"], text);
}

#[tokio::test]
async fn large_requests_are_refused() {
    let served = served().await;

    let value = "A".repeat(1600);
    let body = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
    let large = post(&served, "kv/put", &body).await.parsed();
    assert_eq!(large.body["message"], "etcdserver: request is too large", "the limit of gRPC");

    // JSON may take twice the size of the largest message.
    let limit = 2 * LIMITS.max_message_bytes();
    let value = "A".repeat(700 << 10);
    let body = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
    let message = post(&served, "kv/put", &body).await.parsed();
    assert_eq!(
        (message.status, &message.body["code"]),
        (429, &json!(Code::ResourceExhausted as i32))
    );
    assert_eq!(
        message.body["message"],
        format!(
            "grpc: received message larger than max ({} vs. {})",
            3 + 4 + (525 << 10),
            limit / 2
        )
    );

    for bytes in [limit + 1, 20 << 20] {
        let huge = post(&served, "kv/put", &" ".repeat(bytes)).await.parsed();
        assert_eq!(
            (huge.status, &huge.body["code"]),
            (429, &json!(Code::ResourceExhausted as i32))
        );
        let text = format!("oarlock: the JSON of the request is larger than {limit} bytes");
        assert_eq!(huge.body["message"], text);
    }
    assert_eq!(post(&served, "kv/range", &" ".repeat(limit)).await.status, 400, "an empty key");
}

#[tokio::test]
async fn slow_requests_are_given_up() {
    use crate::gateway::requests::TOO_SLOW;

    let limits = JsonLimits { max_bytes: 100, timeout: Duration::from_millis(200) };
    let served = Served::with_json(LIMITS, BrowserAccess::default(), |grpc, budget| {
        with_limits(grpc, budget, limits)
    })
    .await;
    for (path, first) in [("kv/put", r#"{"key":"#), ("watch", r#" {"create_request""#)] {
        let mut stream = TcpStream::connect(served.address).await.expect("listens");
        let head = format!(
            "POST /v3/{path} HTTP/1.1\r\nHost: h\r\nConnection: close\r\nContent-Length: 90\r\n\r\n{first}"
        );
        stream.write_all(head.as_bytes()).await.expect("takes it");
        let warnings = TOO_SLOW.count();
        assert_eq!(post(&served, "kv/put", r#"{"key":"YQ=="}"#).await.status, 200);
        let answer = tokio::time::timeout(crate::wait::BOUND, read(&mut stream))
            .await
            .expect("the server gives up")
            .parsed();
        assert_eq!(answer.status, 504, "{path}: {}", answer.body);
        assert!(TOO_SLOW.count() > warnings, "{path}: the limit is not logged");
    }
}
