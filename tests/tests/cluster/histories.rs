//! Mistakes at a start that could begin a second history, or lose the first.

use crate::refusals::{FORCE, is_refused, settled, tool, with_flags};
use crate::repair::{copy, damage};
use crate::util::{EX_CONFIG, EX_USAGE, SOON, accepted, has_applied, joiner, put_eventually};
use oarlock_tests::{Cluster, Flags, Member, Outcome, Scratch, free_port, scenario, server_binary};
use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

const REPAIR: &str = "--self-repair";
const SKIP_CHECK: &str = "--skip-rescue-check";

fn wipe(member: &mut Member) -> Outcome {
    member.kill();
    Ok(fs::remove_dir_all(&member.flags.data_dir)?)
}

/// Starts the member, which has to wait with these `words` in its log.
fn waits(member: &mut Member, words: &str) -> Outcome {
    member.spawn()?.wait_for_log(words, SOON)?;
    keeps_waiting(member)
}

fn keeps_waiting(member: &mut Member) -> Outcome {
    std::thread::sleep(Duration::from_secs(1)); // time for several rounds
    let log = member.process()?.log_text();
    assert!(!log.contains("created the log") && !log.contains("serving peers"), "{log}");
    Ok(())
}

/// Three stopped members, each restored from one backup with the members that `list_of` gives it.
fn restored(scratch: &Scratch, list_of: fn(&Flags) -> String) -> Outcome<Cluster> {
    let mut cluster = settled(scratch, &[])?;
    let backup = export(scratch, &mut cluster.members[0])?;
    for member in &mut cluster.members {
        restore(&backup, &list_of(&member.flags), member)?;
    }
    Ok(cluster)
}

/// Stops the member, and returns the path of its backup.
fn export(scratch: &Scratch, member: &mut Member) -> Outcome<String> {
    let backup = scratch.path().join("backup.db").to_string_lossy().into_owned();
    member.kill();
    tool(&["snapshot", "export", &backup], member)?;
    Ok(backup)
}

fn restore(backup: &str, list: &str, member: &mut Member) -> Outcome {
    wipe(member)?;
    let name = format!("--name={}", member.flags.name);
    let url = format!("--initial-advertise-peer-urls={}", member.flags.peer_url());
    let list = format!("--initial-cluster={list}");
    tool(&["snapshot", "restore", backup, &name, &url, &list], member)
}

/// A founder does not bootstrap beside its own cluster (M9).
#[test]
fn wiped_founders_yield_to_a_later_member_that_dials_or_waits_for_its_rescue() {
    scenario("later member", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let (mut later, client) = (joiner(scratch, &cluster, "later")?, cluster.client(0)?);
        accepted("the addition", || client.member_add(&later.flags.peer_url(), false))?;
        later.start()?;
        cluster.members.iter_mut().try_for_each(wipe)?;
        let founder = with_flags(&mut cluster.members[0], &["--founding-delay=1m"]);
        founder.flags.has_founding_delay = true;
        is_refused(founder, EX_CONFIG, "if it is listed (etcdctl member remove)")?;

        later.flags.has_founding_delay = true;
        with_flags(&mut later, &[FORCE, "--founding-delay=1m"]).spawn()?;
        waits(founder, "an address that is not listed has data")
    });
}

/// One decision admits a start (M13). A rescue names a survivor whose log it cannot compare (M18).
#[test]
fn a_damaged_survivor_holds_back_founders_and_a_rescue() {
    scenario("damaged survivor", |scratch| {
        let mut cluster = settled(scratch, &[REPAIR])?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        b.stop(SOON)?;
        a.kill();
        wipe(c)?;
        damage(b)?;
        waits(b, "this directory may hold the newest writes")?;
        let url = b.flags.peer_url();
        waits(with_flags(c, &[]), &format!("{url} has data"))?;
        is_refused(with_flags(a, &[FORCE]), EX_CONFIG, &format!("{url} has damaged data"))?;
        b.kill();
        keeps_waiting(c)?;
        tool(&["rescue"], a)?;
        a.start()?;
        has_applied(&a.client()?, "own/19", "x")
    });
}

