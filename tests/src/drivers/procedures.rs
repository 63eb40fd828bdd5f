//! Seeded sequences of an operator's actions and mistakes on real processes, with etcd as the judge.
//!
//! - If a member of Oarlock is ready without an acknowledged key, or two of its clusters acknowledge writes, then etcd
//!   does the same in that sequence, and the manual lists the case among those that cannot be detected.
//! - A member that a rescue has left out, or the copy of a sole voter, stops serving once the other side runs.
//! - Clusters of Oarlock with different ids exchange no keys.
//! - Where etcd ends healthy and has lost nothing, so does Oarlock, or the difference is a documented one.
//! - In a runbook, which has no mistake, each member serves after every step after which it serves with etcd.

mod action;
mod differences;
mod directory;
mod end;
mod harm;
mod machine;
mod pace;
mod plan;
mod run;
mod runbook;
mod undetectable;

use crate::failure::ensure;
use crate::require::look_for;
use crate::{Failure, Outcome, Scratch};
use action::Action;
use differences::{DIFFERENCES, Difference};
use end::End;
use harm::{Cause, Harm};
use machine::{Site, System};
use parking_lot::Mutex;
use run::Run;
use runbook::Runbook;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use undetectable::Manual;

/// Among this many comparisons, some end healthy on both systems unless the proof itself is broken.
const ENOUGH_COMPARISONS: u64 = 40;

/// The sequences that [`procedures`] runs.
#[derive(Clone, Copy, Debug)]
pub struct ProcedureOptions {
    /// The seed of the first sequence. The others follow it.
    pub first_seed: u64,
    /// The number of sequences.
    pub count: u64,
    /// How many sequences run at once, at most. A busy machine gets fewer.
    pub jobs: u64,
    /// The ends on both systems are compared for the seeds that are multiples of this number. etcd runs another
    /// sequence only if it has a missing key or a second cluster to judge.
    pub compare_every: u64,
}

impl Default for ProcedureOptions {
    fn default() -> Self {
        Self { first_seed: 0, count: 500, jobs: 12, compare_every: 5 }
    }
}

/// The programs that the sequences run.
#[derive(Debug)]
struct Programs {
    etcd: PathBuf,
    etcdctl: PathBuf,
    etcdutl: PathBuf,
    oarlock: PathBuf,
}

impl Programs {
    fn find(oarlock: &Path) -> Outcome<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let find =
            |name| look_for(name, &path).ok_or_else(|| Failure::new(format!("{name} is missing")));
        Ok(Self {
            etcd: find("etcd")?,
            etcdctl: find("etcdctl")?,
            etcdutl: find("etcdutl")?,
            oarlock: oarlock.to_owned(),
        })
    }
}

/// How a sequence that has passed ended on the two systems.
#[derive(Debug)]
enum Ending {
    BothHealthy,
    OnlyOarlockHealthy,
    NeitherHealthy,
    Differs(&'static Difference),
}

impl Ending {
    fn label(&self) -> String {
        match self {
            Self::BothHealthy => "both healthy".to_owned(),
            Self::OnlyOarlockHealthy => "only Oarlock healthy".to_owned(),
            Self::NeitherHealthy => "neither healthy".to_owned(),
            Self::Differs(difference) => format!("differs: {}", difference.row),
        }
    }
}

/// Runs the sequences on the `etcd` of the `PATH` and on the server `oarlock`. Reports each sequence to `say`, and
/// then the counts.
///
/// # Errors
/// If one of etcd's programs is missing, or a sequence fails a check. The files of such a sequence are kept.
pub fn procedures(oarlock: &Path, options: ProcedureOptions, say: &mut dyn FnMut(&str)) -> Outcome {
    let programs = Programs::find(oarlock)?;
    let version = Command::new(&programs.etcd).arg("--version").output()?.stdout;
    say(String::from_utf8_lossy(&version).lines().next().unwrap_or_default());

    let kinds = [Ending::BothHealthy].into_iter().chain(DIFFERENCES.iter().map(Ending::Differs));
    let mut counts: BTreeMap<String, u64> = kinds.map(|kind| (kind.label(), 0)).collect();
    let mut failed = Vec::new();
    let seeds = Mutex::new(options.first_seed..options.first_seed.saturating_add(options.count));
    let compare_every = options.compare_every.max(1);
    let manual = Manual::read()?;
    let job = |_| {
        Ok(Job {
            programs: &programs,
            manual: &manual,
            compare_every,
            ours: Site::new()?,
            etcds: Site::new()?,
        })
    };
    let jobs: Vec<_> = (0..options.jobs.max(1)).map(job).collect::<Outcome<_>>()?;
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for job in jobs {
            let (sender, seeds) = (sender.clone(), &seeds);
            scope.spawn(move || {
                std::iter::from_fn(|| seeds.lock().next())
                    .try_for_each(|seed| sender.send((seed, job.sequence(seed))))
            });
        }
        drop(sender);
        for (seed, result) in results {
            let actions =
                Runbook::of(seed).map_or_else(|| plan::generate(seed), |book| book.actions);
            let actions = action::describe(&actions);
            match result {
                Ok(labels) => {
                    for label in labels {
                        say(&format!("seed {seed}: {label}"));
                        *counts.entry(label).or_default() += 1;
                    }
                }
                Err(failure) => {
                    say(&format!("seed {seed} FAILED: {failure}\nactions: {actions}"));
                    failed.push(seed);
                }
            }
        }
    });

    say(&format!("{:4} sequences", options.count));
    for (label, count) in &counts {
        say(&format!("{count:4} {label}"));
    }
    failed.sort_unstable();
    ensure(failed.is_empty(), || {
        format!(
            "failed seeds: {failed:?}; `cargo xtask prove procedures --seed SEED --count 1` repeats one"
        )
    })?;
    let comparisons = options.count / compare_every;
    ensure(comparisons < ENOUGH_COMPARISONS || counts[&Ending::BothHealthy.label()] > 0, || {
        "no sequence ended healthy on both systems".to_owned()
    })
}

