//! Procedures from operators' runbooks: one cluster serves, and each refusal has a way out.

use crate::repair::{await_history, copy, put_back, write_through};
use crate::util::{EX_CONFIG, EX_DATAERR, SOON, accepted, has_applied, put_eventually};
use oarlock_tests::{Cluster, Member, Outcome, Scratch, eventually, scenario, server_binary};
use std::fs;
use std::process::Command;

pub(crate) const FORCE: &str = "--force-new-cluster";

pub(crate) fn settled(scratch: &Scratch, flags: &[&str]) -> Outcome<Cluster> {
    let cluster = Cluster::start_with(scratch, 3, flags)?;
    await_history(&cluster)?;
    cluster.members.iter().try_for_each(|member| write_through(&member.client()?))?;
    Ok(cluster)
}

pub(crate) fn with_flags<'a>(member: &'a mut Member, flags: &[&str]) -> &'a mut Member {
    member.kill();
    member.flags.extra = flags.iter().map(ToString::to_string).collect();
    member
}

/// Waits until the member exits with `code`, and has `words` in its last line.
fn exits(member: &mut Member, code: i32, words: &str) -> Outcome {
    let status = member.process()?.wait(SOON)?;
    let log = member.log_text();
    let last = log.lines().last().unwrap_or_default();
    assert!(
        status.code() == Some(code) && last.contains(words),
        "{status}, without {words:?}: {log}"
    );
    Ok(())
}

pub(crate) fn is_refused(member: &mut Member, code: i32, words: &str) -> Outcome {
    member.kill();
    member.spawn()?;
    exits(member, code, words)
}

pub(crate) fn tool(args: &[&str], member: &Member) -> Outcome {
    let output = Command::new(server_binary()?)
        .args(args)
        .arg("--data-dir")
        .arg(&member.flags.data_dir)
        .output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}

/// No outsider ends a member that has a majority, and a rescue ends all that it leaves out (M14). A verdict outlasts a
/// restart (M19).
#[test]
fn an_old_majority_stops_at_the_rescued_member_and_does_not_start_again() {
    scenario("old majority", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        for member in &mut cluster.members {
            member.kill();
        }

        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        with_flags(a, &[FORCE]).start()?;
        a.kill();
        b.spawn()?;
        c.start()?;
        put_eventually(&b.client()?, "late", "x", SOON)?;

        with_flags(a, &[]).start()?;
        exits(b, EX_CONFIG, "by the rescue")?;
        exits(c, EX_CONFIG, "snapshot export")?;
        put_eventually(&a.client()?, "undisturbed", "x", SOON)?;

        a.kill();
        is_refused(b, EX_CONFIG, "by the rescue")?;
        tool(&["snapshot", "export", &scratch.path().join("late.db").to_string_lossy()], b)
    });
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn the_flag_forces_only_without_a_majority_and_after_a_start_without_it() {
    scenario("forced starts", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let [a, b, _] = &mut cluster.members[..] else { unreachable!("three members") };
        let count = |member: &Member| {
            eventually("the members", SOON, || Some(member.client().ok()?.members().ok()?.len()))
        };
        is_refused(with_flags(a, &[FORCE]), EX_CONFIG, "oarlock rescue")?;
        with_flags(a, &[FORCE, "--skip-rescue-check"]).start()?;
        assert_eq!(count(a)?, 3, "M18: a refused rescue happens later");
        let log = a.process()?.log_text();
        let warning = log.lines().find(|line| line.contains("--skip-rescue-check has no effect"));
        assert!(warning.is_some_and(|line| line.contains("`oarlock rescue`")), "{log}");
        with_flags(a, &[]).start()?;
        with_flags(a, &[FORCE, "--skip-rescue-check"]).start()?;
        exits(b, EX_CONFIG, "by the rescue")?;

        accepted("a learner", || {
            a.client().expect("a client").member_add("http://127.0.0.1:1", true)
        })?;
        with_flags(a, &[FORCE]).start()?;
        assert_eq!(count(a)?, 2, "M18: a forgotten flag rescues again");
        with_flags(a, &[]).start()?;
        with_flags(a, &[FORCE]).start()?;
        assert_eq!(count(a)?, 1);
        Ok(())
    });
}

/// Puts back a copy of the member's data that lacks acknowledged writes, and waits until the member has noticed.
fn restart_from_old_copy(scratch: &Scratch, member: &mut Member) -> Outcome {
    let old = scratch.path().join("old");
    member.stop(SOON)?;
    copy(&member.flags.data_dir, &old)?;

    member.start()?;
    write_through(&member.client()?)?;

    put_back(&old, member)?;
    member.spawn()?.wait_for_log("sends its clients to the others", SOON)?;
    Ok(())
}

/// A verdict outlasts a restart (M19).
#[test]
fn an_old_copy_serves_nothing_and_does_not_start_again() {
    scenario("old copy", |scratch| {
        // Only a leader that stays remembers what the member has acknowledged.
        let mut cluster = settled(scratch, &["--election-timeout=3000"])?;
        let at = (cluster.leader(SOON)? + 1) % 3;
        let member = &mut cluster.members[at];
        restart_from_old_copy(scratch, member)?;

        let client = member.client()?;
        eventually("the status", SOON, || client.status().ok())?;
        let refused = client.get_serializable("own/0").expect_err("M19");
        assert!(refused.message().contains("try another member"), "{refused}");

        member.stop(SOON)?;
        for member in &mut cluster.members {
            member.kill();
        }
        let member = &mut cluster.members[at];
        is_refused(member, EX_CONFIG, "has lost entries")?;
        is_refused(with_flags(member, &[FORCE]), EX_CONFIG, "run `oarlock rescue` on it")?;
        tool(&["rescue"], member)?;
        member.start()
    });
}

