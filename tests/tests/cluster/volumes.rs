//! Volumes that are mounted late, and machines that have been used before.

use crate::repair::{BOUND, answer, await_history, set_aside, start, voters, write_through};
use crate::util::{EX_CONFIG, EX_IOERR, accepted, put_eventually};
use oarlock_tests::{Cluster, Outcome, Process, eventually, scenario, server_binary};
use std::fs;

/// Waits until the process exits with `code`, and returns its last line.
pub(crate) fn exits_with(process: &mut Process, code: i32) -> Outcome<String> {
    let status = process.wait(BOUND)?;
    let last = process.log_text().lines().last().unwrap_or_default().to_owned();
    assert_eq!(status.code(), Some(code), "{last}");
    Ok(last)
}

#[test]
fn a_volume_that_returns_after_a_failed_mount_is_repaired() {
    scenario("returning-volume", |scratch| {
        let mut cluster = start(scratch)?;
        let (dir, volume) =
            (cluster.members[2].flags.data_dir.clone(), scratch.path().join("volume"));
        write_through(&cluster.client(2)?)?;
        cluster.members[2].stop(BOUND)?;
        fs::rename(&dir, &volume)?;
        cluster.members[2].spawn()?;
        cluster.members[2].wait_healthy(BOUND)?;
        await_history(&cluster)?;

        let member = &mut cluster.members[2];
        put_eventually(&member.client()?, "own/successor", "x", BOUND)?;
        member.kill();
        fs::remove_dir_all(&dir)?;
        fs::rename(&volume, &dir)?;
        member.spawn()?;
        member.wait_healthy(BOUND)?;
        let client = member.client()?;
        assert_eq!(answer("the keys", || client.count("own/"))?, 21);
        assert_eq!(voters(&answer("the members", || client.members())?).len(), 3);

        let metric = || member.metric("oarlock_set_aside_exists");
        assert!(answer("the metric", metric)? > 0.5, "the metric does not show `set-aside`");
        fs::rename(set_aside(member), &volume)?;
        eventually("the metric follows", BOUND, || (metric().ok()? < 0.5).then_some(()))
    });
}

#[test]
fn a_member_that_an_operator_has_removed_does_not_repair_itself() {
    scenario("stays-removed", |scratch| {
        let mut cluster = start(scratch)?;
        let leader = cluster.leader(BOUND)?;
        let client = cluster.client(leader)?;
        let member = &mut cluster.members[(leader + 1) % 3];
        let own = member.client()?;
        let id = answer("the id", || own.status())?.id;
        accepted("the removal", || client.member_remove(id))?;
        exits_with(member.process()?, EX_CONFIG)?;

        let last = exits_with(member.spawn()?, EX_CONFIG)?;
        assert!(
            last.contains("delete it only once the cluster is known to have its data"),
            "{last}"
        );
        assert!(!set_aside(member).exists());
        assert_eq!(answer("the members", || client.members())?.len(), 2);
        Ok(())
    });
}

/// To the member, a mount over its directory looks like this exchange.
#[test]
fn a_directory_that_is_replaced_under_a_running_member_is_no_bug() {
    scenario("mounted-over", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let member = &mut cluster.members[0];
        let client = member.client()?;
        write_through(&client)?;
        fs::rename(&member.flags.data_dir, scratch.path().join("beneath"))?;
        fs::create_dir(&member.flags.data_dir)?;
        eventually("a write fails", BOUND, || client.put("key", "x").err())?;
        let last = exits_with(member.process()?, EX_IOERR)?;
        assert!(last.contains("if a volume was mounted over the directory"), "{last}");
        Ok(())
    });
}

#[test]
fn a_new_cluster_on_a_reused_machine_names_the_cluster_that_dials() {
    scenario("reused-machine", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let member = &mut cluster.members[2];
        let client = member.client()?;
        let old = answer("the ids", || client.status())?;
        member.kill();
        fs::remove_dir_all(&member.flags.data_dir)?;
        member.flags.initial_cluster = member.flags.as_initial();
        member.flags.token = "another".into();
        member.flags.has_founding_delay = true;
        member.flags.extra.push("--founding-delay=1m".into());
        let last = exits_with(member.spawn()?, EX_CONFIG)?;
        assert!(last.contains(&format!("cluster {:x} dials", old.cluster_id)), "{last}");
        assert!(last.contains("--founding-delay=0s"), "{last}");

        member.flags.extra = vec!["--founding-delay=0s".into()];
        member.start()
    });
}

#[test]
fn a_sole_member_whose_list_has_others_warns_and_serves() {
    const READY: &str = "ready to serve client requests";
    const ALONE: &str = "runs alone, although --initial-cluster also lists";

    scenario("sole-with-list", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
        let member = &mut cluster.members[0];
        let of_three = member.flags.clone();
        member.flags.peer_port = oarlock_tests::free_port()?;
        member.flags.initial_cluster = member.flags.as_initial();
        member.spawn()?.wait_for_log(READY, BOUND)?;
        member.stop(BOUND)?;
        assert!(!member.log_text().contains(ALONE));

        member.flags = of_three;
        member.spawn()?.wait_for_log(READY, BOUND)?;
        write_through(&member.client()?)?;
        let log = member.log_text();
        assert!(log.contains(ALONE) && !log.contains("member update"), "{log}");
        Ok(())
    });
}
