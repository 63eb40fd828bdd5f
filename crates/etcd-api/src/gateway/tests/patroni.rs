//! The calls of Patroni 3 and 4 (`patroni/dcs/etcd3.py`).

use tonic::Code;

use super::*;

const LEASE: i64 = 7_587_883_212_297_104_641;

#[tokio::test]
async fn the_cluster_is_found_and_read() {
    let served = served().await;

    check(
        &served,
        &[
            (
                "cluster/member/list",
                "{}",
                r#"{"members":[{"ID":"1","name":"one","peerURLs":["http://h1:1"],"clientURLs":["http://h1:2"]}]}"#,
            ),
            ("kv/put", r#"{"key":"</service/pg/initialize>","value":"<7>"}"#, "{}"),
            (
                "kv/range",
                r#"{"key":"</service/pg/>","range_end":"</service/pg0>","serializable":true}"#,
                r#"{"kvs":[{"key":"</service/pg/initialize>","create_revision":"2","mod_revision":"2",
                    "version":"1","value":"<7>"}],"count":"1"}"#,
            ),
        ],
    )
    .await;
}

/// A leader holds its key as long as it has the value of its own name; if the key is gone, it takes it again.
#[tokio::test]
async fn a_leader_takes_its_key_holds_it_and_gives_it_back() {
    let served = served().await;
    let grant = format!(r#"{{"ID":"{LEASE}","TTL":"30"}}"#);
    check(&served, &[("lease/grant", &grant, &grant)]).await;

    let key = r#""key":"</service/pg/leader>""#;
    let put =
        |name: &str| format!(r#"{{"request_put":{{{key},"value":"<{name}>","lease":"{LEASE}"}}}}"#);
    let take = |name: &str| {
        let put = put(name);
        format!(
            r#"{{"compare":[{{{key},"target":"VALUE","value":"<{name}>"}}],"success":[{put}],"failure":[{{"request_txn":
            {{"compare":[{{{key},"target":"CREATE","create_revision":"0"}}],"success":[{put}]}}}}]}}"#
        )
    };
    let delete = format!(
        r#"{{"compare":[{{{key},"target":"VALUE","value":"<a>"}}],"success":[{{"request_delete_range":{{{key}}}}}]}}"#
    );
    let held = format!(
        r#"{{"kvs":[{{{key},"create_revision":"2","mod_revision":"3","version":"2","value":"<a>","lease":"{LEASE}"}}],
        "count":"1"}}"#
    );

    check(&served, &[
        ("kv/txn", &take("a"),
            r#"{"responses":[{"response_txn":{"succeeded":true,"responses":[{"response_put":{}}]}}]}"#),
        ("kv/txn", &take("a"), r#"{"succeeded":true,"responses":[{"response_put":{}}]}"#),
        ("kv/txn", &take("b"), r#"{"responses":[{"response_txn":{}}]}"#),
        ("kv/range", &format!("{{{key}}}"), &held),
        ("kv/txn", &delete, r#"{"succeeded":true,"responses":[{"response_delete_range":{"deleted":"1"}}]}"#),
        ("kv/txn", &delete, "{}"),
    ])
    .await;
}

/// Patroni looks for these texts, and decides by the codes where to try again.
#[tokio::test]
async fn errors_are_recognised() {
    let served = served().await;
    let put = r#"{"key":"a2V5","value":"dg==","lease":"5"}"#;
    let lost = post(&served, "kv/put", put).await.parsed();
    let text = "etcdserver: requested lease not found";
    assert_eq!(
        (lost.status, lost.body),
        (404, json!({ "error": text, "message": text, "code": Code::NotFound as i32 }))
    );

    served.fake.fail(crate::error::Error::NoLeader);
    let elsewhere = post(&served, "kv/range", r#"{"key":"a2V5"}"#).await.parsed();
    assert_eq!(
        (elsewhere.status, &elsewhere.body["code"]),
        (503, &json!(Code::Unavailable as i32))
    );

    let auth = post(&served, "auth/authenticate", r#"{"name":"a","password":"b"}"#).await.parsed();
    let text = "etcdserver: authentication is not enabled";
    assert_eq!(
        (auth.status, auth.body),
        (400, json!({ "error": text, "message": text, "code": Code::FailedPrecondition as i32 }))
    );
}
