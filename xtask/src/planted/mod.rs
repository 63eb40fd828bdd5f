//! `cargo xtask planted [crate ...] [bug ...]`: deliberate bugs, each of which its named test must catch. With
//! `--shipped` only those that others shipped, which `docs/guarantees.md` lists, each within its time.
//!
//! A bug is an edit of a crate's source, listed below `tests/planted/<crate>`. All edits are made together in a copy of
//! the workspace below `target/`, where each test binary is built once. The environment variable `OARLOCK_PLANTED`
//! names the bug that is switched on while a test runs. Every test must pass without a bug. With its bug it must fail,
//! and print the text that the list expects.

mod copy;
mod edit;
mod list;
mod shipped;
mod trial;

use crate::sh;
use crate::steps::side_by_side;
use std::collections::BTreeSet;
use std::path::Path;

#[cfg(test)]
pub(crate) use list::sample;
pub(crate) use list::{Bug, read};
use trial::Trials;

/// Set while the copy is built, and names the bug that is switched on while a test runs.
const SWITCH: &str = "OARLOCK_PLANTED";

/// Asks for the bugs that others shipped alone.
const SHIPPED: &str = "--shipped";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = sh::root();
    let all = list::read(&root)?;
    let bugs = match args {
        [flag] if flag == SHIPPED => all.iter().filter_map(Bug::as_shipped).collect(),
        args => select(&all, args)?,
    };
    println!("planted: {} of {} bugs are to be tried", bugs.len(), all.len());
    // All edits are made, also those not selected, so that a run with another selection reuses the build.
    let files = edit::files(&root, &all.iter().collect::<Vec<_>>());
    let copy = sh::target_dir(&root).join("planted").join("workspace");
    copy::write(&root, &copy, &files.map_err(|faults| faults.join("\n"))?)?;
    let trials = Trials::build(&root, &copy, &bugs)?;
    let outcomes = side_by_side(&bugs, |bug| trials.try_bug(bug));
    conclude(&bugs, outcomes)
}

/// An error that names each bug which escaped.
fn conclude(bugs: &[Bug], outcomes: Vec<Result<(), String>>) -> Result<(), String> {
    let mut faults = Vec::new();
    for (bug, outcome) in bugs.iter().zip(outcomes) {
        if let Err(why) = outcome {
            faults.push(format!("{} ({}): {why}", bug.name, bug.why));
        }
    }
    if !faults.is_empty() {
        return Err(faults.join("\n\n"));
    }
    println!("{} planted bugs, each caught by its test", bugs.len());
    Ok(())
}

/// The check behind `cargo xtask lint planted`: every edit finds its text exactly once, no two edits overlap, and
/// `docs/guarantees.md` agrees with the lists.
pub(crate) fn check(root: &Path) -> Result<Vec<String>, String> {
    let bugs = list::read(root)?;
    let mut faults = list::duplicate_names(&bugs);
    let edited: Vec<&Bug> = bugs.iter().collect();
    faults.extend(edit::files(root, &edited).err().unwrap_or_default());
    faults.extend(shipped::check(root, &bugs));
    Ok(faults)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_that_escapes_fails_the_run() {
        let bugs = [list::sample("wal", "a"), list::sample("wal", "b")];
        conclude(&bugs, vec![Ok(()), Ok(())]).expect("both were caught");
        let escaped = conclude(&bugs, vec![Ok(()), Err("passed".into())]);
        assert_eq!(escaped, Err("b (W1): passed".to_owned()));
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
