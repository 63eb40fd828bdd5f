//! The example projects: the packages in `docs/examples/*/`. Their manifests are those of a user's program. Together
//! they are a workspace of their own, so that our crates are built once for all, and their dependencies are not ours.

use crate::programs::Program;
use crate::sh;
use crate::steps::Steps;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Where the projects are, below the root of the workspace.
pub(crate) const DIRECTORY: &str = "docs/examples";

/// The directories of the projects, relative to `root` and sorted.
pub(crate) fn find(root: &Path) -> Result<Vec<PathBuf>, String> {
    let parent = root.join(DIRECTORY);
    let entries = match fs::read_dir(&parent) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(sh::io_error(&parent))?,
    };
    let mut projects = Vec::new();
    for entry in entries {
        let entry = entry.map_err(sh::io_error(&parent))?;
        if entry.path().join("Cargo.toml").is_file() {
            projects.push(Path::new(DIRECTORY).join(entry.file_name()));
        }
    }
    projects.sort();
    Ok(projects)
}

/// Builds the tests of the project in `dir`, or of all if it is their parent, and runs those in the documentation.
/// `dir` is in the workspace at `root`, or in a copy of it.
pub(crate) fn build(root: &Path, dir: &Path, args: &[&str], steps: &mut Steps) -> Vec<Program> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let cargo = |mode| {
        let mut cargo = sh::cargo_sharing_target(root, dir);
        cargo.args(["test", "--quiet", mode]).args(args);
        cargo
    };
    let programs = steps.build(&name, &mut cargo("--no-run"));
    if dir.ends_with(DIRECTORY) || dir.join("src/lib.rs").is_file() {
        steps.run(&format!("documentation: {name}"), &mut cargo("--doc"));
    }
    programs
}

/// Runs cargo with `args` on all projects. Returns its output if it fails.
pub(crate) fn check(root: &Path, args: &[&str]) -> Option<String> {
    let dir = root.join(DIRECTORY);
    if !dir.is_dir() {
        return None;
    }
    let failure = sh::capture(sh::cargo_sharing_target(root, &dir).args(args)).err()?;
    Some(format!("{DIRECTORY}: {failure}"))
}
