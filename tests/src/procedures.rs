//! Seeded sequences of an operator's actions on real processes, each once on etcd and once on Oarlock.
//!
//! - A member of Oarlock stops acknowledging writes once it can reach the member that was rescued from its cluster.
//! - Clusters of Oarlock with different ids exchange no keys.
//! - Where etcd ends healthy and has lost nothing, so does Oarlock, or the difference is a documented one.

mod differences;
mod machine;
mod plan;
mod run;

use crate::failure::ensure;
use crate::require::look_for;
use crate::{Failure, Outcome, Scratch};
use differences::{DIFFERENCES, Difference};
use machine::System;
use parking_lot::Mutex;
use plan::Action;
use run::{End, Run};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;

/// Among this many sequences, some end healthy on both systems unless the proof itself is broken.
const ENOUGH_SEQUENCES: u64 = 20;

/// The sequences that [`procedures`] runs.
#[derive(Clone, Copy, Debug)]
pub struct ProcedureOptions {
    /// The seed of the first sequence. The others follow it.
    pub first_seed: u64,
    /// The number of sequences.
    pub count: u64,
    /// How many sequences run at once.
    pub jobs: u64,
}

impl Default for ProcedureOptions {
    fn default() -> Self {
        Self { first_seed: 0, count: 200, jobs: 8 }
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
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for _ in 0..options.jobs.max(1) {
            let (sender, seeds, programs) = (sender.clone(), &seeds, &programs);
            scope.spawn(move || {
                std::iter::from_fn(|| seeds.lock().next())
                    .try_for_each(|seed| sender.send((seed, sequence(programs, seed))))
            });
        }
        drop(sender);
        for (seed, result) in results {
            let actions = plan::describe(&plan::generate(seed));
            match result {
                Ok(verdict) => {
                    say(&format!("seed {seed}: {}", verdict.label()));
                    *counts.entry(verdict.label()).or_default() += 1;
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
        format!("failed seeds: {failed:?}; `prove procedures --seed SEED --count 1` repeats one")
    })?;
    ensure(options.count < ENOUGH_SEQUENCES || counts[&Ending::BothHealthy.label()] > 0, || {
        "no sequence ended healthy on both systems".to_owned()
    })
}

/// Runs the sequence of `seed`, and keeps its files if it fails.
fn sequence(programs: &Programs, seed: u64) -> Outcome<Ending> {
    let scratch = Scratch::new(&format!("procedures-{seed}"))?;
    compare(programs, &plan::generate(seed), scratch.path())
        .map_err(|failure| Failure::new(format!("{failure}\nkept: {}", scratch.keep().display())))
}

/// Runs `actions` on both systems, and compares their ends.
fn compare(programs: &Programs, actions: &[Action], dir: &Path) -> Outcome<Ending> {
    let run = |system, name| Run::new(programs, system, &dir.join(name));
    let etcd = run(System::Etcd, "etcd")?.play(actions, None)?;
    // Only etcd's logs help to understand a failure, and each of its members allocates 128 MB.
    for entry in std::fs::read_dir(dir.join("etcd"))? {
        let path = entry?.path();
        if path.is_dir() {
            std::fs::remove_dir_all(path)?;
        }
    }
    let expected = etcd.is_healthy().then_some(&etcd);
    let ours = run(System::Oarlock, "oarlock")?.play(actions, expected)?;
    judge(&etcd, &ours)
        .ok_or_else(|| Failure::new(format!("etcd ends healthy, and Oarlock does not:\n{ours}")))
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
