//! The wanted breaks: patches to the release's examples and pages.

use super::read;
use crate::{copy, sh};
use std::path::Path;
use std::process::Command;

const DIRECTORY: &str = "tests/shown";
const STEPS: &str = "docs/operate/upgrade.md";

/// The patches of the working tree at `root`, in the order of their names.
fn list(root: &Path) -> Result<Vec<String>, String> {
    let files = copy::directory(&root.join(DIRECTORY))?;
    let paths = files.keys().map(|file| format!("{DIRECTORY}/{}", file.display()));
    Ok(paths.filter(|path| path.ends_with(".patch")).collect())
}

/// Applies the patches to the files in `release`.
pub(super) fn apply(root: &Path, release: &Path) -> Result<(), String> {
    for patch in list(root)? {
        // If git found the repository around `release`, it would skip the patch's files without a word.
        let mut git = Command::new("git");
        git.current_dir(release)
            .env("GIT_CEILING_DIRECTORIES", release.parent().unwrap_or(release));
        sh::capture(git.arg("apply").arg(root.join(&patch)))
            .map_err(|why| format!("{patch} does not apply to the release: {why}"))?;
    }
    Ok(())
}

/// Fails unless the upgrade page has the path of each patch.
pub(super) fn check_steps(root: &Path) -> Result<(), String> {
    let page = read(&root.join(STEPS))?;
    let mut unnamed = list(root)?;
    unnamed.retain(|patch| !page.contains(patch));
    if unnamed.is_empty() {
        return Ok(());
    }
    Err(format!("{STEPS} lacks an upgrade step that names {}", unnamed.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// Applies two patches, of which the second expects the text `between`, and returns the page.
    fn patched(name: &str, between: &str, page: &str) -> Result<String, String> {
        let patch = |from: &str, to: &str| {
            format!(
                "diff --git a/page b/page\n--- a/page\n+++ b/page\n@@ -1 +1 @@\n-{from}\n+{to}\n"
            )
        };
        let fixture = Fixture::empty(name)
            .with("target/release/page", "one\n")
            .with("tests/shown/README.md", "")
            .with("tests/shown/b.patch", &patch(between, "three"))
            .with("tests/shown/a.patch", &patch("one", "two"))
            .with(STEPS, page);
        let release = fixture.root().join("target/release");
        apply(fixture.root(), &release)?;
        check_steps(fixture.root())?;
        read(&release.join("page"))
    }

    const BOTH: &str = "[a](../tests/shown/a.patch), [b](../tests/shown/b.patch)";

    #[test]
    fn patches_are_applied_in_order_also_inside_a_repository() {
        assert_eq!(patched("patches", "two", BOTH), Ok("three\n".to_owned()));
    }

    #[test]
    fn a_patch_needs_its_upgrade_step() {
        let fault = patched("no-step", "two", "tests/shown/a.patch").expect_err("b has none");
        assert_eq!(
            fault,
            "docs/operate/upgrade.md lacks an upgrade step that names tests/shown/b.patch"
        );
    }

    #[test]
    fn a_patch_that_does_not_apply_is_a_fault() {
        let fault = patched("misfit", "other", BOTH).expect_err("the page lacks that line");
        assert!(fault.starts_with("tests/shown/b.patch does not apply"), "{fault}");
    }
}
