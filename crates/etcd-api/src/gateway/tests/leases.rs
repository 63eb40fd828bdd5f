//! Leases, locks and elections.

use std::time::Duration;

use super::{client::Lines, *};
use crate::wait::wait_until;

const LOST: &str = "etcdserver: requested lease not found";

#[tokio::test]
async fn leases_are_granted_renewed_and_revoked() {
    let served = served().await;
    let lease = r#""ID":"7587883212297104641""#;
    let id = format!("{{{lease}}}");
    check(
        &served,
        &[
            (
                "lease/grant",
                &format!(r#"{{{lease},"TTL":30}}"#),
                &format!(r#"{{{lease},"TTL":"30"}}"#),
            ),
            ("kv/put", r#"{"key":"<k>","lease":7587883212297104641}"#, "{}"),
            ("lease/leases", "{}", &format!(r#"{{"leases":[{id}]}}"#)),
            ("kv/lease/leases", "{}", &format!(r#"{{"leases":[{id}]}}"#)),
        ],
    )
    .await;
    let left = post(&served, "lease/timetolive", &format!(r#"{{{lease},"keys":true}}"#)).await;
    let left = left.parsed().body;
    assert_eq!((&left["grantedTTL"], &left["keys"]), (&json!("30"), &json!(["aw=="])));

    // One line for each object, and then the answer ends. A lease that is gone has no time left, which is no error.
    let renewed = post(&served, "lease/keepalive", &format!(r#"{id} {{"ID":78}}"#)).await;
    assert_eq!((renewed.status, renewed.body.matches('\n').count()), (200, 2), "{}", renewed.body);
    let lines = renewed.body.lines().map(|line| {
        let mut line: Value = serde_json::from_str(line).expect("JSON");
        without_headers(&mut line);
        line["result"].take()
    });
    let renewed = json!({ "ID": "7587883212297104641", "TTL": "30" });
    assert_eq!(lines.collect::<Vec<_>>(), [renewed, json!({ "ID": "78" })]);

    check(&served, &[("kv/lease/revoke", &id, "{}"), ("kv/range", r#"{"key":"<k>"}"#, "{}")]).await;
    let lost = post(&served, "lease/revoke", &id).await.parsed();
    assert_eq!((lost.status, &lost.body["message"]), (404, &json!(LOST)));
}

/// A client that gives up does not leave a place in the queue behind.
#[tokio::test]
async fn closing_the_connection_ends_the_wait_for_a_lock() {
    let served = served().await;
    let keys = || served.fake.kv().with(|store| store.size().keys);
    let has_keys = async |count| {
        wait_until(&format!("{count} keys are expected"), async || keys() == count).await;
    };

    let lock = in_base64(r#"{"name":"<l>"}"#);
    let held = post(&served, "lock/lock", &lock).await.parsed().body;
    let key = json!({ "key": held["key"] }).to_string();
    let wait = tokio::time::timeout(Duration::from_millis(300), post(&served, "lock/lock", &lock));
    let ((), waited) = tokio::join!(has_keys(2), wait);
    assert!(waited.is_err(), "two hold the lock");

    has_keys(1).await;
    check(&served, &[("lock/unlock", &key, "{}")]).await;
    assert_eq!(post(&served, "lock/lock", &lock).await.status, 200);
}

#[tokio::test]
async fn an_election_is_observed() {
    let served = served().await;
    let grant = r#"{"ID":"10","TTL":"30"}"#;
    check(&served, &[("lease/grant", grant, grant)]).await;
    let campaign = in_base64(r#"{"name":"<e>","lease":"10","value":"<one>"}"#);
    let leader = post(&served, "election/campaign", &campaign).await.parsed().body["leader"].take();
    let expected = in_base64(r#"{"name":"<e>","key":"<e/a>","rev":"2","lease":"10"}"#);
    assert_eq!(leader, serde_json::from_str::<Value>(&expected).expect("JSON"));
    let mut lines = Lines::open(&served, "election/observe", &in_base64(r#"{"name":"<e>"}"#)).await;
    assert_eq!(lines.next().await["result"]["kv"]["value"], in_base64("<one>"));
    let proclaim = json!({ "leader": leader, "value": in_base64("<two>") }).to_string();
    check(&served, &[("election/proclaim", &proclaim, "{}")]).await;
    assert_eq!(lines.next().await["result"]["kv"]["value"], in_base64("<two>"));
}
