//! A backup has every acknowledged write (D8), and replaces no later one (D10). Neither a restore nor a rescue gives
//! out a revision again (D9).

use std::{fs, path::Path, process::Command, time::Duration};

use oarlock_tests::{Cluster, Flags, Member, Outcome, eventually, scenario};

const BOUND: Duration = Duration::from_secs(20);
const BUMP: i64 = 1_000_000_000;

/// Runs the program in `dir`. Returns its standard error if it fails.
fn run(dir: &Path, line: &str) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_oarlock"));
    let output = command.args(line.split_whitespace()).current_dir(dir).output().expect("it runs");
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into())
    }
}

fn revision(member: &Member) -> Outcome<i64> {
    let client = member.client()?;
    client.get("k")?;
    Ok(client.status()?.revision)
}

#[test]
fn a_survivor_gives_a_backup_only_if_it_is_told_to_and_has_caught_up() {
    scenario("backup without a leader", |scratch| {
        let mut cluster = Cluster::start(scratch, 2)?;
        cluster.client(0)?.put("k", "v")?;
        cluster.members[1].kill();
        let survivor = &mut cluster.members[0];
        eventually("no leader", BOUND, || {
            (survivor.metric("etcd_server_has_leader").ok()? == 0.0).then_some(())
        })?;

        let save = format!("snapshot save b.db --endpoints {}", survivor.flags.client_url());
        let told = format!("{save} --without-leader");
        let refusal = run(scratch.path(), &save).expect_err("D8");
        assert!(refusal.contains("--without-leader"), "{refusal}");
        assert_eq!(run(scratch.path(), &told), Ok(()));

        survivor.spawn()?;
        eventually("its port", BOUND, || survivor.metric("etcd_server_has_leader").ok())?;
        let refusal = run(scratch.path(), &told).expect_err("U10");
        assert!(refusal.contains("oarlock snapshot export"), "{refusal}");
        Ok(())
    });
}

#[test]
fn a_learner_gives_a_backup_after_the_loss_of_all_voters() {
    scenario("backup of a learner", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let mut learner = Member::new(scratch, Flags::new(scratch.path(), "learner")?)?;
        cluster.client(0)?.member_add(&learner.flags.peer_url(), true)?;
        learner.flags.initial_cluster += &format!(",{}", cluster.members[0].flags.as_initial());
        learner.flags.initial_cluster_state = "existing";
        learner.start()?;

        let save = format!("snapshot save b.db --endpoints {}", learner.flags.client_url());
        eventually("a confirmed backup", BOUND, || run(scratch.path(), &save).ok())?;
        cluster.members[0].kill();
        let told = format!("{save} --without-leader");
        eventually("D8: a backup", BOUND, || run(scratch.path(), &told).ok())
    });
}

#[test]
fn a_backup_replaces_no_intact_one_with_a_higher_revision() {
    scenario("backup of an emptied member", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let member = &mut cluster.members[0];
        member.client()?.put("k", "v")?;
        let save = format!("snapshot save b.db --endpoints {}", member.flags.client_url());
        for _ in 0..2 {
            assert_eq!(run(scratch.path(), &save), Ok(()), "an equal revision is replaced");
        }
        let file = scratch.path().join("b.db");
        let mut saved = fs::read(&file)?;

        member.kill();
        fs::remove_dir_all(&member.flags.data_dir)?;
        member.start()?;
        let refusal = run(scratch.path(), &save).expect_err("D10");
        assert!(refusal.contains("revision 2, and the member is only at revision 1"), "{refusal}");
        assert!(fs::read(&file)? == saved, "D10");

        *saved.last_mut().expect("a checksum") ^= 1;
        fs::write(&file, saved)?;
        assert_eq!(run(scratch.path(), &save), Ok(()), "a damaged file is replaced");
        Ok(())
    });
}

/// The rescue writes its snapshot before the batch of the log.
#[test]
fn the_snapshot_of_an_interrupted_rescue_keeps_no_member_from_starting() {
    scenario("interrupted rescue", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let last = cluster.client(0)?.put("k", "v")?;
        let member = &mut cluster.members[0];
        member.kill();

        let copy = |from: &str, to: &str| {
            let mut command = Command::new("cp");
            assert!(command.args(["-a", from, to]).current_dir(scratch.path()).status()?.success());
            Outcome::Ok(())
        };
        copy("m1.oarlock", "rescued")?;
        assert_eq!(run(scratch.path(), "rescue --data-dir rescued"), Ok(()));
        copy("rescued/member/snap", "m1.oarlock/member")?;

        member.start()?;
        assert_eq!(revision(member)?, last, "D9");
        Ok(())
    });
}

#[test]
fn a_restore_skips_revisions_unless_it_is_told_not_to() {
    scenario("restore bumps", |scratch| {
        let mut cluster = Cluster::start(scratch, 1)?;
        let member = &mut cluster.members[0];
        let saved = member.client()?.put("k", "v")?;
        let save = format!("snapshot save b.db --endpoints {}", member.flags.client_url());
        assert_eq!(run(scratch.path(), &save), Ok(()));

        for (flag, bump) in [("", BUMP), ("--bump-revision=7", 7), ("--bump-revision=0", 0)] {
            member.kill();
            member.flags.data_dir = scratch.path().join(bump.to_string());
            let own =
                format!("--name m1 --initial-advertise-peer-urls {}", member.flags.peer_url());
            let restore = format!("snapshot restore b.db --data-dir {bump} {own} {flag}");
            assert_eq!(run(scratch.path(), &restore), Ok(()));

            member.start()?;
            assert_eq!(revision(member)?, saved + bump, "D9: {flag}");
        }
        Ok(())
    });
}

#[test]
fn a_rescue_skips_revisions_once_and_for_every_later_member() {
    for cap in ["--max-levels=9.9", "--max-levels=7.1"] {
        scenario("rescue bumps", |scratch| {
            let mut cluster = Cluster::start_with(scratch, 2, &[cap])?;
            let last = cluster.client(0)?.put("k", "v")?;
            cluster.members.iter_mut().for_each(Member::kill);

            let survivor = &mut cluster.members[0];
            survivor.flags.extra.push("--force-new-cluster".into());
            for _ in 0..2 {
                survivor.start()?;
                assert_eq!(revision(survivor)?, last + BUMP, "D9: {cap}");
            }

            survivor.kill();
            assert_eq!(
                run(scratch.path(), "rescue --data-dir m1.oarlock --bump-revision=0"),
                Ok(())
            );
            assert_eq!(run(scratch.path(), "rescue --data-dir m1.oarlock"), Ok(()));
            survivor.start()?;
            assert_eq!(survivor.client()?.put("k", "later")?, last + 2 * BUMP + 1, "D9: {cap}");

            let mut flags = Flags::new(scratch.path(), "m3")?;
            flags.initial_cluster =
                format!("{},{}", survivor.flags.as_initial(), flags.as_initial());
            flags.initial_cluster_state = "existing";
            eventually("the addition", BOUND, || {
                survivor.client().ok()?.member_add(&flags.peer_url(), false).ok()
            })?;
            let mut joiner = Member::new(scratch, flags)?;
            joiner.start()?;
            assert_eq!(revision(&joiner)?, last + 2 * BUMP + 1, "D9: the joiner, {cap}");
            Ok(())
        });
    }
}
