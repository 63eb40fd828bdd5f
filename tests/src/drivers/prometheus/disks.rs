//! The faults of a follower's disk: it hangs, goes back to an older copy, or is full.

use super::{AlertTest, STEP_TIMEOUT};
use crate::drivers::foreign;
use crate::failure::ensure;
use crate::wait::retry;
use crate::{Outcome, failpoint_binary, server_binary};
use std::ffi::OsStr;
use std::fs;

/// The alerts that may follow when a member is out of service for a while.
const OUT_OF_SERVICE: &[&str] = &[
    "OarlockFailedRequests",
    "OarlockFollowerStuck",
    "OarlockMembersDown",
    "OarlockNoLeader",
    "OarlockSlowRequests",
];

impl AlertTest<'_> {
    pub(super) fn stalled_disk(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockDiskStalled"];
        let at = self.follower()?;
        self.restart_with_failpoints(at, "raftBeforeSave=20*off->pause")?;
        self.expect_firing(ALERTS)?;
        self.restart_healthy(at)?;
        self.expect_end("a disk that hangs", &[ALERTS, OUT_OF_SERVICE].concat())
    }

    /// The member stays in quarantine until it gets `--self-repair` back, and then sets its data aside.
    pub(super) fn reverted_disk(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockQuarantined", "OarlockDataSetAside"];
        let at = self.follower()?;
        let flags = self.cluster.members[at].flags.clone();
        let copy = flags.data_dir.with_extension("old");
        self.cluster.members[at].stop(STEP_TIMEOUT)?;
        self.run("cp", [OsStr::new("-a"), flags.data_dir.as_ref(), copy.as_ref()])?;
        let member = &mut self.cluster.members[at];
        member.start()?;
        member.client()?.put("newer", "than the copy")?;
        member.stop(STEP_TIMEOUT)?;
        fs::remove_dir_all(&flags.data_dir)?;
        fs::rename(copy, &flags.data_dir)?;
        member.flags.extra.retain(|flag| flag != "--self-repair");
        member.spawn()?;
        self.expect_firing(&ALERTS[..1])?;

        let member = &mut self.cluster.members[at];
        member.flags.extra = flags.extra;
        member.spawn()?;
        member.wait_healthy(STEP_TIMEOUT)?;
        self.expect_firing(&ALERTS[1..])?;
        fs::remove_dir_all(flags.data_dir.join("set-aside"))?;
        self.expect_end("an older copy", &[ALERTS, OUT_OF_SERVICE].concat())
    }

    /// A limit on the size of files stands in for a full disk, since it needs no privileges. The segments of a young
    /// log grow, so the limit keeps the next one from being made.
    pub(super) fn full_disk(&mut self) -> Outcome {
        const ALERTS: &[&str] = &["OarlockDiskFull"];
        let at = self.follower()?;
        // A full disk has no space for the snapshot either, by which the member would free its log.
        self.restart_with_failpoints(at, "raftBeforeCommitSnap=pause")?;
        self.cluster.members[at].wait_healthy(STEP_TIMEOUT)?;
        let mut largest = 0;
        for file in fs::read_dir(self.cluster.members[at].flags.data_dir.join("member/wal"))? {
            largest = largest.max(file?.metadata()?.len());
        }
        let process = format!("--pid={}", self.cluster.members[at].process()?.id());
        self.run("prlimit", [&process, &format!("--fsize={largest}:")])?;
        let client = self.cluster.client(self.cluster.leader(STEP_TIMEOUT)?)?;
        let value = "x".repeat(256 << 10);
        retry("a full log", STEP_TIMEOUT, || {
            client.put_if("absent", 1, &value)?; // it fails its comparison, and so takes nothing of the quota
            let is_full = self.cluster.members[at].metric("oarlock_disk_full")? > 0.0;
            ensure(is_full, || "the member has space".to_owned())
        })?;
        self.expect_firing(ALERTS)?;
        self.restart_healthy(at)?;
        self.expect_end("a full disk", &[ALERTS, OUT_OF_SERVICE].concat())
    }

    fn restart_with_failpoints(&mut self, at: usize, failpoints: &str) -> Outcome {
        let member = &mut self.cluster.members[at];
        member.binary = failpoint_binary()?;
        member.flags.failpoints = failpoints.to_owned();
        member.spawn().map(drop)
    }

    fn restart_healthy(&mut self, at: usize) -> Outcome {
        let member = &mut self.cluster.members[at];
        member.binary = server_binary()?;
        member.flags.failpoints.clear();
        member.start()
    }

    fn run(&self, program: &'static str, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Outcome {
        let mut command = foreign::installed(program, self.dir)?;
        foreign::run(program, command.args(args), &self.dir.join("tools.log"), STEP_TIMEOUT)
    }
}
