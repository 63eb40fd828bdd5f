//! One survivor of three continues alone, which happens once. Members that return from the old cluster are refused.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use oarlock_tests::{Cluster, Flags, Member, Outcome, Scratch, eventually, scenario};
use oarlock_wal::{RealVfs, Vfs};

use crate::sysexits::{EX_CONFIG, EX_USAGE};

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_secs(20);
const KEYS: usize = 30;

/// Three killed members with `KEYS` acknowledged writes, and the position of the former leader, whose log has all of
/// them.
fn three_dead(scratch: &Scratch) -> Outcome<(Cluster, usize)> {
    let mut cluster = Cluster::start(scratch, 3)?;
    let leader = cluster.leader(BOUND)?;
    let client = cluster.client(leader)?;
    for key in 0..KEYS {
        client.put(&format!("k{key:03}"), "v")?;
    }
    for member in &mut cluster.members {
        member.kill();
    }
    Ok((cluster, leader))
}

fn stdout(command: &mut Command) -> Outcome<String> {
    let output = command.output()?;
    assert!(output.status.success(), "{command:?}\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn survivor_goes_on_alone_with_every_acknowledged_write() {
    scenario("force new cluster", |scratch| {
        let (mut cluster, leader) = three_dead(scratch)?;
        let mut survivor = cluster.members.remove(leader);
        let mut old = cluster.members.remove(0);
        survivor.flags.extra.push("--force-new-cluster".into());
        survivor.start()?;
        let members = survivor.client()?.members()?;
        assert_eq!(members.len(), 1, "{members:?}");
        let cluster_id = survivor.client()?.status()?.cluster_id;
        assert_eq!(survivor.client()?.prefix("k")?.kvs.len(), KEYS);
        survivor.client()?.put("after", "v")?;

        // The flag is still set, as in a unit file.
        survivor.kill();
        survivor.start()?;
        assert_eq!(survivor.client()?.status()?.cluster_id, cluster_id, "nothing was forced twice");
        assert_eq!(survivor.client()?.get("after")?.expect("kept").value, "v");
        assert!(survivor.log_text().contains("rescued before"), "it says so");

        // A new member joins. An old one that comes back is refused.
        let mut flags = Flags::new(scratch.path(), "m4")?;
        flags.token = survivor.flags.token.clone();
        flags.initial_cluster = format!("{},{}", survivor.flags.as_initial(), flags.as_initial());
        flags.initial_cluster_state = "existing";
        eventually("the change is taken", BOUND, || {
            survivor.client().ok()?.member_add(&flags.peer_url(), false).ok()
        })?;
        let mut joiner = Member::new(scratch, flags)?;
        joiner.start()?;
        assert_eq!(joiner.client()?.prefix("k")?.kvs.len(), KEYS);
        let end = old.spawn()?.wait(BOUND)?;
        assert_eq!(end.code(), Some(EX_CONFIG), "{}", old.log_text());
        assert!(old.log_text().contains("permanently removed"), "{}", old.log_text());
        Ok(())
    });
}

/// Every file of log and snapshots, except the lock, which contains the id of its process.
fn contents(member: &Path) -> Outcome<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for dir in ["wal", "snap"] {
        for file in std::fs::read_dir(member.join(dir))? {
            let path = file?.path();
            if !path.ends_with("LOCK") {
                files.insert(path.clone(), std::fs::read(path)?);
            }
        }
    }
    Ok(files)
}

