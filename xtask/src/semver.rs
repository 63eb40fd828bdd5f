//! `cargo xtask semver`: cargo-semver-checks compares the public API of each library with the latest release.

use crate::{RELEASES, sh};
use std::path::Path;
use std::process::Command;

/// The latest release. It keeps the API of those before it.
const BASELINE: &str = RELEASES[RELEASES.len() - 1];

const TOOL: &str = "cargo-semver-checks";

/// The codec of raft-rs that needs a protoc 3.x to build.
const PROST_CODEC: &str = "prost-codec";

/// The libraries of that release, with the features they had then. Each crate is also compared without optional
/// features, since an item that moves behind a feature breaks its users. The features are listed because the tool would
/// otherwise switch on all of them, and raft-rs's two codecs exclude each other.
///
/// The tool does not follow re-exports from other crates. `tests/api` does.
const COMPARISONS: &[(&str, &[&str])] = &[
    ("oarlock-wal", &[]),
    ("oarlock-wal", &["testing"]),
    ("oarlock-membership", &[]),
    ("oarlock-kv", &[]),
    ("oarlock-transport", &[]),
    ("oarlock-transport", &["tls"]),
    ("oarlock-transport", &["testing", "tls", "certificates"]),
    ("oarlock-raftnode", &["protobuf-codec"]),
    ("oarlock-raftnode", &["protobuf-codec", "wal", "testing", "tls", "failpoints"]),
    ("oarlock-raftnode", &[PROST_CODEC, "wal"]),
    ("oarlock-server", &[]),
];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    if !args.is_empty() {
        return Err("usage: cargo xtask semver".to_owned());
    }
    if sh::find(TOOL).is_none() {
        return skip(TOOL, "semver");
    }
    let root = sh::root();
    let mut failures = Vec::new();
    for (package, features) in COMPARISONS {
        let name = format!("semver of {package} {features:?}");
        let outcome = if features.contains(&PROST_CODEC) && !sh::has_protoc() {
            skip("protoc 3.x", &name)
        } else {
            println!("step: {name}");
            sh::run(&mut comparison(&root, package, features))
        };
        failures.extend(outcome.err());
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

fn comparison(root: &Path, package: &str, features: &[&str]) -> Command {
    let mut cargo = sh::cargo(root);
    cargo.args(["semver-checks", "--package", package, "--baseline-rev", BASELINE]);
    // `minor` allows additions and deprecations and no breaking change, whatever the version numbers are.
    cargo.args(["--release-type", "minor", "--only-explicit-features"]);
    cargo.args(features.iter().flat_map(|feature| ["--features", feature]));
    cargo
}

fn skip(tool: &str, name: &str) -> Result<(), String> {
    if sh::forbids_skips() {
        return Err(format!("{name} needs {tool}, and OARLOCK_REQUIRE=all allows no skips"));
    }
    println!("skipped for want of {tool}: {name}");
    Ok(())
}
