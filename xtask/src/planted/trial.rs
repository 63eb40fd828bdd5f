//! Builds the test binaries of the copy, and runs tests in them with one bug switched on, or none.

use super::SWITCH;
use super::list::{self, Bug, Catch, Target};
use crate::programs::{self, Kind, Program};
use crate::{sh, steps};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The number of seeds for a test that searches random runs for a bug. The first failure or the time limit ends it.
const SEEDS: &str = "1000000";

/// Cargo for the `copy` of the workspace at `root`.
pub(super) fn cargo(root: &Path, copy: &Path) -> Command {
    let mut cargo = sh::cargo(copy);
    cargo.env("CARGO_TARGET_DIR", sh::target_dir(root)).env(SWITCH, "");
    // Any wrapper makes cargo give the workspace's own packages other file names than in a usual build. With the
    // packages and features of `cargo xtask test`, both then share all that they depend on.
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "env");
    cargo
}

/// The built copy, in which bugs are tried.
pub(super) struct Trials<'a> {
    copy: &'a Path,
    built: Vec<Program>,
    /// The result of each test without a bug. Many bugs share a test.
    baselines: BTreeMap<(&'a Target, &'a str), OnceLock<Result<(), String>>>,
}

impl<'a> Trials<'a> {
    /// Builds the test binaries that are to catch `bugs`.
    pub(super) fn build(root: &Path, copy: &'a Path, bugs: &'a [Bug]) -> Result<Self, String> {
        let catches = || bugs.iter().flat_map(|bug| &bug.catches);
        let mut cargo = cargo(root, copy);
        cargo.args(["test", "--no-run", "--workspace"]);
        for name in catches().map(|catch| &catch.target.test).collect::<BTreeSet<_>>() {
            cargo.arg(name.as_ref().map_or("--lib".to_owned(), |name| format!("--test={name}")));
        }
        let begin = Instant::now();
        let built = programs::build(&mut cargo)
            .map_err(|why| format!("cannot build the workspace with its bugs:\n{why}"))?;
        println!("planted: built in {:.0} s", begin.elapsed().as_secs_f64());
        let baselines = catches().map(|catch| ((&catch.target, &*catch.test), OnceLock::new()));
        Ok(Self { copy, built, baselines: baselines.collect() })
    }

    /// Each test of `bug` must pass without it. With it, it must fail in time, and for the reason that is listed.
    pub(super) fn try_bug(&self, bug: &'a Bug) -> Result<(), String> {
        let try_catch = |catch: &'a Catch| {
            let baseline = &self.baselines[&(&catch.target, &*catch.test)];
            baseline.get_or_init(|| self.passes_without_bugs(catch)).clone()?;
            let begin = Instant::now();
            let ran = self.execute(catch, Some(bug), catch.within)?;
            let verdict = ran.verdict(catch);
            let (name, test, took) = (&bug.name, &catch.test, begin.elapsed().as_secs_f64());
            let caught = if verdict.is_ok() { "caught" } else { "NOT CAUGHT" };
            println!("planted: {name}: {caught} by {test} ({took:.1} s)");
            verdict.map_err(|why| format!("{why}:\n{}", ran.output))
        };
        bug.catches.iter().try_for_each(try_catch)
    }

    fn passes_without_bugs(&self, catch: &Catch) -> Result<(), String> {
        let TestRun { passed, output, .. } = self.execute(catch, None, list::LIMIT)?;
        if passed && output.contains(". 1 passed; ") {
            return Ok(());
        }
        Err(format!("without any bug, {} did not run and pass:\n{output}", catch.test))
    }

    /// Runs the test of `catch` for no longer than `within`, with `bug` switched on.
    fn execute(
        &self,
        catch: &Catch,
        bug: Option<&Bug>,
        within: Duration,
    ) -> Result<TestRun, String> {
        let mut command = self.program(&catch.target)?.command(&self.built);
        command.args(["--exact", "--nocapture", &catch.test]);
        command.env_remove(SWITCH).env("RUST_BACKTRACE", "0").env(steps::FULL, "1");
        command.env("OARLOCK_SKIPS", self.copy.with_file_name("skipped.txt"));
        if let Some(bug) = bug {
            command.env(SWITCH, &bug.name);
            if bug.shipped.is_some() {
                command.env("OARLOCK_SEEDS", SEEDS);
            }
        }
        let (status, output) = sh::run_within(within, &mut command)?;
        let passed = status.is_some_and(|status| status.success());
        Ok(TestRun { passed, hung: status.is_none(), output })
    }

    fn program(&self, target: &Target) -> Result<&Program, String> {
        let name = target.test.clone().unwrap_or_else(|| target.package.replace('-', "_"));
        let dir = target.package.trim_start_matches("oarlock-");
        let is_it = |program: &&Program| {
            program.kind == Kind::Tests && program.name == name && program.package.ends_with(dir)
        };
        self.built.iter().find(is_it).ok_or_else(|| format!("cargo has not built {target:?}"))
    }
}

/// The result of one run of a test binary.
struct TestRun {
    passed: bool,
    hung: bool,
    output: String,
}

impl TestRun {
    /// Whether the test failed, and for the reason that is listed.
    fn verdict(&self, catch: &Catch) -> Result<(), String> {
        if self.hung {
            return Err(format!("its test did not end within {} s", catch.within.as_secs()));
        }
        if self.passed {
            return Err("its test passed".to_owned());
        }
        if !self.output.contains(&catch.says) {
            return Err(format!("its test failed, but did not say {:?}", catch.says));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_counts_as_caught_only_by_a_failure_for_its_reason() {
        let bug = &list::sample("wal", "lost").catches[0];
        let ran = |passed, hung, output: &str| TestRun { passed, hung, output: output.into() };
        ran(false, false, "… LOST 5 …").verdict(bug).expect("caught");
        ran(false, false, "something else").verdict(bug).expect_err("another reason");
        ran(true, false, "LOST").verdict(bug).expect_err("passed");
        ran(false, true, "LOST").verdict(bug).expect_err("hung");
    }
}
