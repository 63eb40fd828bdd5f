//! What the log and the status tell an operator.

use std::time::Duration;

use oarlock_tests::{Cluster, eventually, http_get, scenario};
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(20);

#[test]
fn slow_and_large_requests_are_logged_without_their_values() {
    scenario("log of requests", |scratch| {
        let mut cluster =
            Cluster::start_with(scratch, 1, &["--warning-unary-request-duration=1h"])?;
        let member = &mut cluster.members[0];
        member.client()?.put("small", "secret")?;
        member.client()?.put("large\n", &"secret".repeat(200_000))?;
        member
            .process()?
            .wait_for_log(r#"method=Put key="large\n" request_bytes=1200012"#, BOUND)?;
        assert!(!member.log_text().contains(r#"key="small""#));

        member.stop(BOUND)?;
        member.flags.extra = vec!["--warning-unary-request-duration=1ns".to_owned()];
        member.start()?;
        member.client()?.put("small", "secret")?;
        member.process()?.wait_for_log(r#"method=Put key="small""#, BOUND)?;

        let log = member.log_text();
        assert!(log.contains("a slow request: client=127.0.0.1:"), "{log}");
        assert!(!log.contains("secret"), "S13: {log}");
        Ok(())
    });
}

#[test]
fn a_survivor_names_each_member_that_it_has_lost() {
    scenario("who is missing", |scratch| {
        let mut cluster = Cluster::start(scratch, 2)?;
        let [survivor, lost] = &mut cluster.members[..] else { unreachable!("two members") };
        let status = |is_connected: bool| {
            let page = http_get(survivor.flags.client_port, "/debug/raft/status").ok()?;
            let page: Value = serde_json::from_str(&page.body).ok()?;
            let other =
                page["members"].as_array()?.iter().find(|it| it["is_self"] == false)?.clone();
            (other["is_connected"] == is_connected).then_some(other)
        };
        let warnings = || survivor.log_text().matches("Connection refused").count();

        // The second loss follows within the minute for which a warning is not repeated.
        for _ in 0..2 {
            eventually("the connection", BOUND, || status(true))?;
            let before = warnings();
            lost.kill();
            eventually("a warning", BOUND, || (warnings() > before).then_some(()))?;

            let missing = eventually("the loss", BOUND, || status(false))?;
            assert_eq!(missing["name"], *lost.flags.name);
            assert!(
                missing["last_contact_ms"].is_u64() && missing["last_error"].is_string(),
                "{missing}"
            );
            lost.start()?;
        }
        Ok(())
    });
}

#[test]
fn the_log_tells_of_the_version_changes_alarms_and_a_standstill() {
    scenario("what happened", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, &["--quota-backend-bytes=1000"])?;
        let member = &mut cluster.members[0];
        let client = member.client()?;
        let process = member.process()?;
        process.wait_for_log(concat!("oarlock ", env!("CARGO_PKG_VERSION"), " starts"), BOUND)?;

        client.member_update(client.status()?.id, "http://127.0.0.1:1")?;
        process.wait_for_log("its peer URLs are http://127.0.0.1:1", BOUND)?;

        assert!((0..3).any(|_| client.put("k", &"v".repeat(2000)).is_err()));
        process.wait_for_log("the alarm NOSPACE for member", BOUND)?;
        client.disarm_alarms()?;
        process.wait_for_log("is cleared", BOUND)?;

        process.signal("STOP")?;
        std::thread::sleep(Duration::from_millis(2500));
        process.signal("CONT")?;
        process.wait_for_log("stood still", BOUND)
    });
}
