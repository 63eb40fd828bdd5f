//! Tests that acknowledged writes are never lost: many clients write, `kill -9` comes at a random instant, and after
//! the restart every acknowledged write must be there. Other clients read and change shared keys, and the
//! linearizability checker judges their answers. Watchers keep copies of all keys, and each copy must equal the store.
//!
//! The system's page cache survives the death of a process, so this loop proves the order *acknowledge after append*,
//! recovery, and agreement between members; that the bytes had reached the disk is proved by the tests that cut the
//! power of a simulated disk (`oarlock-wal`), by the one that watches `fdatasync` with `strace`, and by
//! [`power_cuts`](crate::power_cuts), which runs this loop and drops the page cache after each kill.

use crate::cluster::{CALL_TIMEOUT, Cluster, START_TIMEOUT};
use crate::scratch::on_disk;
use crate::{Churn, Failure, Ledger, Outcome, Sharers, Watched, Watchers, Writers};
use crate::{Scratch, server_binary};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// The settings of [`crash_loop`].
#[derive(Clone, Debug)]
pub struct CrashOptions {
    /// The server.
    pub server: PathBuf,
    /// How often to kill.
    pub rounds: u32,
    /// Size of the cluster.
    pub members: usize,
    /// Clients that write at once. Half as many share keys.
    pub writers: usize,
    /// Decides which members are killed, when, and the written values. Thread scheduling still varies.
    pub seed: u64,
}

/// The result of [`crash_loop`].
#[derive(Debug, Default)]
pub struct CrashReport {
    /// Rounds finished.
    pub rounds: u32,
    /// Writes that were acknowledged.
    pub acked: u64,
    /// Writes whose client got an error or nothing: they may be there or not.
    pub unknown: u64,
    /// Acknowledged writes that were not there, or not as they were written; one line each. Must be empty.
    pub lost: Vec<String>,
    /// Answers to clients that share keys, all judged.
    pub judged: u64,
    /// Answers that contradict each other. Must be empty.
    pub wrong: Vec<String>,
    /// The watchers' counters.
    pub watched: Watched,
    /// Changes that a watcher did not get, or got twice. Must be empty.
    pub missed: Vec<String>,
}

impl CrashReport {
    /// Whether nothing was lost, wrong or missed.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.lost.is_empty() && self.wrong.is_empty() && self.missed.is_empty()
    }
}

/// Runs [`crash_loop`] as a test, with a random seed and eight writers.
///
/// # Errors
/// If the cluster does not come back. The message has the command that repeats the run.
///
/// # Panics
/// If a write was lost, an answer was wrong, or a watcher missed a change.
pub fn short_crash_loop(scratch: &Scratch, members: usize, rounds: u32) -> Outcome {
    let seed = fastrand::u64(..);
    let again = format!(
        "cargo xtask prove crashes --members {members} --rounds {rounds} --writers 8 --seed {seed}"
    );
    let options = CrashOptions { server: server_binary()?, rounds, members, writers: 8, seed };
    let report = crash_loop(scratch.path(), &options, &mut |line| eprintln!("{line}"))
        .map_err(|failure| Failure::new(format!("{again}: {failure}")))?;
    assert!(report.lost.is_empty(), "{again}\n{}", report.lost.join("\n"));
    assert!(report.wrong.is_empty(), "{again}\n{}", report.wrong.join("\n"));
    assert!(report.missed.is_empty(), "{again}\n{}", report.missed.join("\n"));
    assert!(report.watched.events > report.acked, "{again}: {:?}", report.watched);
    assert!(report.acked > 0, "{again}: nothing was acknowledged");
    let (acked, unknown, judged) = (report.acked, report.unknown, report.judged);
    eprintln!("acked {acked}, unknown {unknown}, lost 0, judged {judged}, wrong 0");
    Ok(())
}

/// Rounds of one loop, with its cluster.
struct Loop<'a> {
    options: &'a CrashOptions,
    cluster: Cluster,
    after_kill: &'a dyn Fn() -> Outcome,
    rng: fastrand::Rng,
    report: CrashReport,
    ledger: Ledger,
    watchers: Watchers,
}

/// The number of watching clients. Each keeps a copy of all keys, with 250 watches.
const WATCHERS: usize = 4;

/// Runs the loop with its data below `dir`, and reports its progress through `say`.
///
/// # Errors
/// If a server does not restart or answer in time. Lost writes and wrong answers are returned in the report.
pub fn crash_loop(
    dir: &Path,
    options: &CrashOptions,
    say: &mut dyn FnMut(&str),
) -> Outcome<CrashReport> {
    on_disk(dir)?;
    let mut cluster = prepare(dir, options, &[])?;
    cluster.start_all()?;
    run_rounds(cluster, options, &|| Ok(()), say)
}

/// The members of a loop, with the `extra` flags. They are not running yet.
pub(crate) fn prepare(dir: &Path, options: &CrashOptions, extra: &[&str]) -> Outcome<Cluster> {
    // Snapshots, compaction and released segments are part of what must survive, so they happen often.
    let flags = "--heartbeat-interval 50 --election-timeout 500 --snapshot-count 2000 --snapshot-catchup-entries 500";
    let flags: Vec<&str> = flags.split(' ').chain(extra.iter().copied()).collect();
    Cluster::prepare(dir, options.members, &flags, &options.server)
}