/// A member without data joins nobody while its peers answer for two clusters (M15).
#[test]
fn an_empty_member_joins_only_once_the_stray_cluster_is_gone() {
    scenario("stray cluster", |scratch| {
        let mut cluster = settled(scratch, &[REPAIR])?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        wipe(a)?;
        a.flags.initial_cluster = a.flags.as_initial();
        a.start()?;
        a.kill();
        a.flags.initial_cluster.clone_from(&b.flags.initial_cluster);
        is_refused(a, EX_CONFIG, "has always run alone")?;

        // It starts while the others are silent, and then goes on (M25).
        b.kill();
        c.kill();
        a.start()?;
        c.spawn()?.wait_for_log("serving peers", SOON)?;
        wipe(b)?;
        waits(b, "answer for two clusters")?;
        c.kill();
        keeps_waiting(b)?;
        wipe(a)?;
        tool(&["rescue"], c)?;
        c.start()?;
        b.wait_healthy(SOON)?;
        has_applied(&b.client()?, "own/19", "x")
    });
}

/// A cluster that is bootstrapped from a backup is a new one (M3).
#[test]
fn of_members_that_were_each_restored_alone_one_serves_and_takes_empty_ones() {
    scenario("restored alone", |scratch| {
        let mut cluster = restored(scratch, Flags::as_initial)?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        wipe(c)?;
        waits(with_flags(c, &[REPAIR]), "does not answer")?;
        with_flags(a, &[REPAIR]).start()?;
        c.wait_healthy(SOON)?;
        waits(b, "does not serve beside the other cluster")?;
        is_refused(with_flags(b, &[FORCE]), EX_CONFIG, &a.flags.peer_url())?;
        has_applied(&c.client()?, "own/19", "x")?;

        // Without a list, it hears of the cluster only by its dials.
        let client = a.client()?;
        accepted("a learner", || client.member_add(&b.flags.peer_url(), true))?;
        (b.flags.initial_cluster, b.flags.has_founding_delay) = (b.flags.as_initial(), true);
        waits(with_flags(b, &["--founding-delay=1m"]), "does not serve beside the other cluster")
    });
}

/// A cluster that is bootstrapped from a backup is a new one (M3).
#[test]
fn restored_members_form_no_majority_beside_one_that_was_forced() {
    scenario("restored and forced", |scratch| {
        let mut cluster = restored(scratch, |flags| flags.initial_cluster.clone())?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        with_flags(a, &[FORCE, "--keep-cluster-id"]).start()?;
        let words = format!("was restored, at {}.", a.flags.peer_url());
        waits(b, &words)?;
        waits(c, &words)
    });
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn the_refused_rescue_of_a_copy_never_becomes_a_restart() {
    scenario("drill", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let mut drill = Member::new(scratch, Flags::new(scratch.path(), "drill")?)?;
        cluster.members[0].kill();
        copy(&cluster.members[0].flags.data_dir, &drill.flags.data_dir)?;
        is_refused(with_flags(&mut drill, &[FORCE]), EX_CONFIG, "may be a copy")?;
        for member in &mut cluster.members {
            member.kill();
        }
        is_refused(&mut drill, EX_CONFIG, "add --skip-rescue-check")?;
        let marker = drill.flags.data_dir.join("member/rescued");
        assert_eq!(fs::read_to_string(&marker)?, "0");
        fs::write(&marker, "")?; // as earlier releases write it
        is_refused(&mut drill, EX_CONFIG, "is not rescued again")?;
        fs::write(&marker, "0")?;

        cluster.start_all()?;
        with_flags(&mut drill, &[FORCE, SKIP_CHECK]).start()?;
        put_eventually(&drill.client()?, "drill", "x", SOON)?;
        let rescued = drill.client()?.status()?.cluster_id;
        drill.kill();
        drill.start()?;
        assert_eq!(drill.client()?.status()?.cluster_id, rescued, "M18: it is rescued twice");
        put_eventually(&cluster.client(0)?, "real", "x", SOON)?;
        assert_eq!(cluster.client(0)?.get_serializable("drill")?, None);
        Ok(())
    });
}

