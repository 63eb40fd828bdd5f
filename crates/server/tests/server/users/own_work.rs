//! What the server does for no client goes on while users are enabled.

use oarlock_tests::http_get;

use super::*;

/// Mended in etcd 3.5.5.
#[test]
fn leases_expire() {
    scenario("expiry with users", |scratch| {
        let member = start(scratch, &[])?;
        let root = enable(&member)?;
        let user = root.add_user("ann", &[("WRITE", "k", "")])?;
        user.must("LeaseGrant", json!({"ID": 1, "TTL": 3}))?;
        user.must("Put", json!({"key": "k", "lease": 1}))?;
        root.must("UserDelete", json!({"name": "ann"}))?;
        eventually("the end of the lease", BOUND, || (root.has("k") == Ok(false)).then_some(()))
    });
}

#[test]
fn history_is_compacted() {
    scenario("compaction with users", |scratch| {
        let member = start(scratch, &["--auto-compaction-retention=1s"])?;
        let root = enable(&member)?;
        (0..3).try_for_each(|_| root.put("k")).map_err(Failure::new)?;
        eventually("a compaction", BOUND, || {
            let error = root.call("Range", json!({"key": "k", "revision": 2})).err()?;
            error.ends_with("required revision has been compacted").then_some(())
        })
    });
}

#[test]
fn a_full_quota_raises_the_alarm() {
    scenario("the quota with users", |scratch| {
        let member = start(scratch, &["--quota-backend-bytes=100000"])?;
        let root = enable(&member)?;
        let user = root.add_user("ann", &[("WRITE", "\0", "\0")])?;
        let put = |key: u32| json!({"key": key.to_string(), "value": "v".repeat(10_000)});
        let error = (0..20).find_map(|key| user.call("Put", put(key)).err());
        assert!(error.as_ref().is_some_and(|it| it.ends_with("space exceeded")), "{error:?}");
        eventually("the alarm", BOUND, || {
            (user.call("Alarm", json!({})).ok()?["alarms"][0]["alarm"] == "NOSPACE").then_some(())
        })
    });
}

#[test]
fn probes_and_metrics_need_no_credentials() {
    scenario("probes with users", |scratch| {
        let mut member = start(scratch, &[])?;
        enable(&member)?;
        member.start()?;
        for path in "/health /health?serializable=true /livez /readyz /metrics /version".split(' ')
        {
            let answer = http_get(member.flags.client_port, path)?;
            assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        }
        Ok(())
    });
}