/// A member that has diverged serves nothing (M20).
#[test]
fn a_member_that_is_ahead_of_a_reverted_majority_serves_nothing() {
    revert_majority("reverted majority", 0);
}

/// A member that has diverged serves nothing (M20).
#[test]
fn a_member_of_a_later_term_does_not_end_a_reverted_majority() {
    revert_majority("reverted majority in an earlier term", 2);
}

/// Two members go back to their copies. The third has seen so many `more_elections` than they hold afterwards.
fn revert_majority(name: &str, more_elections: usize) {
    scenario(name, |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let old = |member: &Member| member.flags.data_dir.with_extension("old");
        cluster.members.iter_mut().try_for_each(|member| member.stop(SOON))?;
        cluster.members.iter().try_for_each(|member| copy(&member.flags.data_dir, &old(member)))?;
        for _ in 0..more_elections {
            cluster.start_all()?;
            for member in &mut cluster.members {
                member.kill();
            }
        }
        cluster.start_all()?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        let newest = c.client()?;
        write_through(&newest)?;
        put_eventually(&newest, "newer", "x", SOON)?;
        c.stop(SOON)?;
        put_back(&old(a), a)?;
        put_back(&old(b), b)?;
        b.spawn()?;
        a.start()?;
        put_eventually(&a.client()?, "reverted", "x", SOON)?;
        has_applied(&b.client()?, "reverted", "x")?;
        c.spawn()?;
        eventually("the quarantine", SOON, || {
            assert_eq!(
                newest.get("newer").ok().flatten(),
                None,
                "M20: it answers from another state"
            );
            c.log_text().contains("sends its clients to the others").then_some(())
        })?;
        c.stop(SOON)?;
        is_refused(c, EX_CONFIG, "has diverged")?;
        put_eventually(&b.client()?, "afterwards", "x", SOON)?;

        a.kill();
        b.kill();
        tool(&["rescue"], c)?;
        c.start()?;
        has_applied(&c.client()?, "newer", "x")
    });
}

/// The one start call bootstraps only if every peer is a fellow founder (M15).
#[test]
fn a_late_founder_joins_once() {
    scenario("late founder", |scratch| {
        let flags = ["--bootstrap-with-majority"];
        let mut cluster = Cluster::prepare(scratch.path(), 3, &flags, &server_binary()?)?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        a.spawn()?;
        b.start()?;
        put_eventually(&b.client()?, "early", "x", SOON)?;
        c.flags.initial_cluster_state = "existing";
        c.start()?;
        has_applied(&c.client()?, "early", "x")?;
        await_history(&cluster)?;
        let c = &mut cluster.members[2];
        c.kill();
        fs::remove_dir_all(&c.flags.data_dir)?;
        is_refused(c, EX_CONFIG, "has already run")
    });
}

/// The one start call bootstraps only if every peer is a fellow founder (M15).
#[test]
fn a_member_that_has_kept_only_snapshots_joins_only_under_a_new_id() {
    scenario("snapshots without a log", |scratch| {
        let mut cluster = settled(scratch, &["--snapshot-count=10"])?;
        let other = cluster.client(0)?;
        let member = &mut cluster.members[2];
        let (id, dir) = (member.client()?.status()?.id, member.flags.data_dir.join("member"));
        let is_snapshot =
            |file: fs::DirEntry| file.path().extension().is_some_and(|it| it == "snap");
        eventually("a snapshot", SOON, || {
            fs::read_dir(dir.join("snap")).ok()?.flatten().any(is_snapshot).then_some(())
        })?;

        member.stop(SOON)?;
        fs::remove_dir_all(dir.join("wal"))?;
        member.flags.initial_cluster_state = "existing";
        let code = member.spawn()?.wait(SOON)?.code();
        assert!(
            matches!(code, Some(EX_CONFIG | EX_DATAERR)) && !dir.join("snap.1.old").exists(),
            "M15: {code:?}"
        );

        accepted("the removal", || other.member_remove(id))?;
        accepted("the addition", || other.member_add(&member.flags.peer_url(), false))?;
        member.start()?;
        assert!(dir.join("snap.1.old").exists());
        has_applied(&member.client()?, "own/19", "x")
    });
}

/// No outsider ends a member that has a majority, and a rescue ends all that it leaves out (M14).
#[test]
fn a_restored_member_waits_for_the_machines_that_follow() {
    scenario("restore by machine", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let backup = scratch.path().join("backup.db").to_string_lossy().into_owned();
        for (at, member) in cluster.members.iter_mut().enumerate() {
            member.kill();
            if at == 0 {
                tool(&["snapshot", "export", &backup], member)?;
            }

            fs::remove_dir_all(&member.flags.data_dir)?;
            let (flags, url) = (&member.flags, member.flags.peer_url());
            let identity = ["--name", &flags.name, "--initial-cluster", &flags.initial_cluster];
            let rest = ["--initial-advertise-peer-urls", &url, "--initial-cluster-token=restored"];
            tool(&[&["snapshot", "restore", &backup][..], &identity, &rest].concat(), member)?;
            let process = member.spawn()?;
            if at == 0 {
                process.wait_for_log("go on with the others", SOON)?;
            }
        }

        cluster.members.iter_mut().try_for_each(|member| member.wait_healthy(SOON))?;
        has_applied(&cluster.client(0)?, "own/19", "x")
    });
}