/// A cluster that is bootstrapped from a backup is a new one (M3).
#[test]
fn an_unlisted_dialler_holds_a_restored_member_back_only_with_a_majority() {
    scenario("restored beside survivors", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        restore(&export(scratch, a)?, &a.flags.as_initial(), a)?;
        (a.flags.initial_cluster, a.flags.has_founding_delay) = (a.flags.as_initial(), true);
        waits(with_flags(a, &["--founding-delay=1m"]), "does not serve beside the other cluster")?;
        c.kill();
        with_flags(a, &[]).start()?;
        assert!(b.process()?.ended().is_none(), "the survivor has to dial throughout");
        has_applied(&a.client()?, "own/19", "x")
    });
}

#[test]
fn a_restored_member_waits_as_long_with_existing_as_with_new_and_never_for_itself() {
    scenario("restored as existing", |scratch| {
        let mut cluster = restored(scratch, Flags::as_initial)?;
        let [a, b, _] = &mut cluster.members[..] else { unreachable!("three members") };
        a.flags.initial_cluster += &format!(",alias=http://localhost:{}", a.flags.peer_port);
        a.start()?;
        for state in ["new", "existing"] {
            b.flags.initial_cluster_state = state;
            b.spawn()?.wait_for_log("restart this member; trying again for ", SOON)?;
            let log = b.process()?.log_text();
            let (_, rest) = log.split_once("trying again for ").expect("it was awaited");
            let seconds: u64 = rest.split(' ').next().unwrap_or_default().parse()?;
            assert!(seconds > 14 * 60, "with {state}, it waits for {seconds} s");
        }
        Ok(())
    });
}

/// A rescue by the start call takes no member from a cluster that can go on (M18).
#[test]
fn the_forced_copy_of_a_rescued_member_is_refused_at_three_starts_in_a_row() {
    scenario("drill after a rescue", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let real = &mut cluster.members[0];
        with_flags(real, &[FORCE]).start()?;
        let client = real.client()?;
        accepted("a learner", || client.member_add("http://127.0.0.1:1", true))?;
        let mut drill = Member::new(scratch, Flags::new(scratch.path(), "drill")?)?;
        real.kill();
        copy(&real.flags.data_dir, &drill.flags.data_dir)?;
        let advice = "start without --force-new-cluster";
        is_refused(with_flags(&mut drill, &[FORCE]), EX_CONFIG, advice)?;
        is_refused(with_flags(&mut drill, &[FORCE, SKIP_CHECK]), EX_CONFIG, advice)?;

        // The real member reaches itself, whatever it advertises. The copy reaches only the real member.
        let stale = format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", free_port()?);
        with_flags(real, &[FORCE, SKIP_CHECK, &stale]).start()?;
        assert_eq!(real.client()?.members()?.len(), 2, "M18: it is rescued twice");
        is_refused(&mut drill, EX_CONFIG, "run `oarlock rescue` on it")?;

        tool(&["rescue"], &drill)?;
        drill.start()?;
        assert_ne!(drill.client()?.status()?.cluster_id, real.client()?.status()?.cluster_id);
        real.flags.peer_port = free_port()?;
        with_flags(real, &[]).start()
    });
}

