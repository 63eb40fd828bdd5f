//! `cargo xtask planted [crate ...] [bug ...]`: deliberate bugs, each of which its named test must catch. With
//! `--shipped` only those that others shipped, which `tests/planted/README.md` lists, each within its time.
//!
//! A bug is an edit of a crate's source, listed below `tests/planted/<crate>`. All edits are made together in a copy of
//! the workspace below `target/`, where each test binary is built once. The environment variable `OARLOCK_PLANTED`
//! names the bug that is switched on while a test runs. Every test must pass without a bug. With its bug it must fail,
//! and print the text that the list expects.

mod edit;
mod list;
mod shipped;
mod trial;

use crate::steps::side_by_side;
use crate::{copy, sh};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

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
    let (copy, _) = write_copy(&root, &all)?;
    let trials = Trials::build(&root, &copy, &bugs)?;
    let outcomes = side_by_side(&bugs, |bug| trials.try_bug(bug));
    conclude(&bugs, outcomes)
}

/// Writes the copy of the workspace with all `bugs`. Returns its root, and its edited files.
fn write_copy(root: &Path, bugs: &[Bug]) -> Result<(PathBuf, BTreeMap<PathBuf, String>), String> {
    let edited = edit::files(root, &Vec::from_iter(bugs)).map_err(|faults| faults.join("\n"))?;
    let copy = sh::target_dir(root).join("planted").join("workspace");
    copy::write(&copy::working_tree(root)?, &copy, &edited)?;
    Ok((copy, edited))
}

/// Checks that the libraries compile with all bugs. A fault names the bugs at each error.
pub(crate) fn compile(root: &Path) -> Result<(), String> {
    let bugs = list::read(root)?;
    let (copy, edited) = write_copy(root, &bugs)?;

    // With the examples, the features are those of the tests, so the dependencies are the ones that clippy has checked.
    let mut cargo = trial::cargo(root, &copy);
    cargo.args(["check", "--workspace", "--lib", "--examples", "--message-format=short"]);
    let Err(output) = sh::capture(&mut cargo) else { return Ok(()) };

    let errors = output.lines().filter(|line| line.contains(": error"));
    let faults = Vec::from_iter(errors.map(|error| with_bugs(error, &bugs, &edited)));
    Err(if faults.is_empty() { output } else { faults.join("\n") })
}

/// An `error` of the form `FILE:LINE:...`, after the bugs that may have caused it.
fn with_bugs(error: &str, bugs: &[Bug], edited: &BTreeMap<PathBuf, String>) -> String {
    let mut parts = error.split(':');
    let file = Path::new(parts.next().unwrap_or_default());
    let line = parts.next().and_then(|number| number.parse().ok());

    let found =
        edited.get(file).zip(line).map(|(text, line)| edit::bugs_at(bugs, file, text, line));
    let places = Vec::from_iter(found.into_iter().flatten().map(Bug::place));
    if places.is_empty() { error.to_owned() } else { format!("{}: {error}", places.join(" or ")) }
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

/// The checks of `cargo xtask lint planted` that need no compiler: every edit finds its text exactly once, no two
/// edits overlap, and `tests/planted/README.md` agrees with the lists.
pub(crate) fn check(root: &Path) -> Result<Vec<String>, String> {
    let bugs = list::read(root)?;
    let mut faults = list::duplicate_names(&bugs);
    faults.extend(list::misfiled(&bugs));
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

    #[test]
    fn an_error_of_the_compiler_names_the_bug_on_its_line_and_its_list() {
        let bugs = [list::sample("wal", "a")];
        let workspace = crate::fixture::Fixture::empty("planted-error")
            .with("crates/wal/src/lib.rs", "")
            .with("crates/wal/src/a.rs", "fn f() {\n    g(x < 5);\n}\n");
        let edited = edit::files(workspace.root(), &[&bugs[0]]).expect("the edit fits");

        let error =
            |line| with_bugs(&format!("crates/wal/src/a.rs:{line}:7: error"), &bugs, &edited);
        assert_eq!(error(2), "a in wal/a.toml: crates/wal/src/a.rs:2:7: error");
        assert_eq!(error(3), "crates/wal/src/a.rs:3:7: error");
    }
}
