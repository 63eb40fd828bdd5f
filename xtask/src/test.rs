//! `cargo xtask test [--rest | NAME]`. Each test runs once, and one that fails fails the run. The end says where the
//! time went, and how much ran and what did not.
//!
//! Without an argument it builds the workspace once, and runs all its tests, the costly ones with few seeds. `--rest`
//! runs what that leaves out. A test that takes minutes belongs to `cargo xtask prove`, with a short form here.

use crate::programs::Program;
use crate::steps::{Seeds, Steps};
use crate::{projects, sh};
use std::path::Path;
use std::process::Command;

/// The features with which the workspace's tests are built. One build serves all, so failpoints are compiled in;
/// `cargo xtask prove features` runs the node's and the server's tests without them.
pub(crate) const FEATURES: &str = "oarlock-wal/testing,oarlock-transport/testing,\
                                   oarlock-raftnode/testing,oarlock-server/failpoints";

/// Selects the node and its inner crates with raft-rs's other codec, which needs a protoc 3.x.
pub(crate) const PROST: [&str; 6] = [
    "--package=oarlock-raftnode",
    "--package=oarlock-logstore",
    "--package=oarlock-wire",
    "--package=oarlock-core",
    "--no-default-features",
    "--features=prost-codec,wal,testing",
];

/// Selects all tests of the workspace.
const WORKSPACE: [&str; 3] = ["--workspace", "--features", FEATURES];

/// What the run without an argument leaves to other commands.
const LEFT: [&str; 2] = [
    "left to `cargo xtask test --rest`, which `.ci/run` calls: the other seeds, the prost codec, the example projects",
    "left to `cargo xtask prove`: the long runs, and the tests with Kubernetes, Patroni and Prometheus",
];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = sh::root();
    let mut steps = Steps::new(&root);
    match args {
        [] => {
            let programs = build("workspace", || cargo_for_workspace(&root), &mut steps);
            steps.run_workspace(&programs, Seeds::Few, &[]);
            return steps.conclude_leaving(&LEFT);
        }
        [arg] if arg == "--rest" => run_rest(&root, &mut steps),
        [name] => {
            let programs = build_one(&root, name, &mut steps)?;
            steps.run_side_by_side(&programs);
        }
        _ => {
            return Err(
                "usage: cargo xtask test [--rest | NAME]; `cargo test` takes filters".to_owned()
            );
        }
    }
    steps.conclude()
}

/// Runs the seeded tests with all their seeds, on the same build as before; the other codec; and the example projects.
fn run_rest(root: &Path, steps: &mut Steps) {
    let workspace = steps.build("workspace", cargo_for_workspace(root).arg("--no-run"));
    let mut others = build_with_prost(root, steps);
    others.extend(projects::build(root, &root.join(projects::DIRECTORY), &["--locked"], steps));
    steps.run_workspace(&workspace, Seeds::All, &others);
}

/// `cargo test` for the whole workspace. Unless the environment asks for them, it has neither incremental caches nor
/// line tables: with so many test binaries, both cost time and disk space.
fn cargo_for_workspace(root: &Path) -> Command {
    let mut cargo = cargo_test(root, &WORKSPACE);
    for name in ["CARGO_INCREMENTAL", "CARGO_PROFILE_DEV_DEBUG"] {
        if std::env::var_os(name).is_none() {
            cargo.env(name, "0");
        }
    }
    cargo
}

fn cargo_test(root: &Path, args: &[&str]) -> Command {
    let mut cargo = sh::cargo(root);
    cargo.arg("test").args(args);
    cargo
}

/// Builds the tests of the crate, the package of tests or the example project in the directory called `name`.
fn build_one(root: &Path, name: &str, steps: &mut Steps) -> Result<Vec<Program>, String> {
    let name = name.trim_start_matches("oarlock-");
    let is_package =
        |dir: &Path| dir.file_name() == Some(name.as_ref()) && dir.join("Cargo.toml").is_file();
    let project = root.join(projects::DIRECTORY).join(name);
    if is_package(&project) {
        return Ok(projects::build(root, &project, &["--locked"], steps));
    }
    let dirs = ["crates", "tests", ""].map(|parent| root.join(parent).join(name));
    let Some(dir) = dirs.iter().find(|dir| is_package(dir)) else {
        return Err(format!(
            "no package is called {name}: name a directory in crates/ (such as `wal`) or in {}/, or `tests` or `xtask`",
            projects::DIRECTORY
        ));
    };
    let manifest = dir.join("Cargo.toml");
    let manifest = manifest.to_string_lossy();
    let mut args = vec!["--manifest-path", &manifest];
    if matches!(name, "raftnode" | "server") {
        args.extend(["--features", "failpoints"]);
    }
    let mut programs = build(name, || cargo_test(root, &args), steps);
    match name {
        "raftnode" => programs.extend(build_with_prost(root, steps)),
        "tests" => {
            let servers = ["build", "--package=oarlock-server", "--features=failpoints"];
            programs.extend(steps.build("servers", sh::cargo(root).args(servers)));
        }
        _ => {}
    }
    Ok(programs)
}

/// Builds the tests, examples and binaries that `cargo` selects, and runs the examples in their documentation.
fn build(name: &str, cargo: impl Fn() -> Command, steps: &mut Steps) -> Vec<Program> {
    let programs = steps.build(name, cargo().arg("--no-run"));
    if name != "xtask" {
        let args = ["--doc", "--no-fail-fast", "--", "--quiet"];
        steps.run(&format!("documentation: {name}"), cargo().args(args));
    }
    programs
}

/// The tests that convert, store and step entries and messages. `cargo xtask prove features` runs those with threads.
fn build_with_prost(root: &Path, steps: &mut Steps) -> Vec<Program> {
    const NAME: &str = "raftnode with prost-codec";
    if !sh::has_protoc() {
        steps.skip("protoc 3.x", NAME);
        return Vec::new();
    }
    let tests = ["--no-run", "--lib", "--test=storage", "--test=core"];
    let mut programs = steps.build(NAME, cargo_test(root, &PROST).args(tests));
    programs.iter_mut().for_each(|program| program.name += " with prost-codec");
    programs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_no_package_is_refused() {
        for name in ["wall", "docs", ""] {
            let mut steps = Steps::at(sh::root().join("unused"));
            let error = build_one(&sh::root(), name, &mut steps).expect_err(name);
            assert!(error.starts_with("no package is called"), "{error}");
        }
    }
}
