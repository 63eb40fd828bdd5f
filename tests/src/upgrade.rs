//! An upgrade, as an operator does it: member by member, while clients write.
//!
//! 1. The old members reach the levels that their version reads. One gets the new version, goes back to the old
//!    one, and gets the new one again.
//! 2. It leads the other two, which are old. One of these is away for so long that it needs a snapshot, which the new
//!    leader sends it.
//! 3. The other two get the new version, one after the other. Only then are the levels upgraded, if it reads higher
//!    ones. Until then, changes of users are refused with the name of the last old member.
//! 4. After a level upgrade, the old version refuses to start on the data of a member. Without one, all three go back
//!    to it, one by one, and are upgraded again.
//! 5. Users are enabled, and the writers log in.
//! 6. The members move to TLS, and get new certificates.
//!
//! Writers write all the time, through every member. Whatever was acknowledged must be there in the end, on every
//! member, and no member may end by itself.

use crate::cluster::{CALL_TIMEOUT, Cluster, START_TIMEOUT};
use crate::scratch::on_disk;
use crate::{Failure, Ledger, Member, Outcome, Writers, eventually, http_get};
use oarlock_raftnode::Levels;
use std::path::{Path, PathBuf};
use std::time::Duration;

mod expired_ca;
pub use expired_ca::upgrade_with_expired_ca;

mod library;
pub use library::{upgrade_during_splits, upgrade_library};

mod secure;
mod users;

/// A server, as a member is started with it.
#[derive(Clone, Debug)]
pub struct Version {
    /// The binary.
    pub binary: PathBuf,
    /// Flags that only this version gets.
    pub flags: Vec<String>,
}

/// The settings of [`upgrade`].
#[derive(Clone, Debug)]
pub struct UpgradeOptions {
    /// The version that bootstraps the cluster.
    pub from: Version,
    /// The version that it is upgraded to.
    pub to: Version,
    /// Clients that write at once.
    pub writers: usize,
    /// Decides what is written.
    pub seed: u64,
}

/// The result of [`upgrade`] or [`upgrade_library`].
#[derive(Debug, Default)]
pub struct UpgradeReport {
    /// Writes that were acknowledged.
    pub acked: u64,
    /// Writes whose client got an error or nothing: they may be there or not.
    pub unknown: u64,
    /// Acknowledged writes that were not there, or not as they were written; one line each. Must be empty.
    pub lost: Vec<String>,
}

/// Snapshots and compaction come often enough for a member that is away for a moment to need a snapshot.
const FLAGS: [&str; 8] = [
    "--snapshot-count",
    "1000",
    "--snapshot-catchup-entries",
    "100",
    "--heartbeat-interval",
    "50",
    "--election-timeout",
    "1000",
];

/// How many writes are acknowledged at least between two steps.
const WRITES_BETWEEN_STEPS: u64 = 200;

/// How long a step may take.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);

struct Upgrade<'a> {
    options: &'a UpgradeOptions,
    cluster: Cluster,
    writers: Writers,
}

/// Upgrades a cluster of three with its data below `dir`, and reports its progress through `say`.
///
/// # Errors
/// If a member ends, does not start or does not answer in time, or if a check fails. Lost writes are returned in the
/// report.
pub fn upgrade(
    dir: &Path,
    options: &UpgradeOptions,
    say: &mut dyn FnMut(&str),
) -> Outcome<UpgradeReport> {
    on_disk(dir)?;
    let flags: Vec<&str> =
        FLAGS.into_iter().chain(options.from.flags.iter().map(String::as_str)).collect();
    let mut cluster = Cluster::prepare(dir, 3, &flags, &options.from.binary)?;
    cluster.start_all()?;
    let mut rng = fastrand::Rng::with_seed(options.seed);
    cluster.call_as(users::WRITER);
    let writers = Writers::start(&cluster, options.writers, 1, CALL_TIMEOUT, &mut rng);
    let mut this = Upgrade { options, cluster, writers };
    this.expect_progress()?;
    this.steps(say)?;
    this.enable_users()?;
    say("users are enabled, and the writers have logged in");
    this.secure(dir, say)?;

    let Upgrade { cluster, writers, .. } = this;
    let (mut ledger, mut report) = (Ledger::default(), UpgradeReport::default());
    (report.acked, report.unknown) = writers.collect(&mut ledger)?;
    for (place, member) in cluster.members.iter().enumerate() {
        let missing = ledger.read_back(&member.client()?, "")?;
        report.lost.extend(missing.into_iter().map(|line| format!("m{}: {line}", place + 1)));
    }
    Ok(report)
}