/// Runs the loop on a healthy `cluster`, and calls `after_kill` whenever it has killed members.
pub(crate) fn run_rounds(
    cluster: Cluster,
    options: &CrashOptions,
    after_kill: &dyn Fn() -> Outcome,
    say: &mut dyn FnMut(&str),
) -> Outcome<CrashReport> {
    let mut rng = fastrand::Rng::with_seed(options.seed);
    let watchers = Watchers::start(&cluster, WATCHERS, &mut rng)?;
    let mut this = Loop {
        options,
        cluster,
        after_kill,
        rng,
        report: CrashReport::default(),
        ledger: Ledger::default(),
        watchers,
    };

    for round in 1..=options.rounds {
        this.round(round, say)
            .map_err(|failure| Failure::new(format!("round {round}: {failure}")))?;
        if !this.report.is_good() {
            return Ok(this.report);
        }
    }

    // Reads the keys of all rounds again, from every member.
    for member in 0..options.members {
        this.read_back(member, "", &format!("at the end, m{}", member + 1))?;
    }
    Ok(this.report)
}

impl Loop<'_> {
    fn round(&mut self, round: u32, say: &mut dyn FnMut(&str)) -> Outcome {
        let all_at_once = self.options.members == 1 || round.is_multiple_of(2);
        let victims: Vec<usize> = if all_at_once {
            (0..self.options.members).collect()
        } else {
            vec![self.rng.usize(0..self.options.members)]
        };
        let delay = Duration::from_micros(self.rng.u64(20_000..1_200_000));

        let writers =
            Writers::start(&self.cluster, self.options.writers, round, CALL_TIMEOUT, &mut self.rng);
        let sharers = self.options.writers.div_ceil(2);
        let sharers = Sharers::start(&self.cluster, sharers, round, false, &mut self.rng);
        let churn = Churn::start(&self.cluster, &mut self.rng);

        writers.wait_for(1, START_TIMEOUT)?; // so that each round has a write to lose
        thread::sleep(delay); // the random instant
        self.kill(&victims)?;
        if !all_at_once {
            thread::sleep(Duration::from_millis(self.rng.u64(0..1500))); // the others go on, or elect
        }

        // One round in four kills the members again while they recover.
        let again = self.rng.u8(0..4) == 0;
        if again {
            self.spawn(&victims)?;
            thread::sleep(Duration::from_micros(self.rng.u64(0..300_000)));
            self.kill(&victims)?;
        }

        if all_at_once {
            writers.stop(); // nobody is there to answer
        }
        self.spawn(&victims)?;
        for member in &mut self.cluster.members {
            member.wait_healthy(START_TIMEOUT)?;
        }

        drop(churn);
        let (acked, unknown) = writers.collect(&mut self.ledger)?;
        self.report.acked += acked;
        self.report.unknown += unknown;

        let reader = self.rng.usize(0..self.options.members);
        self.read_back(reader, &Writers::prefix(round), &format!("round {round}"))?;
        let (judged, wrong) = sharers.judge(&self.cluster.client(reader)?)?;
        self.report.judged += judged;
        self.report.wrong.extend(wrong.map(|wrong| format!("round {round}: {wrong}")));

        // After a loss the watchers are ahead of the store, and their timeout would hide the list of lost writes.
        if self.report.lost.is_empty() {
            let missed = self.watchers.compare(&self.cluster.client(reader)?)?;
            self.report.missed.extend(missed.iter().map(|line| format!("round {round}: {line}")));
        }

        self.report.watched = self.watchers.told();
        self.report.rounds = round;
        let who: Vec<_> = victims.iter().map(|victim| format!("m{}", victim + 1)).collect();
        say(&format!(
            "round {round}/{}: killed {} after {} ms{}: acked {acked}, unknown {unknown}, lost {}, \
             judged {judged}, wrong {}, watched {}, missed {}",
            self.options.rounds,
            who.join(" "),
            delay.as_millis(),
            if again { " and again while it recovered" } else { "" },
            self.report.lost.len(),
            self.report.wrong.len(),
            self.report.watched.events,
            self.report.missed.len(),
        ));
        Ok(())
    }

    fn spawn(&mut self, members: &[usize]) -> Outcome {
        for &member in members {
            self.cluster.members[member].spawn()?;
        }
        Ok(())
    }

    fn kill(&mut self, members: &[usize]) -> Outcome {
        for &member in members {
            self.cluster.members[member].kill();
        }
        (self.after_kill)()
    }

    /// Reads all keys below `prefix`, linearizably, and records those that differ from their acknowledged writes.
    fn read_back(&mut self, member: usize, prefix: &str, when: &str) -> Outcome {
        let missing = self.ledger.read_back(&self.cluster.client(member)?, prefix)?;
        self.report.lost.extend(missing.into_iter().map(|line| format!("{when}: {line}")));
        Ok(())
    }
}