#[test]
fn plan_is_shown_without_being_carried_out() {
    scenario("dry run", |scratch| {
        let (mut cluster, leader) = three_dead(scratch)?;
        let survivor = &mut cluster.members[leader];
        let mut rescue = Command::new(BINARY);
        rescue.args(["rescue", "--dry-run", "--data-dir"]).arg(&survivor.flags.data_dir);
        survivor.flags.extra = vec!["--force-new-cluster".into(), "--dry-run".into()];

        // Files that opening for writing would remove, and a lock that would prevent it.
        let member = survivor.flags.data_dir.join("member");
        std::fs::write(member.join("wal/000000ff.tmp"), "being prepared")?;
        std::fs::write(member.join(format!("snap/{:016x}-{:016x}.snap.tmp", 1, 1)), "unfinished")?;
        let before = contents(&member)?;
        let lock = RealVfs.lock(&member.join("wal/LOCK"))?;

        for command in [&mut rescue, &mut survivor.flags.command(Path::new(BINARY))] {
            let shown = stdout(command)?;
            let json: serde_json::Value =
                serde_json::from_str(shown.lines().last().expect("a plan"))?;
            assert_eq!(json["epoch"], 1, "{shown}");
            assert_eq!(json["bump_revision"], 1_000_000_000, "{shown}");
            assert!(shown.contains("the history is lost"), "{shown}");
            assert_eq!(json["removed"].as_array().map(Vec::len), Some(2), "{shown}");
        }
        drop(lock);
        assert!(contents(&member)? == before, "looking has changed something");

        survivor.flags.extra.clear();
        cluster.start_all()?;
        assert_eq!(cluster.client(0)?.members()?.len(), 3, "nothing was changed");
        Ok(())
    });
}

#[test]
fn a_rescue_warns_of_a_member_whose_name_cannot_be_resolved() {
    scenario("rescue without names", |scratch| {
        let mut cluster = Cluster::start(scratch, 2)?;
        // No name server is asked for a label of more than 63 bytes.
        let url = format!("http://{}.invalid:2380", "x".repeat(64));
        eventually("the addition", BOUND, || cluster.client(0).ok()?.member_add(&url, true).ok())?;
        cluster.members.iter_mut().for_each(Member::kill);

        let survivor = &mut cluster.members[0];
        survivor.flags.extra.push("--force-new-cluster".into());
        survivor.start()?;
        let log = survivor.log_text();
        assert!(log.contains(&format!("{url} cannot be resolved")), "{log}");
        assert_eq!(log.matches("cannot be resolved").count(), 1, "{log}");
        Ok(())
    });
}

#[test]
fn rescue_can_be_repeated_on_purpose() {
    scenario("rescue", |scratch| {
        let (mut cluster, leader) = three_dead(scratch)?;
        let survivor = &mut cluster.members[leader];
        for epoch in 1..=2 {
            let mut rescue = Command::new(BINARY);
            let shown =
                stdout(rescue.args(["rescue", "--data-dir"]).arg(&survivor.flags.data_dir))?;
            let json: serde_json::Value =
                serde_json::from_str(shown.lines().last().expect("a plan"))?;
            assert_eq!(json["epoch"], epoch, "{shown}");
        }
        survivor.start()?;
        assert_eq!(survivor.client()?.members()?.len(), 1);
        assert_eq!(survivor.client()?.prefix("k")?.kvs.len(), KEYS);
        Ok(())
    });
}

#[test]
fn forcing_without_data_is_a_contradiction() {
    scenario("force without data", |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra.push("--force-new-cluster".into());
        let output = flags.command(Path::new(BINARY)).output()?;
        assert_eq!(
            output.status.code(),
            Some(EX_USAGE),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    });
}

/// Another cluster uses a peer's address now, and knows nothing of this member. The address may just be outdated.
#[test]
fn member_among_strangers_waits_for_its_peers() {
    scenario("foreign cluster", |scratch| {
        let mut ours = Cluster::start(scratch, 2)?;
        for member in &mut ours.members {
            member.kill();
        }
        let mut stranger = Flags::new(scratch.path(), "stranger")?;
        stranger.peer_port = ours.members[1].flags.peer_port;
        stranger.token = "another".into();
        stranger.initial_cluster = stranger.as_initial();
        let mut stranger = Member::new(scratch, stranger)?;
        stranger.start()?;
        ours.members[0].spawn()?.wait_for_log("is of another cluster or history", BOUND)?;
        stranger.kill();
        ours.members[1].start()?;
        ours.members[0].wait_healthy(BOUND)
    });
}
