//! The checks that rustfmt and clippy make on the workspace, with the features of its tests.

use super::Report;
use crate::{projects, sh};
use std::path::Path;

pub(super) fn fmt(root: &Path) -> Report {
    let mut report = Report::default();
    report.check(sh::capture(sh::cargo(root).args(["fmt", "--all", "--check"])));
    report.check(projects::fmt(root));
    report
}

/// No `--all-features`: raft-rs's two codecs exclude each other. `cargo xtask prove matrix` has the other sets.
pub(super) fn clippy(root: &Path) -> Report {
    sh::clippy(root, &["--workspace", "--all-targets"]).err().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn clean_code_passes() {
        let planted =
            Fixture::package("clean", "//! Clean.\n\n/// Two.\npub fn two() -> u32 {\n    2\n}\n");
        assert_eq!(fmt(planted.root()).faults, Vec::<String>::new());
        assert_eq!(clippy(planted.root()).faults, Vec::<String>::new());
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
        assert_eq!(clippy(planted.root()).faults.len(), 1, "needless_return");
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
        let fault = projects::clippy(planted.root()).expect_err("a warning");
        assert!(fault.contains("needless_return"), "{fault}");
    }
}
