//! Ways to the keys of others that etcd once left open. The table has the calls that it left open altogether
//! (CVE-2026-33413).

use super::*;

/// A lease that holds the key `secret`.
const LEASE: i64 = 1;

/// Runs `story` on each path, with a user who may use `own` and write `blind`. The key `secret` must survive it.
fn as_a_user(name: &str, story: impl Fn(&Client) -> Outcome) {
    scenario(name, |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let user = root.add_user("ann", &[("READWRITE", "own", ""), ("WRITE", "blind", "")])?;
        root.must("LeaseGrant", json!({"ID": LEASE, "TTL": 600}))?;
        root.must("Put", json!({"key": "secret", "lease": LEASE}))?;
        let secret = || Outcome::Ok(root.must("Range", json!({"key": "secret"}))?["kvs"].clone());
        let before = secret()?;
        Via::ALL.iter().try_for_each(|via| story(&user.via(*via)))?;
        assert_eq!(secret()?, before);
        Ok(())
    });
}

/// CVE-2026-33343.
#[test]
fn both_branches_of_nested_transactions_are_checked() {
    as_a_user("nested transactions", |user| {
        for (outer, inner) in
            [("success", "success"), ("success", "failure"), ("failure", "success")]
        {
            let nested = |txn: Value| {
                let middle = json!({outer: [{"request_txn": txn}]});
                user.call("Txn", json!({outer: [{"request_txn": middle}]}))
            };
            for kind in ["request_range", "request_put", "request_delete_range"] {
                nested(json!({inner: [{kind: {"key": "own"}}]})).map_err(Failure::new)?;
                assert_refused(nested(json!({inner: [{kind: {"key": "secret"}}]})), DENIED);
            }
            assert_refused(nested(json!({"compare": [{"key": "secret"}]})), DENIED);
        }
        Ok(())
    });
}

/// Mended in etcd 3.6.11.
#[test]
fn prev_kv_in_a_transaction_needs_the_right_to_read() {
    as_a_user("prev_kv in a transaction", |user| {
        for kind in ["request_put", "request_delete_range"] {
            let txn = |prev_kv| json!({"success": [{kind: {"key": "blind", "prev_kv": prev_kv}}]});
            user.must("Txn", txn(false))?;
            assert_refused(user.call("Txn", txn(true)), DENIED);
        }
        Ok(())
    });
}

/// Mended in etcd 3.6.11.
#[test]
fn a_put_in_a_transaction_needs_the_keys_of_its_lease() {
    as_a_user("a lease in a transaction", |user| {
        let put = json!({"key": "own", "lease": LEASE});
        assert_refused(user.call("Put", put.clone()), DENIED);
        for branch in ["success", "failure"] {
            let txn = json!({branch: [{"request_put": put}]});
            assert_refused(user.call("Txn", txn.clone()), DENIED);
            assert_refused(user.call("Txn", json!({"success": [{"request_txn": txn}]})), DENIED);
        }
        let lock = user.call("Lock", json!({"name": "own", "lease": LEASE}));
        assert!(lock.is_err_and(|error| error.ends_with("permission denied")));
        Ok(())
    });
}

/// Mended in etcd 3.5.9.
#[test]
fn the_keys_of_a_lease_are_shown_only_to_their_readers() {
    as_a_user("the keys of a lease", |user| {
        assert_refused(user.call("LeaseTimeToLive", json!({"ID": LEASE, "keys": true})), DENIED);
        let answer = user.must("LeaseTimeToLive", json!({"ID": LEASE}))?;
        assert_eq!((&answer["grantedTTL"], &answer["keys"]), (&json!(600), &Value::Null));
        Ok(())
    });
}

/// GHSA-xg4h-6gfc-h4m8.
#[test]
fn the_right_to_one_key_allows_no_watch_from_that_key_on() {
    as_a_user("an open watch", |user| {
        let watch = |key, end| json!({"create_request": {"key": key, "range_end": end}});
        user.must("Watch", watch("own", ""))?;
        for (key, end) in [("own", "\0"), ("own", "z"), ("", "\0"), ("\0", "\0"), ("", "")] {
            assert_refused(user.call("Watch", watch(key, end)), DENIED);
        }
        Ok(())
    });
}
