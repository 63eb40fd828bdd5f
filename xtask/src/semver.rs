//! `cargo xtask semver`: cargo-semver-checks compares the public API of each library with the latest release.

use crate::{RELEASES, sh};
use std::path::Path;
use std::process::Command;

/// The latest release. It keeps the API of those before it.
const BASELINE: &str = RELEASES[RELEASES.len() - 1];

const TOOL: &str = "cargo-semver-checks";

/// The libraries of that release, with the features they had then. Each crate is also compared without optional
/// features, since an item that moves behind a feature breaks its users.
///
/// The tool takes a re-export from another crate for a removal, so `oarlock-raftnode`, `oarlock-host`,
/// `oarlock-server` and their inner crates are left to `tests/api`, which names every item of the release.
const COMPARISONS: &[(&str, &[&str])] = &[
    ("oarlock-wal", &[]),
    ("oarlock-wal", &["testing"]),
    ("oarlock-membership", &[]),
    ("oarlock-auth", &[]),
    ("oarlock-kv", &[]),
    ("oarlock-transport", &[]),
    ("oarlock-transport", &["tls"]),
    ("oarlock-transport", &["testing", "tls", "certificates"]),
    ("oarlock-grouplog", &["protobuf-codec"]),
    ("oarlock-raft-storage", &["protobuf-codec"]),
    ("oarlock-openraft", &["v0_10"]),
    ("oarlock-openraft", &["v0_9"]),
    ("oarlock-service", &[]),
    ("oarlock-service", &["testing", "tls", "metrics"]),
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
        println!("step: semver of {package} {features:?}");
        failures.extend(sh::run(&mut comparison(&root, package, features)).err());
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
