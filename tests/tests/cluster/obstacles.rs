//! A repair that cannot happen says so early, and does not change the cluster.

use crate::repair::{BOUND, answer, damage, set_aside, start, voters, write_through};
use crate::util::{EX_IOERR, SOON, accepted, joiner};
use crate::volumes::exits_with;
use oarlock_tests::{Administrator, Cluster, Process, require, scenario, server_binary};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;

#[test]
fn a_running_member_warns_of_what_would_stop_a_repair() {
    scenario("repair-warnings", |scratch| {
        let mut cluster = Cluster::start_with(scratch, 1, &["--self-repair", "--bcrypt-cost=4"])?;
        let learner = joiner(scratch, &cluster, "m2")?;
        fs::create_dir(set_aside(&cluster.members[0]))?;
        cluster.members[0].process()?.wait_for_log("holds the data of an earlier repair", SOON)?;
        let warnings = |cluster: &Cluster| {
            cluster.members[0].log_text().matches("--self-repair would fail").count()
        };
        assert_eq!(warnings(&cluster), 1);

        Administrator::enable(&mut cluster, &[])?;
        let client = cluster.client(0)?;
        accepted("the learner", || client.member_add(&learner.flags.peer_url(), true))?;
        for text in ["a repair needs https", "raise --max-learners", "--initial-cluster lacks"] {
            cluster.members[0].process()?.wait_for_log(text, SOON)?;
        }
        assert_eq!(warnings(&cluster), 4, "each obstacle is logged once");

        let member = &mut cluster.members[0];
        member.flags.extra.push("--force-new-cluster".into());
        member.spawn()?.wait_for_log("while --force-new-cluster is set", SOON)
    });
}

#[test]
fn a_member_without_space_for_a_second_copy_is_not_replaced() {
    scenario("repair-without-space", |scratch| {
        let mut cluster = start(scratch)?;
        let other = cluster.client(0)?;
        let old_voters = voters(&answer("the voters", || other.members())?);
        let member = &mut cluster.members[2];
        write_through(&member.client()?)?;
        // A sparse file of 15 TiB stands for a snapshot that does not fit twice.
        let large = member.flags.data_dir.join("member/snap/large");
        File::create(&large)?.set_len(15 << 40)?;
        member.process()?.wait_for_log("has no space for a second copy", SOON)?;
        member.stop(BOUND)?;
        damage(member)?;
        let last = exits_with(member.spawn()?, EX_IOERR)?;
        assert!(last.contains("for a second copy"), "{last}");
        assert_eq!(voters(&answer("the voters", || other.members())?), old_voters);

        fs::remove_file(large)?;
        member.spawn()?;
        member.wait_healthy(BOUND)
    });
}

#[test]
fn a_member_that_cannot_write_its_directory_is_not_replaced() {
    scenario("repair-unwritable", |scratch| {
        let mut cluster = start(scratch)?;
        let other = cluster.client(0)?;
        let old_voters = voters(&answer("the voters", || other.members())?);
        let member = &mut cluster.members[2];
        member.kill();
        let dir = &member.flags.data_dir;
        fs::remove_dir_all(dir)?;
        fs::create_dir(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o500))?;

        let mut command = member.flags.command(&server_binary()?);
        if fs::metadata(dir)?.uid() == 0 {
            let Some(setpriv) = require("setpriv") else { return Ok(()) };
            let server = std::mem::replace(&mut command, Command::new(setpriv));
            command.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
            command.arg(server.get_program()).args(server.get_args());
        }
        let log = scratch.path().join("unwritable.log");
        let last = exits_with(&mut Process::spawn("m3", &mut command, &log)?, EX_IOERR)?;
        let now = voters(&answer("the voters", || other.members())?);
        assert_eq!(now, old_voters, "the cluster has changed for a member that cannot start");
        assert!(last.contains("own the --data-dir"), "{last}");
        Ok(())
    });
}
