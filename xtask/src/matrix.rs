//! `cargo xtask prove matrix`: all that needs another build than the workspace's tests. These are single features,
//! raft-rs's prost codec, the API documentation, the generators, and the example projects.

use crate::programs::Program;
use crate::steps::Steps;
use crate::{projects, sh};
use std::path::Path;

/// Features of `tests/api`. Each set builds a crate as a user does, so that no other crate switches features on. Clippy
/// lints that crate too, and the package demands the API that the release had with these features. Two crates share a
/// set only if neither depends on the other.
const ALONE: &[&str] = &[
    "wal",
    "membership,auth",
    "kv",
    "transport",
    "wal-testing,transport-testing",
    "transport-tls",
    "transport-certificates",
    "raftnode-protobuf-codec",
    "raftnode-protobuf-codec,raftnode-wal",
    "raftnode-protobuf-codec,raftnode-testing",
    "raftnode-protobuf-codec,raftnode-tls",
    "raftnode-protobuf-codec,raftnode-metrics",
    "raftnode-protobuf-codec,raftnode-failpoints",
    "grouplog-protobuf-codec,raft-storage-protobuf-codec",
    "openraft-v0_10",
    "openraft-v0_9",
    "host,service",
    "host-tls",
    "host-metrics,service-metrics",
    "service-testing,service-tls",
    "server",
];

/// Selects the node and its inner crates with raft-rs's other codec, which needs a protoc.
pub(crate) const PROST: [&str; 6] = [
    "--package=oarlock-raftnode",
    "--package=oarlock-logstore",
    "--package=oarlock-wire",
    "--package=oarlock-core",
    "--no-default-features",
    "--features=prost-codec,wal,testing",
];

/// Selects all that clippy checks with that codec.
const CLIPPY_WITH_PROST: &[&str] = &[
    "--package=oarlock-raftnode",
    "--package=oarlock-logstore",
    "--package=oarlock-wire",
    "--package=oarlock-core",
    "--package=oarlock-admission",
    "--package=oarlock-sessions",
    "--package=oarlock-sim",
    "--package=oarlock-api",
    "--all-targets",
    "--no-default-features",
    "--features=raftnode-prost-codec,raftnode-wal,raftnode-testing,grouplog-prost-codec",
    "--features=raft-storage-prost-codec",
];

pub(crate) fn run(root: &Path, steps: &mut Steps) {
    for features in ALONE {
        let args = ["--package=oarlock-api", "--no-default-features", "--features", features];
        steps.count(&format!("clippy: {features}"), || sh::clippy(root, &args));
    }
    if sh::has_protoc() {
        steps.count("clippy: prost-codec", || sh::clippy(root, CLIPPY_WITH_PROST));
    } else {
        steps.skip("protoc", "clippy: prost-codec");
    }
    steps.count("rustdoc", || rustdoc(root));
    let generators = ["--package=xtask", "--features=api,codegen"];
    steps.count("clippy: generators", || sh::clippy(root, &generators));
    steps.count("generated code", || check_generated_code(root));
    steps.count("clippy: example projects", || projects::clippy(root));

    let mut programs = build_with_prost(root, steps);
    programs.extend(projects::build(root, &root.join(projects::DIRECTORY), &["--locked"], steps));
    steps.run_side_by_side(&programs);
}

fn rustdoc(root: &Path) -> Result<(), String> {
    let mut cargo = sh::cargo(root);
    cargo.env("RUSTDOCFLAGS", "-Dwarnings").args(["doc", "--quiet", "--no-deps", "--workspace"]);
    sh::run(&mut cargo)
}

/// Fails unless the generated code in the tree is what the generator would write today.
fn check_generated_code(root: &Path) -> Result<(), String> {
    let args = ["run", "--quiet", "--package=xtask", "--features=codegen", "--", "codegen"];
    sh::capture(sh::cargo(root).args(args).arg("--check")).map(drop)
}

/// The tests that convert, store and step entries and messages. `cargo xtask prove features` runs those with threads.
pub(crate) fn build_with_prost(root: &Path, steps: &mut Steps) -> Vec<Program> {
    const NAME: &str = "raftnode with prost-codec";
    if !sh::has_protoc() {
        steps.skip("protoc", NAME);
        return Vec::new();
    }
    let tests = ["--no-run", "--lib", "--test=storage", "--test=core", "--test=allocations"];
    let mut programs = steps.build(NAME, sh::cargo(root).arg("test").args(PROST).args(tests));
    for program in &mut programs {
        program.name += " with prost-codec";
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn broken_doc_links_are_seen() {
        rustdoc(Fixture::package("linked", "//! See [`str`].\n").root()).expect("nothing to say");
        rustdoc(Fixture::package("link", "//! See [`Nothing`].\n").root())
            .expect_err("broken link");
    }

    #[test]
    fn a_generator_that_cannot_run_is_a_fault() {
        let planted = Fixture::package("generator", "//! No xtask here.\n");
        check_generated_code(planted.root()).expect_err("there is no generator");
    }
}
