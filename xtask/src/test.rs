//! `cargo xtask test [--all | --rest | NAME | MODULE::]`. Each test runs once, and one that fails fails the run. The
//! end says where the time went, and how much ran and what did not.
//!
//! Without an argument it runs the first tier, `--rest` runs the second, and `--all` both. The tiers share one build.
//! A test that takes minutes belongs to `cargo xtask prove`, with a short form here.

use crate::programs::{Kind, Program, README_PROGRAM};
use crate::steps::Steps;
use crate::{matrix, projects, sh};
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

/// The packages of the first tier, without the prefix `oarlock-`: the four libraries with their inner crates, except
/// the simulator, and [`SMOKE`].
const FIRST_TIER: [&str; 12] = [
    "wal",
    "membership",
    "tls",
    "transport",
    "linearizability",
    "logstore",
    "wire",
    "core",
    "admission",
    "sessions",
    "raftnode",
    SMOKE,
];

/// The package that runs three real servers. It also switches on the features with which all tests are built, so every
/// selection includes it. One build serves all tests, with failpoints; `cargo xtask prove features` runs the
/// node's and the server's tests without them.
const SMOKE: &str = "smoke";

const DOCTESTS: [&str; 4] = ["--doc", "--no-fail-fast", "--", "--quiet"];

const LEFT_TO_REST: &str = "left to `cargo xtask test --rest`, which `--all` and `.ci/run` include: the tests of \
                            the simulator, the service, the host and the server, and the data of releases";
const LEFT_TO_FIRST: &str = "left to `cargo xtask test`: the log, membership, the transport and the node, the \
                             README's program, and three servers under `kill -9`";
const LEFT_TO_PROVE: &str = "left to `cargo xtask prove`: single features, the prost codec and the example projects \
                             (`matrix`), more seeds (`long`), and the tests with Kubernetes, Patroni and Prometheus";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = sh::root();
    let mut steps = Steps::new(&root);
    let args: Vec<_> = args.iter().map(String::as_str).collect();

    let left: &[&str] = match args[..] {
        [] => {
            let programs = build_first_tier(&root, &mut steps);
            run_with_doctests(&root, &programs, &first_tier(), &mut steps);
            &[LEFT_TO_REST, LEFT_TO_PROVE]
        }
        ["--rest"] => {
            let mut programs = build_workspace(&root, &mut steps);
            programs.retain(|program| !has_run_in_first_tier(program));
            run_with_doctests(&root, &programs, &second_tier(), &mut steps);
            &[LEFT_TO_FIRST, LEFT_TO_PROVE]
        }
        ["--all"] => {
            let programs = build_workspace(&root, &mut steps);
            run_with_doctests(&root, &programs, &workspace(), &mut steps);
            &[LEFT_TO_PROVE]
        }
        [filter] if filter.contains("::") => {
            let programs = build_workspace(&root, &mut steps);
            steps.run_matching(&programs, &[filter], &[])?;
            &[]
        }
        [name] if !name.starts_with('-') => {
            let programs = build_one(&root, name, &mut steps)?;
            steps.run_with_all_seeds(&programs);
            &[]
        }
        _ => return Err("usage: cargo xtask test [--all | --rest | NAME | MODULE::]".to_owned()),
    };

    steps.conclude_leaving(left)
}

/// Cargo's arguments for the packages of the first tier.
pub(crate) fn first_tier() -> Vec<String> {
    FIRST_TIER.map(|name| format!("--package=oarlock-{name}")).into()
}

/// Cargo's arguments for the other packages, and for [`SMOKE`].
pub(crate) fn second_tier() -> Vec<String> {
    let excluded = FIRST_TIER.iter().filter(|name| **name != SMOKE);
    workspace()
        .into_iter()
        .chain(excluded.map(|name| format!("--exclude=oarlock-{name}")))
        .collect()
}

fn workspace() -> Vec<String> {
    vec!["--workspace".to_owned()]
}

fn has_run_in_first_tier(program: &Program) -> bool {
    let is_selected = FIRST_TIER.iter().any(|name| program.package.ends_with(name));
    is_selected && program.kind != Kind::Binary
}

/// Builds the tests of the first tier, and the programs that they need.
fn build_first_tier(root: &Path, steps: &mut Steps) -> Vec<Program> {
    let mut programs = steps.build("first tier", cargo_test(root, &first_tier()).arg("--no-run"));
    // With an example among the targets, the server gets the features of the tests.
    let mut others = sh::cargo(root);
    others.args(["build", "--workspace", "--bin=oarlock", "--example", README_PROGRAM]);
    programs.extend(steps.build("the server and the README's program", &mut others));
    programs
}

/// Builds the tests, examples and binaries of the workspace.
pub(crate) fn build_workspace(root: &Path, steps: &mut Steps) -> Vec<Program> {
    steps.build("workspace", cargo_test(root, &workspace()).arg("--no-run"))
}

/// Runs `programs`, and beside them the examples in the documentation of `packages`, which use only one processor.
fn run_with_doctests(root: &Path, programs: &[Program], packages: &[String], steps: &mut Steps) {
    steps.run_beside("documentation", cargo_test(root, packages).args(DOCTESTS), |steps| {
        steps.run_side_by_side(programs);
    });
}

fn cargo_test(root: &Path, args: &[impl AsRef<OsStr>]) -> Command {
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
        "raftnode" => programs.extend(matrix::build_with_prost(root, steps)),
        "tests" | SMOKE => {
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
    if !matches!(name, "xtask" | SMOKE) {
        steps.run(&format!("documentation: {name}"), cargo().args(DOCTESTS));
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_tier_skips_only_what_the_first_has_run() {
        let is_first = |package: &str, name: &str, kind| {
            let (name, package) = (name.to_owned(), sh::root().join(package));
            has_run_in_first_tier(&Program { name, path: "unused".into(), package, kind })
        };
        assert!(is_first("crates/core", "core", Kind::Tests));
        assert!(!is_first("crates/core", "helper", Kind::Binary), "later tests may start it");
        assert!(!is_first("crates/service", "service", Kind::Tests));
        assert!(!is_first("crates/sim", "sim", Kind::Tests));
    }

    #[test]
    fn a_name_that_is_no_package_is_refused() {
        for name in ["wall", "docs", ""] {
            let mut steps = Steps::at(sh::root().join("unused"));
            let error = build_one(&sh::root(), name, &mut steps).expect_err(name);
            assert!(error.starts_with("no package is called"), "{error}");
        }
    }
}
