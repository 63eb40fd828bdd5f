//! Requests to the JSON API of a running member, and tokens with a right signature.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Deserializer, Value, json};

use super::input::Bytes;
use super::member::{BOUND, SERVED, token};

/// Calls that are always answered. Between them, their requests have every type of field.
const UNARY: [&str; 15] = [
    "kv/put",
    "kv/range",
    "kv/deleterange",
    "kv/txn",
    "kv/compaction",
    "lease/grant",
    "lease/revoke",
    "lease/timetolive",
    "lease/keepalive",
    "cluster/member/add",
    "maintenance/alarm",
    "auth/user/add",
    "auth/role/grant",
    "election/proclaim",
    "election/resign",
];
/// Calls that may wait for good.
const WAITING: [&str; 3] = ["watch", "lock/lock", "election/campaign"];

/// The first byte chooses a call, and the rest is its body. After the last call come the header and the claims of a
/// token, with a line end between them.
pub fn json(data: &[u8]) {
    let mut data = Bytes(data);
    let choice = usize::from(data.byte()) % (UNARY.len() + WAITING.len() + 1);
    if let Some(path) = UNARY.get(choice) {
        call(path, data.0);
    } else if let Some(path) = WAITING.get(choice - UNARY.len()) {
        SERVED.post(path, &SERVED.token, data.0, Duration::from_millis(2));
    } else {
        let mut parts = data.0.splitn(2, |byte| *byte == b'\n');
        log_in(parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    }
}

fn call(path: &str, body: &[u8]) {
    let (status, answer) = SERVED.post(path, &SERVED.token, body, BOUND).expect("an answer");
    for object in Deserializer::from_str(&answer).into_iter::<Value>() {
        object.expect("an answer is JSON");
    }

    if let Ok(put) = serde_json::from_slice::<Value>(body)
        && (path, status) == ("kv/put", 200)
    {
        check_stored(&put);
    }
}

/// Checks that the member has read a put as serde does.
fn check_stored(put: &Value) {
    let bytes = |text: &Value| STANDARD.decode(text.as_str()?).ok();
    let Some(value) = bytes(&put["value"]) else { return };
    let has_only_these = put.as_object().is_some_and(|fields| fields.len() == 2);
    if bytes(&put["key"]).is_none() || !has_only_these {
        return;
    }

    let range = json!({ "key": put["key"] }).to_string();
    let (_, found) =
        SERVED.post("kv/range", &SERVED.token, range.as_bytes(), BOUND).expect("a read");
    let found: Value = serde_json::from_str(&found).expect("JSON");
    assert_eq!(bytes(&found["kvs"][0]["value"]).unwrap_or_default(), value, "{found}");
}

fn log_in(header: &[u8], claims: &[u8]) {
    let read = br#"{"key":"YQ==","serializable":true}"#;
    let (status, _) = SERVED.post("kv/range", &token(header, claims), read, BOUND).expect("a read");

    if let Ok(Value::Object(claims)) = serde_json::from_slice(claims)
        && status == 200
    {
        assert!(claims["username"] == "ann" || claims["username"] == "root", "U1: {claims:?}");
    }
}
