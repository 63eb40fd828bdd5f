//! Builds the test binaries of the copy, and runs tests in them with one bug switched on, or none.

use super::SWITCH;
use super::list::{Bug, Catch, Target};
use crate::programs::{self, Program};
use crate::sh;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The number of seeds for a test that searches random runs for a bug. The first failure or the time limit ends it.
const SEEDS: &str = "1000000";

/// Builds `targets`, one call of cargo for each package.
pub(super) fn build(
    root: &Path,
    copy: &Path,
    targets: &BTreeSet<&Target>,
) -> Result<BTreeMap<Target, Program>, String> {
    let packages: BTreeSet<&str> = targets.iter().map(|target| target.package.as_str()).collect();
    let mut programs = BTreeMap::new();
    for package in packages {
        let mut command = sh::cargo(copy);
        command.env("CARGO_TARGET_DIR", sh::target_dir(root)).env(SWITCH, "");
        // Any wrapper makes cargo give the workspace's own packages other file names than in a usual build: both use
        // one target directory, and what they depend on is built once.
        command.env("RUSTC_WORKSPACE_WRAPPER", "env");
        command.args(["test", "--no-run", "--package", package]);
        let wanted = || targets.iter().filter(|target| target.package == package);
        for target in wanted() {
            match &target.test {
                Some(name) => command.args(["--test", name]),
                None => command.arg("--lib"),
            };
        }
        let own = format!("{package}/");
        let features: Vec<&str> =
            sh::TESTING.split(',').filter(|feature| feature.starts_with(&own)).collect();
        command.args(["--features", &features.join(",")]);
        let built = programs::build(&mut command)
            .map_err(|why| format!("cannot build {package} with its bugs:\n{why}"))?;
        for target in wanted() {
            let name = target.test.clone().unwrap_or_else(|| package.replace('-', "_"));
            let Some(program) =
                built.iter().find(|program| program.is_test && program.name == name)
            else {
                return Err(format!("cargo does not say where it built {target:?}"));
            };
            programs.insert((*target).clone(), program.clone());
        }
    }
    Ok(programs)
}

/// The result of one run of a test binary.
pub(super) struct TestRun {
    pub(super) passed: bool,
    hung: bool,
    pub(super) output: String,
}

impl TestRun {
    /// Whether the test failed, and for the reason that is listed.
    pub(super) fn verdict(&self, catch: &Catch) -> Result<(), String> {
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

/// Runs `tests` of `program` for no longer than `within`, with `bug` switched on.
pub(super) fn execute(
    copy: &Path,
    program: &Program,
    tests: &[&str],
    bug: Option<&Bug>,
    within: Duration,
) -> Result<TestRun, String> {
    let mut command = Command::new(&program.path);
    command.current_dir(&program.package);
    command.args(["--exact", "--nocapture", "--test-threads=1"]).args(tests);
    command.env_remove(SWITCH).env("RUST_BACKTRACE", "0");
    command.env("OARLOCK_SKIPS", copy.with_file_name("skipped.txt"));
    if let Some(bug) = bug {
        command.env(SWITCH, &bug.name);
        if bug.shipped.is_some() {
            command.env("OARLOCK_SEEDS", SEEDS);
        }
    }
    let name = bug.map_or("none", |bug| &bug.name);
    let file = program.path.file_name().unwrap_or_default().to_string_lossy();
    let test = tests.first().unwrap_or(&"").replace("::", "-"); // a bug may have several
    let output_file = copy.with_file_name(format!("{file}-{name}-{test}.txt"));
    let (status, output) = sh::run_within(within, &mut command, &output_file)?;
    Ok(TestRun {
        passed: status.is_some_and(|status| status.success()),
        hung: status.is_none(),
        output,
    })
}

#[cfg(test)]
mod tests {
    use super::super::list;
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
