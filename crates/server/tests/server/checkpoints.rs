//! Lease checkpoints.

use std::time::{Duration, Instant};

use oarlock_tests::{Cluster, Failure, Member, Outcome, eventually, scenario};
use serde_json::{Value, json};

use crate::users::client::Client;

const BOUND: Duration = Duration::from_secs(20);
const FLAG: &str = "--experimental-enable-lease-checkpoint=true";

fn seconds(answer: &Value) -> Outcome<i64> {
    let ttl = answer["TTL"].as_str().and_then(|ttl| ttl.parse().ok()).or(answer["TTL"].as_i64());
    ttl.ok_or_else(|| Failure::new(format!("no TTL in {answer}")))
}

fn left(member: &Member, id: i64) -> Outcome<i64> {
    seconds(&Client::of(member)?.must("LeaseTimeToLive", json!({"ID": id}))?)
}

/// Leases are first recorded after 22 s, which no flag shortens. So they age only with `OARLOCK_LONG`.
#[test]
fn leases_keep_their_remaining_time_and_their_renewals_when_all_members_are_killed() {
    let age = if std::env::var_os("OARLOCK_LONG").is_some() { 45 } else { 1 };
    scenario("lease-checkpoints", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 3, &[FLAG])?;
        let follower = (cluster.leader(BOUND)? + 1) % 3;
        let client = Client::of(&cluster.members[follower])?;
        for id in [1, 2] {
            client.must("LeaseGrant", json!({"ID": id, "TTL": 600}))?;
        }

        let aged = || {
            let asked = Instant::now();
            let left = left(&cluster.members[0], 1).ok()?;
            (left <= 600 - age).then_some((left, asked))
        };
        let (before, asked) = eventually("the leases have aged", BOUND * 3, aged)?;
        assert_eq!(seconds(&client.must("LeaseKeepAlive", json!({"ID": 2}))?)?, 600);

        for member in &mut cluster.members {
            member.kill();
        }
        cluster.start_all()?;
        let (aged, renewed) = (left(&cluster.members[0], 1)?, left(&cluster.members[0], 2)?);
        let passed = asked.elapsed().as_secs().cast_signed() + 1;
        assert!((before - passed..=before + 30).contains(&aged), "T8: {before} s, then {aged} s");
        assert!(renewed >= 600 - passed, "T8: a renewed lease has {renewed} s");
        Ok(())
    });
}

#[test]
fn the_flag_names_the_members_that_hold_its_level_back() {
    scenario("lease-checkpoints-held-back", |scratch| {
        let cluster = Cluster::start_with(scratch, 1, &[FLAG, "--max-levels=7.3"])?;
        let warning = || {
            let log = cluster.members[0].log_text();
            log.lines()
                .find(|line| line.contains("checkpoint has no effect yet"))
                .map(str::to_owned)
        };
        let warning = eventually("the warning", BOUND, warning)?;
        assert!(warning.contains("reads up to 7.3"), "{warning}");
        Ok(())
    });
}
