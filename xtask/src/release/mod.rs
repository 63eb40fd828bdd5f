//! `cargo xtask release`: tests the crates from their tarballs, or publishes them. See `docs/releasing.md`.
//!
//! A tarball has no files from outside its crate and no dev-dependencies that have only a path, so code that builds in
//! the checkout may fail there.

mod packages;
mod publish;
mod tarballs;

use crate::steps::Steps;
use crate::{projects, sh};
use packages::Package;
use std::path::Path;

const USAGE: &str = "\
usage: cargo xtask release --dry-run | --publish

  --dry-run  tests the crates from their tarballs, and uploads nothing
  --publish  uploads the tagged commit's crates to crates.io; run it again to resume

docs/releasing.md has the steps of a release.";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let root = sh::root();
    let registry = publish::Registry { name: "crates-io", cargo: &|| sh::cargo(&root) };
    match args {
        [arg] if arg == "--dry-run" => dry_run(&root),
        [arg] if arg == "--publish" => publish::workspace(&root, &registry, &publish::SystemClock),
        _ => Err(USAGE.to_owned()),
    }
}

fn dry_run(root: &Path) -> Result<(), String> {
    let packages = packages::published(root)?;
    let unpacked = tarballs::pack_and_unpack(root, &packages)?;
    let mut steps = Steps::at(unpacked.join("skipped-tests.txt"));
    for package in &packages {
        try_package(root, &unpacked, package, &mut steps);
    }
    // Not `--locked`: cargo notes in the lock file which of our crates a project does not use. The versions stay.
    for project in projects::find(&unpacked)? {
        let programs = projects::build(root, &unpacked.join(project), &[], &mut steps);
        steps.run_with_all_seeds(&programs);
    }
    steps.conclude()
}

/// Builds one package, checks that its tests compile, and runs its examples. Cargo is given one package at a time, so
/// that no sibling switches on a feature that the package forgot to ask for.
fn try_package(root: &Path, unpacked: &Path, package: &Package, steps: &mut Steps) {
    let name = &package.name;
    let cargo = |args: &[&str]| {
        let mut cargo = sh::cargo_sharing_target(root, unpacked);
        cargo.args(args).args(["--quiet", "--package", name]);
        cargo
    };
    steps.count(&format!("{name} builds"), || sh::run(&mut cargo(&["build"])));
    steps.count(&format!("{name}: tests compile"), || {
        sh::run(&mut cargo(&["check", "--all-targets"]))
    });
    for (features, examples) in package.examples_by_features() {
        let mut build = cargo(&["build", "--features", &features]);
        build.args(examples.iter().flat_map(|example| ["--example", example]));
        let programs = steps.build(&format!("{name}: {}", examples.join(", ")), &mut build);
        steps.run_with_all_seeds(&programs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn nothing_happens_without_exactly_one_mode() {
        assert_eq!(run(&[]), Err(USAGE.to_owned()));
        assert_eq!(run(&["--dry-run".into(), "wal".into()]), Err(USAGE.to_owned()));
    }

    /// A workspace with one crate, its example, and an example project that uses the crate.
    fn workspace() -> Fixture {
        let package = |name: &str| {
            format!("[package]\nname = '{name}'\nversion = '0.1.0'\nedition = '2024'\n")
        };
        let project = package("user")
            + "[workspace]\n[dependencies]\noarlock-a = { path = '../../../crates/a', version = '0.1.0' }\n";
        Fixture::empty("release")
            .with(".gitignore", "target\n")
            .with("Cargo.toml", "[workspace]\nresolver = '3'\nmembers = ['crates/a']\n")
            .with("Cargo.lock", "version = 4\n[[package]]\nname = 'oarlock-a'\nversion = '0.1.0'\n")
            .with("crates/a/Cargo.toml", &package("oarlock-a"))
            .with("crates/a/src/lib.rs", "pub const ANSWER: i32 = 0;\n")
            .with(
                "crates/a/examples/exits.rs",
                "fn main() { std::process::exit(oarlock_a::ANSWER) }\n",
            )
            .with("docs/examples/user/Cargo.toml", &project)
            .with(
                "docs/examples/user/src/main.rs",
                "#[test]\nfn zero() { assert_eq!(oarlock_a::ANSWER, 0) }\n",
            )
    }

    #[test]
    fn a_second_run_sees_a_broken_test_example_and_project() {
        let healthy = workspace();
        dry_run(healthy.root()).expect("nothing is broken yet");
        let source = "pub const ANSWER: i32 = 1;\n\
                      #[cfg(test)]\nconst _: &str = include_str!(\"../../../outside.txt\");\n";
        let broken = healthy.with("outside.txt", "").with("crates/a/src/lib.rs", source);
        let error = dry_run(broken.root()).expect_err("three steps fail");
        for step in ["oarlock-a: tests compile", "oarlock-a, exits", "user, user: zero"] {
            assert!(error.contains(step), "{step} is missing in: {error}");
        }
        assert!(!error.contains("oarlock-a builds"), "{error}");
    }
}
