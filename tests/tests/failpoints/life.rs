//! A cluster that is killed again and again, and what it acknowledged.

use crate::points::{Place, Point, Trigger};
use oarlock_tests::{
    Cluster, Failure, Ledger, Member, Outcome, Process, Writers, eventually, http_get,
};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

/// A generous bound for what happens within a second or two on an idle machine.
const SOON: Duration = Duration::from_secs(30);
/// How long a client waits for an answer: what was sent to a leader that died is never answered.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for the server to reach an armed failpoint, before the trigger is repeated.
const RETRIGGER_AFTER: Duration = Duration::from_secs(2);
/// Writes that must succeed before the death and after it.
const WRITES_AROUND_CRASH: u64 = 20;
/// Frequent snapshots, so that many crashes are near one, and a member that was away soon needs one.
const FLAGS: &str = "--heartbeat-interval 50 --election-timeout 400 --snapshot-count 25 \
     --snapshot-catchup-entries 5 --strict-reconfig-check=false";

/// How the server dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The process aborts at the point.
    Abort,
    /// The operation fails; the server says so and ends.
    Error,
}

impl Cause {
    fn actions(self) -> &'static str {
        match self {
            Self::Abort => "return(abort)",
            Self::Error => "return",
        }
    }
}

pub(crate) struct FailpointCluster {
    cluster: Cluster,
    place: Place,
    ledger: Ledger,
    rng: fastrand::Rng,
    round: u32,
    learners: u32,
    acked: u64,
}

impl FailpointCluster {
    /// A healthy cluster.
    pub(crate) fn new(dir: &Path, binary: &Path, place: Place) -> Outcome<Self> {
        let size = if place == Place::Alone { 1 } else { 3 };
        let flags: Vec<&str> = FLAGS.split_whitespace().collect();
        let mut cluster = Cluster::prepare(dir, size, &flags, binary)?;
        cluster.start_all()?;
        let (ledger, rng) = (Ledger::default(), fastrand::Rng::with_seed(size as u64));
        Ok(Self { cluster, place, ledger, rng, round: 0, learners: 0, acked: 0 })
    }

    /// Lets one member die at `point`, restarts it, and checks that no acknowledged write is lost.
    pub(crate) fn try_one(&mut self, point: &Point, cause: Cause) -> Outcome {
        self.round += 1;
        let writers = Writers::start(&self.cluster, 3, self.round, CALL_TIMEOUT, &mut self.rng);
        writers.wait_for(WRITES_AROUND_CRASH, SOON)?;
        let victim = self.victim()?;
        let ended = self.die(victim, point, cause)?;
        check_end(ended, cause, &mut self.cluster.members[victim])?;
        self.cluster.members[victim].flags.failpoints.clear();
        self.cluster.members[victim].spawn()?;
        for member in &mut self.cluster.members {
            member.wait_healthy(SOON)?;
        }
        writers.wait_for(WRITES_AROUND_CRASH, SOON)?;
        self.acked += writers.collect(&mut self.ledger)?.0;
        self.remove_learners()?;
        self.wait_for_same_state()?;
        self.read_back(victim, &Writers::prefix(self.round))
    }

    /// Reads all keys again, from every member. Returns the number of acknowledged writes.
    pub(crate) fn read_back_all(&mut self) -> Outcome<u64> {
        for member in 0..self.cluster.members.len() {
            self.read_back(member, "")?;
        }
        Ok(self.acked)
    }

    /// The ends of the members' logs.
    pub(crate) fn log_tails(&self) -> String {
        let tail = |member: &Member| {
            let text = member.log_text();
            let lines: Vec<&str> = text.lines().collect();
            let last = lines[lines.len().saturating_sub(40)..].join("\n");
            format!("---- {}\n{last}\n", member.flags.name)
        };
        self.cluster.members.iter().map(tail).collect()
    }

