//! `cargo xtask planted [crate ...] [bug ...]`: deliberate bugs, each of which its named test must catch. With
//! `--changed` only those of crates that changed since all their bugs were caught; with `--shipped` those that others
//! shipped, which `docs/shipped-bugs.md` lists, each within its time.
//!
//! A bug is an edit of a crate's source, listed below `tests/planted/<crate>`. All edits are made together in a copy of
//! the workspace below `target/`, where each test binary is built once. The environment variable `OARLOCK_PLANTED`
//! names the bug that is switched on while a test runs. Every test must pass without a bug. With its bug it must fail,
//! and print the text that the list expects.

mod copy;
mod edit;
mod list;
mod proved;
mod shipped;
mod trial;

use crate::programs::Program;
use crate::sh;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use list::{Bug, Catch, Target};

/// Set while the copy is built, and names the bug that is switched on while a test runs.
const SWITCH: &str = "OARLOCK_PLANTED";

/// Asks for the bugs of changed crates alone.
pub(crate) const CHANGED: &str = "--changed";

/// Asks for the bugs that others shipped alone.
const SHIPPED: &str = "--shipped";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = sh::root();
    let all = list::read(&root)?;
    let states: BTreeMap<&str, Option<String>> = all
        .iter()
        .map(|bug| (bug.crate_name.as_str(), proved::state(&root, &bug.crate_name)))
        .collect();
    let bugs: Vec<Bug> = match args {
        [flag] if flag == CHANGED => {
            let proved =
                |crate_name: &str| proved::holds(&root, crate_name, states[crate_name].as_deref());
            all.iter().filter(|bug| !proved(&bug.crate_name)).cloned().collect()
        }
        [flag] if flag == SHIPPED => all.iter().filter_map(Bug::as_shipped).collect(),
        args => select(&all, args)?,
    };
    let copy = sh::target_dir(&root).join("planted").join("workspace");
    // All of a crate's edits are made, also those not selected, so that a run with another selection reuses the build.
    let crates: BTreeSet<&str> = bugs.iter().map(|bug| bug.crate_name.as_str()).collect();
    let edited: Vec<&Bug> =
        all.iter().filter(|bug| crates.contains(bug.crate_name.as_str())).collect();
    let files = edit::files(&root, &edited).map_err(|faults| faults.join("\n"))?;
    copy::write(&root, &copy, &files)?;
    let mut faults = Vec::new();
    for crate_name in crates {
        let bugs: Vec<&Bug> = bugs.iter().filter(|bug| bug.crate_name == crate_name).collect();
        let found = try_bugs(&root, &copy, &bugs)?;
        let all_caught =
            found.is_empty() && all.iter().filter(|bug| bug.crate_name == crate_name).eq(bugs);
        if let Some(state) = states[crate_name].as_ref().filter(|_| all_caught) {
            proved::note(&root, crate_name, state)?;
        }
        faults.extend(found);
    }
    if faults.is_empty() {
        println!("{} planted bugs, each caught by its test", bugs.len());
        return Ok(());
    }
    Err(faults.join("\n\n"))
}

/// The check behind `cargo xtask lint planted`: every edit finds its text exactly once, no two edits overlap, and
/// `docs/shipped-bugs.md` agrees with the lists.
pub(crate) fn check(root: &Path) -> Result<Vec<String>, String> {
    let bugs = list::read(root)?;
    let mut faults = list::duplicate_names(&bugs);
    let edited: Vec<&Bug> = bugs.iter().collect();
    faults.extend(edit::files(root, &edited).err().unwrap_or_default());
    faults.extend(shipped::check(root, &bugs));
    Ok(faults)
}

/// The names of all bugs.
pub(crate) fn names(root: &Path) -> Result<BTreeSet<String>, String> {
    Ok(list::read(root)?.into_iter().map(|bug| bug.name).collect())
}

/// The bugs that `args` ask for by crate or by name; all of them if there are no `args`.
fn select(all: &[Bug], args: &[String]) -> Result<Vec<Bug>, String> {
    if let Some(arg) = args.iter().find(|arg| !all.iter().any(|bug| bug.is_called(arg))) {
        let crates: BTreeSet<&str> = all.iter().map(|bug| bug.crate_name.as_str()).collect();
        return Err(format!("{arg} is neither a bug nor a crate with bugs: {crates:?}"));
    }
    let wanted = |bug: &&Bug| args.is_empty() || args.iter().any(|arg| bug.is_called(arg));
    Ok(all.iter().filter(wanted).cloned().collect())
}