/// Runs one sequence after the other, on ports of its own.
struct Job<'a> {
    programs: &'a Programs,
    manual: &'a Manual,
    compare_every: u64,
    ours: Site,
    etcds: Site,
}

impl Job<'_> {
    /// Runs the sequence of `seed`, and keeps its files if it fails.
    fn sequence(&self, seed: u64) -> Outcome<BTreeSet<String>> {
        let scratch = Scratch::new(&format!("procedures-{seed}"))?;
        let labels = match Runbook::of(seed) {
            Some(book) => self.follow(book, scratch.path()),
            None => self.compare(seed, scratch.path()),
        };
        labels.map_err(|failure| {
            Failure::new(format!("{failure}\nkept: {}", scratch.keep().display()))
        })
    }

    /// Plays a runbook on etcd, and then demands of Oarlock each write that etcd has acknowledged. Nothing is excused.
    fn follow(&self, mut book: Runbook, dir: &Path) -> Outcome<BTreeSet<String>> {
        for (system, site, name) in
            [(System::Etcd, &self.etcds, "etcd"), (System::Oarlock, &self.ours, "oarlock")]
        {
            let mut run = Run::new(self.programs, system, site, &dir.join(name))?;
            let end = run.play(&book.actions, |_| false)?;
            ensure(end.is_healthy() && run.harms.is_empty(), || {
                format!("{name} fails {}: {:?}\n{end}", book.kind, run.harms)
            })?;
            for (step, machines) in std::mem::take(&mut run.served) {
                book.actions[step] = Action::Demand(machines);
            }
            drop(run);
            remove_data(&dir.join(name))?;
        }
        Ok([format!("serves wherever etcd does: {}", book.kind)].into())
    }

    /// Returns the labels under which the sequence is counted: that of its ending, and those of its excuses.
    fn compare(&self, seed: u64, dir: &Path) -> Outcome<BTreeSet<String>> {
        let actions = plan::generate(seed);
        let mut run = Run::new(self.programs, System::Oarlock, &self.ours, &dir.join("oarlock"))?;
        let mut ours = run.play(&actions, |_| false)?;
        let compares_ends = seed.is_multiple_of(self.compare_every);
        let harms = run.harms.clone();
        let has_judged =
            |in_etcd: &[Harm]| !compares_ends && harms.iter().all(|harm| harm.is_among(in_etcd));
        if has_judged(&[]) {
            return Ok(["no key missing, and one cluster at most".to_owned()].into());
        }
        let (mut etcd, in_etcd) =
            run.suspended(|| self.play_on_etcd(&actions, &dir.join("etcd"), has_judged))?;
        // An end that etcd has reached through a harm of its own is no model.
        etcd.lacks_keys |= in_etcd.iter().any(|harm| !harm.is_among(&harms));
        if compares_ends && etcd.is_healthy() {
            ours = run.catch_up_with(&etcd)?;
        }

        let mut labels = BTreeSet::new();
        run.harms.sort_by_key(|harm| harm.cause != Cause::Detectable);
        for harm in &run.harms {
            let case = harm.excuse(&in_etcd, self.manual)?;
            let excuse =
                if harm.is_among(&in_etcd) { "as in etcd" } else { "until the first contact" };
            labels.insert(format!("undetectable, {excuse}: {case:?}"));
        }
        if compares_ends {
            let falls_short =
                || Failure::new(format!("etcd ends healthy, and Oarlock does not:\n{ours}"));
            labels.insert(judge(&etcd, &ours).ok_or_else(falls_short)?.label());
        }
        Ok(labels)
    }

    fn play_on_etcd(
        &self,
        actions: &[Action],
        dir: &Path,
        is_enough: impl Fn(&[Harm]) -> bool,
    ) -> Outcome<(End, Vec<Harm>)> {
        let mut run = Run::new(self.programs, System::Etcd, &self.etcds, dir)?;
        let outcome = (run.play(actions, is_enough)?, std::mem::take(&mut run.harms));
        drop(run);
        remove_data(dir)?;
        Ok(outcome)
    }
}

/// Keeps only the logs of a run, which help to understand a failure. Each member of etcd allocates 128 MB.
fn remove_data(dir: &Path) -> Outcome {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            std::fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

/// Returns `None` if Oarlock falls short of etcd without a documented reason.
fn judge(etcd: &End, ours: &End) -> Option<Ending> {
    match (etcd.is_healthy(), ours.is_healthy()) {
        (true, true) => Some(Ending::BothHealthy),
        (false, true) => Some(Ending::OnlyOarlockHealthy),
        (false, false) => Some(Ending::NeitherHealthy),
        (true, false) => differences::explain(etcd, ours).map(Ending::Differs),
    }
}