    /// The position of the member that is to die.
    fn victim(&self) -> Outcome<usize> {
        let leader = self.cluster.leader(SOON)?;
        Ok(if self.place == Place::Follower { self.next(leader) } else { leader })
    }

    fn next(&self, member: usize) -> usize {
        (member + 1) % self.cluster.members.len()
    }

    /// Arms the failpoint on the victim, and triggers it until the victim has ended.
    fn die(&mut self, victim: usize, point: &Point, cause: Cause) -> Outcome<ExitStatus> {
        let set = format!("{}={}", point.name, cause.actions());
        // A point that is passed during the start is armed before it; the others while the member serves.
        let at_start = match point.trigger {
            Trigger::Restart => point.name.starts_with("boot"),
            Trigger::Election => self.place == Place::Alone,
            Trigger::Install => self.place == Place::Follower,
            Trigger::Writes | Trigger::Change => false,
        };
        if at_start {
            self.cluster.members[victim].flags.failpoints = set;
        } else {
            set_point(self.cluster.members[victim].process()?, &set)?;
        }

        let deadline = Instant::now() + SOON;
        loop {
            match point.trigger {
                Trigger::Writes => self.restore_role(victim)?,
                Trigger::Restart if !at_start => {
                    self.cluster.members[victim].process()?.terminate()?;
                }
                Trigger::Restart => self.cluster.members[victim].spawn().map(drop)?,
                Trigger::Election if at_start => self.cluster.members[victim].spawn().map(drop)?,
                Trigger::Election => self.move_leadership(victim),
                Trigger::Install => self.fall_behind(victim)?,
                Trigger::Change => self.change_members(victim)?,
            }

            let process = self.cluster.members[victim].process()?;
            if let Ok(status) = eventually("its end", RETRIGGER_AFTER, || process.ended()) {
                return Ok(status);
            }
            if Instant::now() >= deadline {
                return Err(process.failure("does not come to the point"));
            }
            self.lengthen_log();
        }
    }

    /// Adds to the log without changing the state. Once the writers have made a state of 4 MiB, its next snapshot waits
    /// for as much log, which they may take longer than [`SOON`] to write. A failure is ignored.
    fn lengthen_log(&self) {
        let filler = "x".repeat(256 << 10);
        for member in self.cluster.members.iter().cycle().take(3) {
            let _ = member
                .impatient_client(CALL_TIMEOUT)
                .map(|client| client.put_if("filler", i64::MAX, &filler));
        }
    }

    /// Puts leadership where the run needs it, should it have moved.
    fn restore_role(&self, victim: usize) -> Outcome {
        let Ok(leader) = self.cluster.leader(Duration::ZERO) else { return Ok(()) };
        if (self.place == Place::Follower) == (leader == victim) {
            self.move_leadership(victim);
        }
        Ok(())
    }

    /// Tries to move the leadership to the victim, or away from it. A failure is ignored.
    fn move_leadership(&self, victim: usize) {
        let Ok(leader) = self.cluster.leader(RETRIGGER_AFTER) else { return };
        let to = if leader == victim { self.next(leader) } else { victim };
        let ask = || -> Outcome {
            let id = self.cluster.members[to].impatient_client(CALL_TIMEOUT)?.status()?.id;
            self.cluster.members[leader].impatient_client(CALL_TIMEOUT)?.move_leader(id)?;
            Ok(())
        };
        let _ = ask();
    }

    /// Kills a follower, and starts it when the others' logs no longer hold what it needs. No number of writes ensures
    /// that: a leader keeps its log for a member that has had a snapshot, until it takes the member for lost (O39).
    fn fall_behind(&mut self, victim: usize) -> Outcome {
        let behind = if self.place == Place::Leader { self.next(victim) } else { victim };
        self.cluster.members[behind].kill();
        let of_others = |field: &str| -> Option<Vec<u64>> {
            let others = self.cluster.members.iter().enumerate().filter(|(at, _)| *at != behind);
            others.map(|(_, member)| status(member)?["raft"][field].as_u64()).collect()
        };
        // A victim that has died meanwhile answers no more, and the caller sees its end.
        if let Some(last) = of_others("last_index").and_then(|all| all.into_iter().max()) {
            let is_gone = |firsts: Vec<u64>| firsts.iter().all(|first| *first > last + 1);
            let compacted = || of_others("first_index").is_none_or(is_gone).then_some(());
            eventually("the compaction of the others' logs", SOON, || {
                eventually("it", RETRIGGER_AFTER, compacted)
                    .inspect_err(|_| self.lengthen_log())
                    .ok()
            })?;
        }
        self.cluster.members[behind].spawn()?;
        Ok(())
    }

