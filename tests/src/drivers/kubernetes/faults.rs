//! What happens to the members. A fault calls `progress` wherever the clients have to get writes through.

use super::STEP_TIMEOUT;
use crate::certificates::ClientFiles;
use crate::drivers::foreign;
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Cluster, ListedMember, Member, Outcome};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The flags for a restore under Kubernetes: revisions never go back, and every watch ends.
const BUMP: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];

pub(super) fn kill_leader(cluster: &mut Cluster, progress: &dyn Fn() -> Outcome) -> Outcome {
    let leader = cluster.leader(STEP_TIMEOUT)?;
    cluster.members[leader].kill();
    progress()?;
    cluster.members[leader].start()
}

/// Restarts the members in order, one after the other. The leader is first, so that there is at least one handover.
pub(super) fn restart_each(cluster: &mut Cluster, progress: &dyn Fn() -> Outcome) -> Outcome {
    let (leader, size) = (cluster.leader(STEP_TIMEOUT)?, cluster.members.len());
    (0..size).try_for_each(|turn| {
        let member = &mut cluster.members[(leader + turn) % size];
        member.stop(STEP_TIMEOUT)?;
        progress()?;
        member.start()?;
        progress()
    })
}

/// As `kubeadm reset` and `kubeadm join` do: removes a member, adds an empty one as a learner, and promotes it.
pub(super) fn replace_follower(cluster: &mut Cluster, progress: &dyn Fn() -> Outcome) -> Outcome {
    let leader = cluster.leader(STEP_TIMEOUT)?;
    let (client, follower) = (cluster.client(leader)?, (leader + 1) % cluster.members.len());
    let member = &mut cluster.members[follower];
    let url = member.flags.peer_url();
    let listed = || -> Outcome<Option<ListedMember>> {
        Ok(client.members()?.into_iter().find(|listed| listed.peer_urls.contains(&url)))
    };
    // A change is refused until the members have been connected for a while, and one that timed out may have been made.
    retry("the removal", STEP_TIMEOUT, || {
        Ok(listed()?.map_or(Ok(()), |old| client.member_remove(old.id))?)
    })?;
    member.process()?.wait(STEP_TIMEOUT)?;
    fs::remove_dir_all(&member.flags.data_dir)?;
    progress()?;
    let id = retry("a learner", STEP_TIMEOUT, || {
        Ok(listed()?.map_or_else(|| client.member_add(&url, true), |new| Ok(new.id))?)
    })?;
    member.flags.initial_cluster_state = "existing";
    member.spawn()?;
    retry("the promotion", STEP_TIMEOUT, || {
        let refused = client.member_promote(id).err();
        ensure(listed()?.is_some_and(|new| !new.is_learner), || format!("{refused:?}"))
    })?;
    member.wait_healthy(STEP_TIMEOUT)
}

/// Saves a backup in `dir`, over TLS.
pub(super) fn back_up(cluster: &Cluster, dir: &Path, files: &ClientFiles) -> Outcome<PathBuf> {
    let (member, backup) = (&cluster.members[0], dir.join("backup.db"));
    snapshot_tool(member, dir, |command| {
        command.arg("save").arg(&backup).arg("--endpoints").args(member.flags.secure_client_url());
        command.arg("--cacert").arg(&files.ca).arg("--cert").arg(&files.cert);
        command.arg("--key").arg(&files.key);
    })?;
    Ok(backup)
}

/// Kills all members, deletes their data, and starts a new cluster from `backup` at the same addresses.
pub(super) fn restore(cluster: &mut Cluster, dir: &Path, backup: &Path) -> Outcome {
    for member in &mut cluster.members {
        member.kill();
    }
    for member in &mut cluster.members {
        fs::remove_dir_all(&member.flags.data_dir)?;
        member.flags.token = "restored".to_owned();
        let flags = &member.flags;
        snapshot_tool(member, dir, |command| {
            command.arg("restore").arg(backup).args(BUMP).arg("--data-dir").arg(&flags.data_dir);
            command.args(["--name", &flags.name, "--initial-cluster", &flags.initial_cluster]);
            command.args(["--initial-cluster-token", &flags.token]);
            command.args(["--initial-advertise-peer-urls", &flags.peer_url()]);
        })?;
    }
    cluster.start_all()
}

/// Runs `oarlock snapshot` with the arguments that `arguments` adds.
fn snapshot_tool(member: &Member, dir: &Path, arguments: impl FnOnce(&mut Command)) -> Outcome {
    let mut command = Command::new(&member.binary);
    arguments(command.env_clear().arg("snapshot"));
    foreign::run("oarlock snapshot", &mut command, &dir.join("snapshot.log"), STEP_TIMEOUT)
}
