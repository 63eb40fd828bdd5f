//! `cargo xtask test [NAME]`: every behaviour, or that of one package. Each test runs once, and one that fails fails
//! the run. The end says where the time went, and how much ran and what did not.
//!
//! A test that takes minutes belongs to `cargo xtask prove`, with a short form here.

use crate::programs::Program;
use crate::steps::Steps;
use crate::{projects, sh};
use std::path::Path;

/// The features with which the workspace's tests are built. One build serves all, so failpoints are compiled in;
/// `cargo xtask prove features` runs the node's and the server's tests without them.
pub(crate) const FEATURES: &str = "oarlock-wal/testing,oarlock-transport/testing,\
                                   oarlock-raftnode/testing,oarlock-server/failpoints";

/// Selects the node with raft-rs's other codec, which needs a protoc 3.x.
pub(crate) const PROST: [&str; 3] =
    ["--package=oarlock-raftnode", "--no-default-features", "--features=prost-codec,wal,testing"];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = sh::root();
    let mut steps = Steps::new(&root);
    let programs = match args {
        [] => build_all(&root, &mut steps),
        [name] => build_one(&root, name, &mut steps)?,
        _ => return Err("usage: cargo xtask test [NAME]; `cargo test` takes filters".to_owned()),
    };
    steps.run_side_by_side(&programs);
    steps.conclude()
}

fn build_all(root: &Path, steps: &mut Steps) -> Vec<Program> {
    let mut programs = build(root, "workspace", &["--workspace", "--features", FEATURES], steps);
    programs.extend(build_with_prost(root, steps));
    programs.extend(projects::build(root, &root.join(projects::DIRECTORY), &["--locked"], steps));
    programs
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
    let mut programs = build(root, name, &args, steps);
    match name {
        "raftnode" => programs.extend(build_with_prost(root, steps)),
        "tests" => {
            let servers = ["build", "--quiet", "--package=oarlock-server", "--features=failpoints"];
            programs.extend(steps.build("servers", sh::cargo(root).args(servers)));
        }
        _ => {}
    }
    Ok(programs)
}

/// Builds the tests, examples and binaries that `args` select, and runs the examples in their documentation.
fn build(root: &Path, name: &str, args: &[&str], steps: &mut Steps) -> Vec<Program> {
    let cargo = |mode| {
        let mut cargo = sh::cargo(root);
        cargo.args(["test", "--quiet", mode]).args(args);
        cargo
    };
    let programs = steps.build(name, &mut cargo("--no-run"));
    if name != "xtask" {
        steps.run(&format!("documentation: {name}"), cargo("--doc").arg("--no-fail-fast"));
    }
    programs
}

/// The tests that convert and store entries and messages. `cargo xtask prove features` runs those of the core.
fn build_with_prost(root: &Path, steps: &mut Steps) -> Vec<Program> {
    const NAME: &str = "raftnode with prost-codec";
    if !sh::has_protoc() {
        steps.skip("protoc 3.x", NAME);
        return Vec::new();
    }
    let mut cargo = sh::cargo(root);
    cargo.args(["test", "--quiet", "--no-run"]).args(PROST).arg("--test=storage");
    let mut programs = steps.build(NAME, &mut cargo);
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
