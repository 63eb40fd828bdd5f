//! With `--self-repair`, no probe lets a rollout go on too early.

use crate::distance::Relays;
use crate::repair::{BOUND, answer, await_history, start};
use crate::util::{accepted, joiner};
use oarlock_tests::{Cluster, eventually, http_get, scenario, server_binary};
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

#[test]
fn the_client_port_is_reserved_and_closed_until_the_member_is_admitted() {
    scenario("closed-port", |scratch| {
        let mut cluster = start(scratch)?;
        cluster.members[1].kill();
        let member = &mut cluster.members[2];
        member.kill();
        fs::remove_dir_all(&member.flags.data_dir)?;
        member.spawn()?.wait_for_log("waiting to join or bootstrap a cluster", BOUND)?;

        let address = (Ipv4Addr::LOCALHOST, member.flags.client_port);
        assert!(TcpStream::connect(address).is_err(), "a probe passes before the admission");
        let rival = TcpListener::bind(address).map(drop).map_err(|error| error.kind());
        assert_eq!(rival, Err(ErrorKind::AddrInUse), "another program can take the port");

        cluster.members[1].spawn()?;
        cluster.members[2].wait_healthy(BOUND)
    });
}

#[test]
fn a_repaired_member_is_healthy_only_once_it_votes() {
    scenario("health-of-repair", |scratch| {
        let flags = ["--self-repair", "--heartbeat-interval=300", "--election-timeout=3000"];
        let mut cluster = Cluster::prepare(scratch.path(), 3, &flags, &server_binary()?)?;
        let relays = Relays::before(&mut cluster)?;
        cluster.start_all()?;
        await_history(&cluster)?;
        let follower = (cluster.leader(BOUND)? + 1) % 3;
        // The distance puts some time between the learner's first read and its promotion.
        relays.set_round_trip(Duration::from_millis(100));

        let member = &mut cluster.members[follower];
        member.kill();
        fs::remove_dir_all(&member.flags.data_dir)?;
        // The second process has not made the repair, and must know of it all the same.
        member.spawn()?.wait_for_log("the member is repaired", BOUND)?;
        member.spawn()?;
        member.wait_healthy(BOUND)?;
        let check =
            answer("a check", || http_get(member.flags.client_port, "/readyz/non_learner"))?;
        assert_eq!(check.status, 200, "/health passes before the promotion: {}", check.body);
        Ok(())
    });
}

#[test]
fn a_learner_that_an_operator_has_added_is_healthy() {
    scenario("health-of-learner", |scratch| {
        let cluster = Cluster::start_with(scratch, 1, &["--self-repair"])?;
        let (client, mut learner) = (cluster.client(0)?, joiner(scratch, &cluster, "m2")?);
        accepted("the learner", || client.member_add(&learner.flags.peer_url(), true))?;
        learner.flags.extra.push("--self-repair".into());
        learner.start()?;
        let own = learner.client()?;
        eventually("a learner", BOUND, || own.status().ok()?.is_learner.then_some(()))
    });
}
