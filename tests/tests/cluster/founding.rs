//! The levels at which servers found a cluster (L11). Members that are capped at 0.0 stand in for earlier releases.

use crate::util::{EX_CONFIG, SOON, put_eventually};
use oarlock_tests::{Cluster, Member, Outcome, eventually, http_get, scenario, server_binary};

const FAST: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];

/// Starts two of three founders, and waits until they serve.
fn start_two(cluster: &mut Cluster) -> Outcome {
    for member in &mut cluster.members[..2] {
        member.spawn()?;
    }
    cluster.members[..2].iter_mut().try_for_each(|member| member.wait_healthy(SOON))
}

fn readyz(member: &Member) -> Outcome<String> {
    eventually("readiness", SOON, || {
        let answer = http_get(member.flags.client_port, "/readyz").ok()?;
        (answer.status == 200).then_some(answer.body)
    })
}

#[test]
fn two_of_three_founders_keep_the_history_of_their_first_write() {
    scenario("two-founders", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &FAST, &server_binary()?)?;
        start_two(&mut cluster)?;
        let client = cluster.client(0)?;
        let first = put_eventually(&client, "k", "one", SOON)?;
        put_eventually(&client, "k", "two", SOON)?;
        client.compact(first)?; // needs the level of leases, and a revision that is not compacted yet
        assert_eq!(readyz(&cluster.members[0])?, "ok\n");
        Ok(())
    });
}

#[test]
fn an_older_cluster_names_what_it_lacks_takes_a_late_founder_and_refuses_a_wiped_one() {
    scenario("older-founders", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &FAST, &server_binary()?)?;
        for member in &mut cluster.members[..2] {
            member.flags.extra.push("--max-levels=0.0".into());
        }
        start_two(&mut cluster)?;
        let ready = readyz(&cluster.members[0])?;
        assert!(ready.contains("no leases") && ready.contains("is not connected"), "{ready}");
        eventually("a warning", SOON, || {
            cluster.members[0].log_text().contains("no leases").then_some(())
        })?;

        cluster.members[2].start()?;
        let client = cluster.client(0)?;
        let late = cluster.client(2)?.status()?;
        assert_eq!(late.cluster_id, client.status()?.cluster_id);
        eventually("the late founder to publish its client URLs", SOON, || {
            let members = client.members().ok()?;
            members.iter().all(|member| !member.client_urls.is_empty()).then_some(())
        })?;

        let wiped = &mut cluster.members[2];
        wiped.kill();
        std::fs::remove_dir_all(&wiped.flags.data_dir)?;
        assert_eq!(wiped.spawn()?.wait(SOON)?.code(), Some(EX_CONFIG));
        assert!(wiped.log_text().contains("already been bootstrapped"), "{}", wiped.log_text());

        // It founds a cluster of its own while the others are down, and ends when the first of them is back.
        cluster.members.iter_mut().for_each(oarlock_tests::Member::kill);
        cluster.members[2].spawn()?.wait_for_log("serving clients; they are told", SOON)?;
        cluster.members[0].spawn()?;
        assert_eq!(cluster.members[2].process()?.wait(SOON)?.code(), Some(EX_CONFIG));
        assert!(cluster.members[0].process()?.ended().is_none());
        Ok(())
    });
}
