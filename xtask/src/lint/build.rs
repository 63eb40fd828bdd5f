//! The checks that rustfmt, clippy, rustdoc and the code generator make, over a matrix of features.

use super::Report;
use crate::{projects, sh};
use std::path::Path;

/// One configuration of the workspace that must build without a warning.
struct Lane<'a> {
    name: &'a str,
    args: &'a [&'a str],
}

/// No `--all-features`: raft-rs's two codecs exclude each other. The workspace's lane has the features of the tests.
const MATRIX: &[Lane<'_>] = &[
    Lane { name: "workspace", args: &["--workspace", "--all-targets"] },
    Lane { name: "xtask, generators", args: &["-p", "xtask", "--features", "api,codegen"] },
];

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
    "host,service",
    "host-tls",
    "host-metrics,service-metrics",
    "service-testing,service-tls",
    "server",
];

/// Checked only if a protoc 3.x is installed, which this codec needs to generate its code.
const PROST_LANE: Lane<'_> = Lane {
    name: "raftnode, prost-codec",
    args: &[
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
    ],
};

pub(super) fn fmt(root: &Path) -> Report {
    let mut report = Report::default();
    report.check(sh::capture(sh::cargo(root).args(["fmt", "--all", "--check"])));
    report.faults.extend(projects::check(root, "fmt", &["--check"]));
    report
}

pub(super) fn clippy(root: &Path) -> Report {
    let mut report = Report::default();
    for lane in MATRIX {
        report.check(clippy_lane(root, lane));
    }
    for features in ALONE {
        let args = ["--package=oarlock-api", "--no-default-features", "--features", features];
        report.check(clippy_lane(root, &Lane { name: features, args: &args }));
    }
    if sh::has_protoc() {
        report.check(clippy_lane(root, &PROST_LANE));
    } else {
        report.skip(format!("clippy lane `{}`: needs a protoc 3.x on PATH", PROST_LANE.name));
    }
    report
}

/// Clippy on the example projects. `--locked` also finds a lock file that a change to our crates has made stale.
pub(super) fn clippy_of_projects(root: &Path) -> Report {
    let args = ["--quiet", "--locked", "--all-targets", "--", "-D", "warnings"];
    projects::check(root, "clippy", &args).into_iter().collect()
}

fn clippy_lane(root: &Path, lane: &Lane<'_>) -> Result<(), String> {
    println!("lint clippy: {}", lane.name);
    sh::run(
        sh::cargo(root).args(["clippy", "--quiet"]).args(lane.args).args(["--", "-D", "warnings"]),
    )
    .map_err(|error| format!("lane `{}`: {error}", lane.name))
}

/// Builds the documentation with the `testing` features, which docs.rs also switches on.
pub(super) fn rustdoc(root: &Path) -> Report {
    let mut report = Report::default();
    report.check(rustdoc_with(root, &["--workspace", "--features", sh::TESTING]));
    report
}

fn rustdoc_with(root: &Path, args: &[&str]) -> Result<(), String> {
    let mut command = sh::cargo(root);
    command.env("RUSTDOCFLAGS", "-Dwarnings").args(["doc", "--quiet", "--no-deps"]).args(args);
    sh::run(&mut command)
}

/// The generated code in the tree is what the generator would write today.
pub(super) fn codegen(root: &Path) -> Report {
    let mut report = Report::default();
    let args =
        ["run", "--quiet", "-p", "xtask", "--features", "codegen", "--", "codegen", "--check"];
    report.check(sh::capture(sh::cargo(root).args(args)));
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    const PLAIN: Lane<'_> = Lane { name: "planted", args: &["--all-targets"] };

    #[test]
    fn clean_code_passes() {
        let planted =
            Fixture::package("clean", "//! Clean.\n\n/// Two.\npub fn two() -> u32 {\n    2\n}\n");
        assert_eq!(fmt(planted.root()).faults, Vec::<String>::new());
        rustdoc_with(planted.root(), &[]).expect("nothing to say");
        clippy_lane(planted.root(), &PLAIN).expect("nothing to say");
    }

    #[test]
    fn bad_layout_is_seen() {
        let planted = Fixture::package("layout", "//! Layout.\nfn  main ( ) { }\n");
        assert_eq!(fmt(planted.root()).faults.len(), 1);
    }

    #[test]
    fn clippy_warnings_are_seen() {
        let planted = Fixture::package(
            "warning",
            "//! W.\n\n/// One.\npub fn one() -> u32 {\n    return 1;\n}\n",
        );
        clippy_lane(planted.root(), &PLAIN).expect_err("needless_return");
    }

    #[test]
    fn layout_and_warnings_of_an_example_project_are_seen() {
        let manifest = "[package]\nname = 'a'\nversion = '0.0.0'\nedition = '2024'\n";
        let lock = "version = 4\n[[package]]\nname = 'a'\nversion = '0.0.0'\n";
        let planted = Fixture::package("projects", "//! Clean.\n")
            .with("docs/examples/README.md", "Not a project.\n")
            .with("docs/examples/a/Cargo.toml", manifest)
            .with("docs/examples/Cargo.toml", "[workspace]\nresolver = '3'\nmembers = ['a']\n")
            .with("docs/examples/Cargo.lock", lock)
            .with("docs/examples/a/src/lib.rs", "pub fn one() -> u32 { return 1; }\n");
        assert_eq!(fmt(planted.root()).faults.len(), 1);
        let faults = clippy_of_projects(planted.root()).faults;
        assert!(matches!(&faults[..], [fault] if fault.contains("needless_return")), "{faults:?}");
    }

    #[test]
    fn broken_doc_links_are_seen() {
        let planted = Fixture::package("link", "//! See [`Nothing`].\n");
        rustdoc_with(planted.root(), &[]).expect_err("broken link");
    }

    #[test]
    fn a_generator_that_cannot_run_is_a_fault() {
        let planted = Fixture::package("generator", "//! No xtask here.\n");
        assert_eq!(codegen(planted.root()).faults.len(), 1);
    }
}
