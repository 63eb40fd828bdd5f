//! Watches: the streams that every client of the JSON API uses.

use tonic::Code;

use super::{client::Lines, *};
use crate::wait::wait_until;

async fn put(served: &Served, key: &str, value: &str) {
    let body = in_base64(&format!(r#"{{"key":"<{key}>","value":"<{value}>"}}"#));
    assert_eq!(post(served, "kv/put", &body).await.status, 200);
}

/// Begins a watch of the keys from `a` to `b`, with more fields.
async fn watch(served: &Served, more: &str) -> Lines {
    let create = format!(r#"{{"create_request":{{"key":"<a>","range_end":"<b>"{more}}}}}"#);
    Lines::open(served, "watch", &in_base64(&create)).await
}

#[track_caller]
fn result(mut line: Value) -> Value {
    let mut result = line["result"].take();
    without_headers(&mut result);
    result
}

/// Every client ends its request at once. Patroni begins at the revision that it has read, so the last change comes
/// again.
#[tokio::test]
async fn a_watch_goes_on_after_its_request_until_the_client_is_gone() {
    let served = served().await;
    let before = served.fake.owners();
    put(&served, "a/leader", "one").await;

    let mut lines = watch(&served, r#","start_revision":"2","filters":[]"#).await;
    assert_eq!(result(lines.next().await), json!({ "created": true }));

    let event = |revision: &str, version: &str, value: &str| {
        let kv = format!(
            r#"{{"key":"<a/leader>","create_revision":"2","mod_revision":"{revision}",
                "version":"{version}","value":"<{value}>"}}"#
        );
        let events = format!(r#"{{"events":[{{"kv":{kv}}}]}}"#);
        serde_json::from_str::<Value>(&in_base64(&events)).expect("JSON")
    };
    assert_eq!(result(lines.next().await), event("2", "1", "one"));
    put(&served, "a/leader", "two").await;
    assert_eq!(result(lines.next().await), event("3", "2", "two"));

    assert_eq!(
        post(&served, "kv/deleterange", &in_base64(r#"{"key":"<a/leader>"}"#)).await.status,
        200
    );
    let deleted = in_base64(r#"{"key":"<a/leader>","mod_revision":"4"}"#);
    let deleted: Value = serde_json::from_str(&deleted).expect("JSON");
    assert_eq!(
        result(lines.next().await),
        json!({ "events": [{ "type": "DELETE", "kv": deleted }] })
    );

    assert!(served.fake.owners() > before);
    drop(lines);
    wait_until("nothing is left of a client that is gone", async || served.fake.owners() <= before)
        .await;
}

#[tokio::test]
async fn a_request_may_hold_several_messages() {
    let served = served().await;
    let create = r#"{"create_request":{"key":"YQ==","watch_id":7}}"#;
    for (next, answer) in [
        (r#"{"progress_request":{}}"#, json!({ "watch_id": "-1" })),
        (r#" {"cancelRequest":{"watchId":"7"}}"#, json!({ "watch_id": "7", "canceled": true })),
    ] {
        let mut lines = Lines::open(&served, "watch", &format!("{create}{next}")).await;
        assert_eq!(result(lines.next().await), json!({ "watch_id": "7", "created": true }));
        assert_eq!(result(lines.next().await), answer);
    }
}

/// APISIX looks for the compacted revision, and reads everything anew.
#[tokio::test]
async fn a_watch_from_a_compacted_revision_is_canceled_with_that() {
    let served = served().await;
    for value in ["1", "2", "3"] {
        put(&served, "a", value).await;
    }
    assert_eq!(post(&served, "kv/compaction", r#"{"revision":4}"#).await.status, 200);
    let mut lines = watch(&served, r#","start_revision":2"#).await;
    assert_eq!(result(lines.next().await), json!({ "created": true }));
    assert_eq!(result(lines.next().await), json!({ "canceled": true, "compact_revision": "4" }));
}

/// Some clients take every chunk for a whole answer.
#[tokio::test]
async fn a_large_answer_is_one_line() {
    let served = served().await;
    for key in 0..200 {
        put(&served, &format!("a{key}"), &"v".repeat(900)).await;
        if key % 2 == 0 {
            let all = in_base64(r#"{"key":"<a>","range_end":"<b>"}"#);
            assert_eq!(post(&served, "kv/deleterange", &all).await.status, 200);
        }
    }
    let mut lines = watch(&served, r#","start_revision":1,"prev_kv":true"#).await;
    assert_eq!(result(lines.next().await), json!({ "created": true }));
    let events = result(lines.next().await)["events"].take();
    assert!(events.as_array().is_some_and(|events| events.len() > 250), "{events}");
    assert!(events.to_string().len() > 300_000);
}

/// The client would otherwise wait for an answer for ever.
#[tokio::test]
async fn a_watch_request_that_asks_for_nothing_is_refused() {
    let served = served().await;
    let text = "it has none of create_request, cancel_request, progress_request";
    for body in [r#"{"key":"Zm9v"}"#, r#"{"create_requst":{"key":"Zm9v"}}"#, "{}"] {
        let refused = post(&served, "watch", body).await.parsed();
        let message = refused.body["error"]["message"].as_str().unwrap_or_default();
        assert!(refused.status == 400 && message.ends_with(text), "{body}: {message}");
    }
}

/// Editors on Windows save files with this mark.
#[tokio::test]
async fn requests_may_begin_with_a_byte_order_mark() {
    let served = served().await;
    let put = "\u{feff}{\r\n\"key\":\"YQ==\"}\r\n";
    assert_eq!(post(&served, "kv/put", put).await.status, 200);
    let create = "\u{feff}{\"create_request\":{\"key\":\"YQ==\"}}\r\n";
    let mut lines = Lines::open(&served, "watch", create).await;
    assert_eq!(result(lines.next().await), json!({ "created": true }));
}

/// lua-resty-etcd compares `error.http_code` of whatever a watch answers.
#[tokio::test]
async fn streams_fail_in_their_own_form() {
    let served = served().await;
    let text = "oarlock: the request is not valid: a JSON object is expected, not '['";
    let error = |code: i32, http: u16, status: &str, message: &str| {
        json!({ "error": {
            "grpc_code": code, "code": code, "http_code": http, "http_status": status, "message": message,
        }})
    };
    let refused = post(&served, "watch", "[]").await.parsed();
    assert_eq!(
        (refused.status, refused.body),
        (400, error(Code::InvalidArgument as i32, 400, "Bad Request", text))
    );
    let mut lines = watch(&served, "").await;
    assert_eq!(result(lines.next().await), json!({ "created": true }));

    served.stop();
    let text = "etcdserver: server stopped";
    assert_eq!(
        lines.next().await,
        error(Code::Unavailable as i32, 503, "Service Unavailable", text)
    );
}
