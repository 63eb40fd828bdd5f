//! Members of which one cannot dial the other.

use crate::secret::await_secret;
use crate::util::{SOON, has_applied, joiner, put_eventually};
use oarlock_tests::{Cluster, Outcome, Scratch, eventually, free_port, scenario};

/// Three members that have the cluster's secret. Without it, one that cannot be dialled looks like an outsider (M27).
fn with_secret(scratch: &Scratch, flags: &[&str]) -> Outcome<Cluster> {
    let cluster = Cluster::start_with(scratch, 3, flags)?;
    cluster.members.iter().try_for_each(await_secret)?;
    Ok(cluster)
}

/// One member is dead, and another came back on a port that its peers do not know: it can dial, and cannot be dialled.
/// The two running members are a majority, so they take writes, and the update of the peer URL.
#[test]
fn a_majority_in_which_one_member_cannot_be_dialled_goes_on() {
    scenario("one-way", |scratch| {
        let mut cluster = with_secret(scratch, &[])?;
        cluster.client(0)?.put("before", "1")?;
        let moved = cluster.client(1)?.status()?.id;

        cluster.members[2].kill();
        cluster.members[1].kill();
        cluster.members[1].flags.peer_port = free_port()?;
        cluster.members[1].start()?;
        let client = cluster.client(0)?;
        put_eventually(&client, "after", "2", SOON)?;
        has_applied(&cluster.client(1)?, "after", "2")?;

        let url = cluster.members[1].flags.peer_url();
        client.member_update(moved, &url)?;
        let told = format!("connected to member {moved:x} at {url}");
        eventually("an ordinary connection", SOON, || {
            let log = cluster.members[0].log_text();
            log.lines()
                .any(|line| line.contains(&told) && !line.contains("it has opened"))
                .then_some(())
        })?;
        put_eventually(&client, "in the end", "3", SOON)?;
        has_applied(&cluster.client(1)?, "in the end", "3")
    });
}

/// A member that cannot be dialled was away for so long that it needs a snapshot. It dials for that, too.
#[test]
fn a_member_that_cannot_be_dialled_gets_its_snapshot() {
    const FLAGS: &[&str] = &["--snapshot-count", "100", "--snapshot-catchup-entries", "50"];
    scenario("one-way-snapshot", |scratch| {
        let mut cluster = with_secret(scratch, FLAGS)?;
        cluster.members[1].kill();
        let client = cluster.client(0)?;
        for number in 0..400 {
            put_eventually(&client, &format!("meanwhile/{number}"), "x", SOON)?;
        }

        cluster.members[2].kill();
        cluster.members[1].flags.peer_port = free_port()?;
        cluster.members[1].start()?;
        put_eventually(&client, "after", "2", SOON)?;
        let moved = cluster.client(1)?;
        has_applied(&moved, "after", "2")?;
        assert_eq!(moved.count("meanwhile/")?, 400);

        let installed = cluster.members[1].metric("oarlock_snapshots_installed_total")?;
        assert!(installed >= 1.0, "it caught up without a snapshot");
        Ok(())
    });
}

/// While a member was away, another one was added and began to lead. The member comes back on a port that nobody knows,
/// and has never heard of the leader: neither can dial the other. The rest of the cluster knows both.
#[test]
fn a_member_that_cannot_be_dialled_finds_a_leader_that_was_added_meanwhile() {
    const FLAGS: &[&str] = &["--strict-reconfig-check=false"];
    scenario("one-way-added", |scratch| {
        let mut cluster = with_secret(scratch, FLAGS)?;
        cluster.members[1].kill();
        let client = cluster.client(0)?;
        put_eventually(&client, "before", "1", SOON)?;

        let mut fourth = joiner(scratch, &cluster, "m4")?;
        let id = client.member_add(&fourth.flags.peer_url(), false)?;
        fourth.start()?;
        cluster.members.push(fourth);
        eventually("the new member leads", SOON, || {
            let leader = cluster.leader(SOON).ok()?;
            if leader != 3 {
                let _ = cluster.client(leader).ok()?.move_leader(id); // it may still lag behind
            }
            (leader == 3).then_some(())
        })?;

        cluster.members[1].flags.peer_port = free_port()?;
        cluster.members[1].start()?;
        put_eventually(&client, "after", "2", SOON)?;
        has_applied(&cluster.client(1)?, "after", "2")?;
        assert_eq!(cluster.leader(SOON)?, 3, "another leader has served it");
        Ok(())
    });
}
