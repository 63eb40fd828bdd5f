//! Members whose `--max-request-bytes` differ, as during a rollout (C10).

use crate::repair::{BOUND, answer};
use crate::util::{SOON, accepted, has_applied, joiner, put_eventually};
use oarlock_tests::{Cluster, Outcome, eventually, scenario, server_binary};

/// Moves the leadership to the member at `to`.
fn lead(cluster: &Cluster, to: usize) -> Outcome {
    let id = cluster.client(to)?.status()?.id;
    eventually("the chosen leader", BOUND, || {
        let leader = cluster.leader(SOON).ok()?;
        cluster.client(leader).ok()?.move_leader(id).ok()
    })
}

#[test]
fn a_large_entry_reaches_members_with_a_lower_request_limit() {
    scenario("request limits", |scratch| {
        let flags = ["--strict-reconfig-check=false"];
        let mut cluster = Cluster::prepare(scratch.path(), 3, &flags, &server_binary()?)?;
        cluster.members[0].flags.extra.push("--max-request-bytes=33554432".to_owned());
        cluster.start_all()?;
        cluster.members[2].stop(SOON)?;
        let (client, value) = (cluster.client(0)?, "x".repeat(17_000_000));
        answer("C10: the large put", || -> Outcome<i64> {
            lead(&cluster, 0)?;
            Ok(client.put("large", &value)?)
        })?;

        // The third member gets the entry from a leader with the default limit, whose addition it has not applied.
        let mut fourth = joiner(scratch, &cluster, "m4")?;
        let id = accepted("the addition", || client.member_add(&fourth.flags.peer_url(), true))?;
        fourth.start()?;
        answer("the promotion", || client.member_promote(id))?;
        cluster.members.push(fourth);
        lead(&cluster, 3)?;
        put_eventually(&client, "small", "x", SOON)?;
        cluster.members[2].start()?;
        let returned = cluster.client(2)?;
        has_applied(&returned, "small", "x")?;
        assert_eq!(returned.count("large")?, 1);
        Ok(())
    });
}