/// Builds the test binaries that are to catch `bugs`, which are edited into `copy`, and tries each bug. Returns what
/// went wrong.
fn try_bugs(root: &Path, copy: &Path, bugs: &[&Bug]) -> Result<Vec<String>, String> {
    let trials: Vec<(&Bug, &Catch)> =
        bugs.iter().flat_map(|bug| bug.catches.iter().map(move |catch| (*bug, catch))).collect();
    let targets: BTreeSet<&Target> = trials.iter().map(|(_, catch)| &catch.target).collect();
    let begin = Instant::now();
    let programs = trial::build(root, copy, &targets)?;
    println!(
        "planted: {} test binaries built ({:.0} s)",
        programs.len(),
        begin.elapsed().as_secs_f64()
    );
    let targets: Vec<(&Target, &Program)> = programs.iter().collect();
    let begin = Instant::now();
    let mut faults = side_by_side(&targets, |(target, program)| {
        passes_without_bugs(copy, &trials, target, program)
    });
    println!("planted: their tests pass without a bug ({:.0} s)", begin.elapsed().as_secs_f64());
    let each =
        |(bug, catch): &(&Bug, &Catch)| fails_with_bug(copy, bug, catch, &programs[&catch.target]);
    faults.extend(side_by_side(&trials, each));
    Ok(faults)
}

/// Runs the tests of `trials` that `program` holds, with no bug switched on: they must pass.
fn passes_without_bugs(
    copy: &Path,
    trials: &[(&Bug, &Catch)],
    target: &Target,
    program: &Program,
) -> Result<(), String> {
    let catches = trials.iter().map(|(_, catch)| catch).filter(|catch| catch.target == *target);
    let tests: BTreeSet<&str> = catches.map(|catch| catch.test.as_str()).collect();
    let tests: Vec<&str> = tests.into_iter().collect();
    let ran = trial::execute(copy, program, &tests, None, list::LIMIT)?;
    if ran.passed && ran.output.contains(&format!(". {} passed; ", tests.len())) {
        return Ok(());
    }
    Err(format!("without any bug, of {tests:?} not all ran and passed:\n{}", ran.output))
}

/// Runs a test of `bug` with the bug switched on: it must fail in time, and for the reason that is listed.
fn fails_with_bug(copy: &Path, bug: &Bug, catch: &Catch, program: &Program) -> Result<(), String> {
    let begin = Instant::now();
    let ran = trial::execute(copy, program, &[&catch.test], Some(bug), catch.within)?;
    let (name, test, took) = (&bug.name, &catch.test, begin.elapsed().as_secs_f64());
    match ran.verdict(catch) {
        Ok(()) => {
            println!("planted: {name}: caught by {test} ({took:.1} s)");
            Ok(())
        }
        Err(why) => {
            println!("planted: {name}: NOT CAUGHT by {test} ({took:.1} s)");
            Err(format!("{name} ({}): {why}:\n{}", bug.why, ran.output))
        }
    }
}

/// Does `work` on each of `items`, as many at a time as there are processors, and returns the errors. The tests mostly
/// wait for timeouts, and each is a process of its own. A failed item is retried alone, because some tests measure
/// time.
fn side_by_side<T: Sync>(
    items: &[T],
    work: impl Fn(&T) -> Result<(), String> + Sync,
) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let failed = Mutex::new(Vec::new());
    let worker = || {
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            if work(item).is_err() {
                failed.lock().unwrap_or_else(PoisonError::into_inner).push(item);
            }
        }
    };
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| (0..processors).for_each(|_| drop(scope.spawn(worker))));
    let failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.into_iter().filter_map(|item| work(item).err()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fails_once_and_not_alone_has_not_failed() {
        let tries = [AtomicUsize::new(0), AtomicUsize::new(1), AtomicUsize::new(5)];
        let work = |left: &AtomicUsize| match left.load(Ordering::Relaxed) {
            0 => Ok(()),
            more => {
                left.store(more - 1, Ordering::Relaxed);
                Err(more.to_string())
            }
        };
        assert_eq!(side_by_side(&tries, work), ["4"]);
    }

    #[test]
    fn bugs_are_selected_by_crate_and_by_name() {
        let all = [list::sample("wal", "a"), list::sample("wal", "b"), list::sample("core", "c")];
        let selected = |args: &[&str]| {
            let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
            select(&all, &args).map(|bugs| bugs.into_iter().map(|bug| bug.name).collect::<String>())
        };
        assert_eq!(selected(&[]).as_deref(), Ok("abc"));
        assert_eq!(selected(&["wal"]).as_deref(), Ok("ab"));
        assert_eq!(selected(&["b", "core"]).as_deref(), Ok("bc"));
        selected(&["d"]).expect_err("neither a crate nor a bug");
    }
}