    /// Adds a learner that never starts, and removes it, through the victim. A failure is ignored.
    fn change_members(&mut self, victim: usize) -> Outcome {
        self.learners += 1;
        let url = format!("http://127.0.{}.{}:1", 1 + self.learners / 250, 1 + self.learners % 250);
        let client = self.cluster.members[victim].impatient_client(CALL_TIMEOUT)?;
        let _ = client.member_add(&url, true).and_then(|id| client.member_remove(id));
        Ok(())
    }

    /// Removes the learners that `change_members` has left.
    fn remove_learners(&self) -> Outcome {
        let leader = self.cluster.leader(SOON)?;
        let client = self.cluster.client(leader)?;
        for learner in client.members()?.into_iter().filter(|member| member.is_learner) {
            client.member_remove(learner.id)?;
        }
        Ok(())
    }

    /// Every member has the same keys, by their digest, at the same index.
    fn wait_for_same_state(&self) -> Outcome {
        let mut last = Vec::new();
        let same = eventually("the same state on every member", SOON, || {
            let states = self.cluster.members.iter().map(|member| {
                let status = status(member)?;
                let kv = ["index", "revision", "digest"].map(|name| status["kv"][name].to_string());
                Some(kv)
            });
            last = states.collect::<Option<Vec<_>>>()?;
            last.iter().all(|state| *state == last[0]).then_some(())
        });
        same.map_err(|failure| Failure::new(format!("{failure}: {last:?}")))
    }

    fn read_back(&mut self, member: usize, prefix: &str) -> Outcome {
        let lost = self.ledger.read_back(&self.cluster.client(member)?, prefix)?;
        if lost.is_empty() { Ok(()) } else { Err(Failure::new(lost.join("\n"))) }
    }
}

fn status(member: &Member) -> Option<serde_json::Value> {
    serde_json::from_str(&http_get(member.flags.client_port, "/debug/raft/status").ok()?.body).ok()
}

/// Arms a failpoint in a running server, and waits for the confirmation, so that the next step cannot overtake it. The
/// server may die before it confirms, if it passes the point all the time.
pub(crate) fn set_point(process: &mut Process, set: &str) -> Outcome {
    process.tell(set)?;
    let holds = format!("failpoint set line={set}");
    let is_armed =
        |process: &mut Process| process.ended().is_some() || process.log_text().contains(&holds);
    eventually("the point is set", SOON, || is_armed(process).then_some(()))
}

/// Checks that the failpoint, and nothing else, ended the server.
fn check_end(ended: ExitStatus, cause: Cause, member: &mut Member) -> Outcome {
    const SIGABRT: i32 = 6;
    const EX_DATAERR: i32 = 65; // a snapshot that the state machine refuses
    const EX_SOFTWARE: i32 = 70;
    const EX_IOERR: i32 = 74;
    let process = member.process()?;
    let output = process.log_text();
    let last = output.lines().last().unwrap_or_default();
    let expected = match cause {
        Cause::Abort => ended.signal() == Some(SIGABRT),
        Cause::Error => {
            matches!(ended.code(), Some(EX_DATAERR | EX_SOFTWARE | EX_IOERR))
                && last.starts_with('{')
                && last.contains("injected by a failpoint")
        }
    };
    if expected { Ok(()) } else { Err(process.failure("ended in another way")) }
}
