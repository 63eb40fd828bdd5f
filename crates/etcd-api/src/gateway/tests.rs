//! Tests the JSON API over a socket, with the backend of the API's tests.

pub(crate) mod client;
mod http1;
mod leases;
mod library;
mod patroni;
mod refusals;
mod streams;

use axum::http::{HeaderName, HeaderValue};
use oarlock_kv::Level;
use serde_json::{Value, json};

use self::client::{Answer, post, request};
use super::metadata;
use crate::{
    limits::RequestLimits,
    node::Backend,
    services::tests::{LIMITS, Served},
};

/// A server with history and leases, without a quota, and with etcd's limit of operations.
async fn served() -> Served {
    let limits = RequestLimits { quota_bytes: None, max_txn_ops: 128, ..LIMITS };
    let served = Served::start(limits).await;
    served.fake.kv().raise(Level::History);
    served
}

/// A call, with its body and answer, in which `<word>` stands for the word in base64. The headers of answers are left
/// out; every answer has one.
type Call<'a> = (&'a str, &'a str, &'a str);

/// Makes the calls one after another.
async fn check(served: &Served, calls: &[Call<'_>]) {
    for (path, body, expected) in calls {
        let Answer { status, mut body, .. } = post(served, path, &in_base64(body)).await.parsed();
        assert!(body["header"]["raft_term"] == "3", "{path}: {body}");
        without_headers(&mut body);
        let expected: Value = serde_json::from_str(&in_base64(expected)).expect("JSON");
        assert_eq!((status, &body), (200, &expected), "{path}: {body}");
    }
}

fn in_base64(text: &str) -> String {
    use base64::{Engine, engine::general_purpose::STANDARD};
    let mut parts = text.split(['<', '>']);
    let mut out = parts.next().unwrap_or_default().to_owned();
    while let (Some(word), Some(after)) = (parts.next(), parts.next()) {
        STANDARD.encode_string(word, &mut out);
        out.push_str(after);
    }
    out
}

/// Removes the header of an answer, and those of the answers within it.
fn without_headers(answer: &mut Value) {
    match answer {
        Value::Object(fields) => {
            fields.remove("header");
            for field in fields.values_mut() {
                without_headers(field);
            }
        }
        Value::Array(elements) => {
            for element in elements.iter_mut() {
                without_headers(element);
            }
        }
        _ => {}
    }
}

/// The calls for curl in etcd's documentation. curl sends them with the content type of a form.
#[tokio::test]
async fn curls_calls_are_answered() {
    let served = served().await;

    let put = r#"{"key": "Zm9v", "value": "YmFy"}"#;
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    let answer = request(&served, "POST", "/v3/kv/put", form, put).await.parsed();
    let header = json!({ "cluster_id": "9", "member_id": "1", "revision": "2", "raft_term": "3" });
    assert_eq!((answer.status, answer.body), (200, json!({ "header": header })));
    assert!(answer.head.contains("content-type: application/json"), "{}", answer.head);

    let answer = request(&served, "POST", "/v3beta/kv/range", form, r#"{"key":"Zm9v"}"#).await;
    let kv = json!({
        "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy"
    });
    let expected = json!({ "header": header, "kvs": [kv], "count": "1" });
    assert_eq!(answer.parsed().body, expected);

    check(
        &served,
        &[
            ("kv/range", r#"{"key":"<foo>","range_end":"<fop>","keys_only":true}"#, r#"{"kvs":[
                {"key":"<foo>","create_revision":"2","mod_revision":"2","version":"1"}],"count":"1"}"#),
            ("kv/range", r#"{"key":"<none>"}"#, "{}"),
            ("kv/txn", r#"{"compare":[{"target":"CREATE","key":"<foo>","createRevision":"2"}],
                "success":[{"requestPut":{"key":"<foo>","value":"<bar>"}}]}"#,
                r#"{"succeeded":true,"responses":[{"response_put":{}}]}"#),
            ("kv/deleterange", r#"{"key":"<foo>","prev_kv":true}"#, r#"{"deleted":"1","prev_kvs":[
                {"key":"<foo>","create_revision":"2","mod_revision":"3","version":"2","value":"<bar>"}]}"#),
            ("kv/compaction", r#"{"revision":3,"physical":true}"#, "{}"),
            ("maintenance/alarm", "", "{}"),
        ],
    )
    .await;
}

/// lua-resty-etcd writes every field, and writes integers as JSON numbers.
#[tokio::test]
async fn apisixs_calls_are_answered() {
    let served = served().await;
    let route = r#"{"key":"</apisix/routes/1>","value":"<{}>"}"#;
    check(&served, &[
        ("kv/put", route, "{}"),
        ("kv/range", r#"{"key":"</apisix/>","range_end":"</apisix0>","limit":0,"revision":0,"sort_order":0,
            "sort_target":0,"serializable":false,"keys_only":false,"count_only":false,"min_mod_revision":0,
            "max_mod_revision":0,"min_create_revision":0,"max_create_revision":0}"#,
            r#"{"kvs":[{"key":"</apisix/routes/1>","create_revision":"2","mod_revision":"2","version":"1",
            "value":"<{}>"}],"count":"1"}"#),
        ("kv/txn", r#"{"compare":[{"target":"CREATE","key":"</apisix/routes/1>","createRevision":0}],
            "success":[{"requestPut":{"key":"</apisix/routes/1>","value":"<new>","lease":0,"prev_kv":false,
            "ignore_value":false,"ignore_lease":false}}],"failure":[{"requestRange":{"key":"</apisix/routes/1>"}}]}"#,
            r#"{"responses":[{"response_range":{"kvs":[{"key":"</apisix/routes/1>","create_revision":"2",
            "mod_revision":"2","version":"1","value":"<{}>"}],"count":"1"}}]}"#),
        ("kv/deleterange", r#"{"key":"</apisix/routes/1>","range_end":"","prev_kv":false}"#, r#"{"deleted":"1"}"#),
    ]).await;
}

#[test]
fn tokens_and_metadata_reach_grpc() {
    let headers = |pairs: &[(&'static str, &'static str)]| {
        let pairs = pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        metadata(&pairs.collect())
    };

    for token in ["Bearer abc.1", "abc.1"] {
        assert_eq!(headers(&[("authorization", token)])["token"], "abc.1");
    }
    let given = [
        ("grpc-metadata-hasleader", "true"),
        ("grpc-metadata-content-type", "text/plain"),
        ("cookie", "a=b"),
    ];
    let metadata = headers(&given);
    assert_eq!(metadata["hasleader"], "true");
    assert_eq!(metadata["content-type"], "application/grpc", "that of the request itself");
    assert!(!metadata.contains_key("cookie"));
}