impl Upgrade<'_> {
    fn steps(&mut self, say: &mut dyn FnMut(&str)) -> Outcome {
        let (from, to) = (self.options.from.clone(), self.options.to.clone());
        let old = self.wait_for_highest_levels()?;
        say(&format!("three old members are at levels {old}"));
        self.restart(0, &to)?;
        say("m1 runs the new version beside two old members");
        self.restart(0, &from)?;
        say("m1 went back to the old version");
        self.restart(0, &to)?;

        self.lead(0)?;
        say("m1 runs the new version again, and leads two old members");
        self.huge_answer()?;
        say("a transaction whose answer is too large took effect on all three");
        self.catch_up_by_snapshot(1)?;
        say("m2, still old, was away and caught up by a snapshot of the new leader");

        self.restart(1, &to)?;
        let before = self.levels(0, "now")?;
        if before != old {
            return Err(Failure::new(format!("levels {before} beside a member that reads {old}")));
        }
        if old.machine < users::USERS_LEVEL {
            say(&format!("users are refused while m3 is old: {}", self.refuses_users(2)?));
        }
        self.restart(2, &to)?;
        say("m2 and m3 run the new version");
        let new = self.wait_for_highest_levels()?;
        if !new.covers(old) || !new.covers(Levels::new(1, 1)) {
            return Err(Failure::new(format!("the levels went from {old} to {new}")));
        }
        self.expect_progress()?;
        say(&format!("every member is at levels {new}"));

        if new == old {
            for version in [&from, &to] {
                (0..3).try_for_each(|place| self.restart(place, version))?;
            }
            say("the levels are the old ones, so all three went back, and were upgraded again");
        } else if from.binary != to.binary {
            // If the old version is this program with `--max-levels`, it can still read the newer data.
            self.refuses_old(2, &from)?;
            say(
                "the old version does not start on the data of m3 any more, and the new one goes on",
            );
        }
        Ok(())
    }

    /// Waits for more acknowledged writes, and checks that every member runs.
    fn expect_progress(&mut self) -> Outcome {
        self.writers.wait_for(WRITES_BETWEEN_STEPS, STEP_TIMEOUT)?;
        for member in &mut self.cluster.members {
            let process = member.process()?;
            if process.ended().is_some() {
                return Err(process.failure("ended by itself"));
            }
        }
        Ok(())
    }

    /// Stops a member in order, as a service manager does, and starts it with this version.
    fn restart(&mut self, place: usize, version: &Version) -> Outcome {
        let member = &mut self.cluster.members[place];
        let process = member.process()?;
        process.terminate()?;
        let end = process.wait(START_TIMEOUT)?;
        if !end.success() {
            return Err(process.failure("did not stop in order"));
        }
        Self::install(version, member);
        member.start()?;
        self.expect_progress()
    }

    fn install(version: &Version, member: &mut Member) {
        member.binary.clone_from(&version.binary);
        member.flags.extra =
            FLAGS.map(str::to_owned).into_iter().chain(version.flags.clone()).collect();
    }

    /// Makes a member the leader. An attempt may fail while it catches up.
    fn lead(&self, place: usize) -> Outcome {
        let id = self.cluster.client(place)?.status()?.id;
        eventually("the leadership to be handed over", STEP_TIMEOUT, || {
            let leader = self.cluster.leader(START_TIMEOUT).ok()?;
            if leader == place {
                return Some(());
            }
            let _ = self.cluster.client(leader).ok()?.move_leader(id);
            None
        })
    }

    /// Sends the first member a transaction that puts 1 MB, and reads it for an answer of 2.2 GB (K8).
    fn huge_answer(&mut self) -> Outcome {
        fn field(tag: u32, value: &[u8]) -> Vec<u8> {
            let mut bytes = Vec::new();
            prost::encoding::bytes::encode(tag, &value.to_vec(), &mut bytes);
            bytes
        }
        let (key, success) = (field(1, b"huge"), |tag, op: &[u8]| field(2, &field(tag, op)));
        let put = success(2, &[&key[..], &field(2, &vec![b'v'; 1_000_000])].concat());
        let reads = (0..2).fold(success(1, &key).repeat(13), |txn, _| success(4, &txn).repeat(13));
        eventually("an error that says that the write took effect", STEP_TIMEOUT, || {
            let txn = [&put[..], &reads].concat();
            let error = self.cluster.client(0).ok()?.send("/etcdserverpb.KV/Txn", txn).err()?;
            error.message().contains("took effect").then_some(())
        })?;
        eventually("the same value on all members", STEP_TIMEOUT, || {
            let read = |place| self.cluster.client(place).ok()?.get_serializable("huge").ok()?;
            let keys = [read(0)?, read(1)?, read(2)?];
            keys.iter().all(|key| key.mod_revision == keys[0].mod_revision).then_some(())
        })?;
        eventually("the value to be deleted", STEP_TIMEOUT, || {
            self.cluster.client(0).ok()?.delete("huge").ok().map(drop)
        })?;
        self.expect_progress()
    }

    /// Keeps a member away until the leader's log no longer holds what it lacks.
    fn catch_up_by_snapshot(&mut self, place: usize) -> Outcome {
        let taken = |this: &Self| this.cluster.members[0].metric("oarlock_snapshots_taken_total");
        self.cluster.members[place].kill();
        let before = taken(self)?;
        eventually("two snapshots of the new leader", STEP_TIMEOUT, || {
            taken(self).is_ok_and(|taken| taken >= before + 2.0).then_some(())
        })?;
        self.cluster.members[place].start()?;
        eventually("the snapshot to be installed", STEP_TIMEOUT, || {
            let installed = self.cluster.members[place].metric("oarlock_snapshots_installed_total");
            installed.is_ok_and(|installed| installed >= 1.0).then_some(())
        })?;
        self.expect_progress()
    }

    /// The levels that a member is at (`now`), or the highest that it `reads`.
    fn levels(&self, place: usize, which: &str) -> Outcome<Levels> {
        let port = self.cluster.members[place].flags.client_port;
        let status: serde_json::Value =
            serde_json::from_str(&http_get(port, "/debug/raft/status")?.body)?;
        let level =
            |name: &str| serde_json::from_value(status["raft"]["levels"][which][name].clone());
        Ok(Levels::new(level("library")?, level("machine")?))
    }

    /// Waits until every member is at the highest levels of the version that all of them run, and returns these.
    fn wait_for_highest_levels(&self) -> Outcome<Levels> {
        eventually("every member to be at the levels that it reads", STEP_TIMEOUT, || {
            let highest = self.levels(0, "reads").ok()?;
            let is_there = |place| self.levels(place, "now").is_ok_and(|now| now == highest);
            (0..3).all(is_there).then_some(highest)
        })
    }

    /// Checks that the old version refuses data of the higher levels, and leaves it usable for the new version.
    fn refuses_old(&mut self, place: usize, old: &Version) -> Outcome {
        let member = &mut self.cluster.members[place];
        member.kill();
        Self::install(old, member);
        let process = member.spawn()?;
        let end = process.wait(START_TIMEOUT)?;
        if end.success() {
            return Err(process.failure("started on data that it cannot read"));
        }
        if !process.log_text().contains("upgrade") {
            return Err(process.failure("did not say that a newer version is needed"));
        }
        Self::install(&self.options.to, member);
        member.start()?;
        self.expect_progress()
    }
}