/// Every refusal has a remedy that works (M21).
#[test]
fn a_copy_is_never_told_to_stop_the_real_members() {
    scenario("advice for a copy", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let [a, b, c] = &mut cluster.members[..] else { unreachable!("three members") };
        let mut drill = Member::new(scratch, Flags::new(scratch.path(), "drill")?)?;
        a.kill();
        b.kill();
        c.kill();

        let mut refuses = |cause: &str| -> Outcome {
            copy(&a.flags.data_dir, &drill.flags.data_dir)?;
            is_refused(with_flags(&mut drill, &[FORCE]), EX_CONFIG, "add --skip-rescue-check")?;
            let log = drill.log_text();
            let last = log.lines().last().unwrap_or_default();
            assert!(last.contains(cause) && !last.contains("stop"), "M21: {last}");
            wipe(&mut drill)
        };

        let mute = TcpListener::bind(("127.0.0.1", b.flags.peer_port))?;
        refuses("cannot be asked")?;
        drop(mute);

        with_flags(c, &[FORCE]).start()?;
        refuses("has been rescued already")
    });
}

/// Every refusal has a remedy that works (M21).
#[test]
fn wiped_founders_are_told_to_stop_before_the_survivor_does() {
    scenario("advice for wiped founders", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        cluster.members[..2].iter_mut().try_for_each(wipe)?;
        is_refused(&mut cluster.members[0], EX_CONFIG, "first stop the members without data")
    });
}

#[test]
fn a_member_that_answers_at_its_recorded_url_is_no_copy_whatever_it_advertises() {
    scenario("stale advertisement", |scratch| {
        let mut cluster = settled(scratch, &[])?;
        let stale = format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", free_port()?);
        let member = with_flags(&mut cluster.members[0], &[FORCE, &stale]);
        is_refused(member, EX_CONFIG, "no rescue is needed")?;
        member.start()?;
        assert_eq!(member.client()?.members()?.len(), 3);
        Ok(())
    });
}

#[test]
fn the_rescue_command_refuses_a_joiner_that_has_received_nothing() {
    scenario("empty joiner", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, &["--strict-reconfig-check=false"])?;
        let (mut empty, client) = (joiner(scratch, &cluster, "empty")?, cluster.client(0)?);
        let first = &mut cluster.members[0];
        // The second voter never runs, because its peer URL is the client URL of the first.
        accepted("a learner", || client.member_add(&empty.flags.peer_url(), true))?;
        accepted("a voter", || client.member_add(&first.flags.client_url(), false))?;
        first.stop(SOON)?;
        first.spawn()?;
        empty.flags.initial_cluster += &format!(",lost={}", first.flags.client_url());
        empty.spawn()?.wait_for_log("joins cluster", SOON)?;
        empty.kill();
        let mut rescue = Command::new(server_binary()?);
        let output = rescue.args(["rescue", "--data-dir"]).arg(&empty.flags.data_dir).output()?;
        assert_eq!(output.status.code(), Some(EX_USAGE), "{output:?}");
        with_flags(first, &[FORCE]).start()
    });
}

/// Every refusal has a remedy that works (M21).
#[test]
fn a_first_founder_with_another_token_is_named() {
    scenario("wrong token", |scratch| {
        let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
        let [a, b, _] = &mut cluster.members[..] else { unreachable!("three members") };
        a.flags.token = "tpyo".into();
        with_flags(a, &["--bootstrap-with-majority"])
            .spawn()?
            .wait_for_log("serving peers", SOON)?;
        is_refused(b, EX_CONFIG, &format!("the founder at {} has begun", a.flags.peer_url()))?;
        wipe(a)?;
        a.flags.token.clone_from(&b.flags.token);
        cluster.start_all()
    });
}

/// Every refusal has a remedy that works (M21).
#[test]
fn empty_members_that_may_only_join_name_that_setting() {
    for flags in [&[REPAIR][..], &[]] {
        scenario("all existing", |scratch| {
            let mut cluster = Cluster::prepare(scratch.path(), 2, flags, &server_binary()?)?;
            let [a, b] = &mut cluster.members[..] else { unreachable!("two members") };
            (a.flags.initial_cluster_state, b.flags.initial_cluster_state) =
                ("existing", "existing");
            a.spawn()?;
            waits(b, "--initial-cluster-state=new")
        });
    }
}
