//! The example projects: the packages in `docs/examples/*/`. Each is a workspace of its own with its own lock file, as
//! a user's program is, so `cargo --workspace` does not reach them.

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

/// Builds the tests of the project in `dir`, with `args` for cargo, and runs those in its documentation. `dir` is in the
/// workspace at `root`, or in a copy of it.
pub(crate) fn build(root: &Path, dir: &Path, args: &[&str], steps: &mut Steps) -> Vec<Program> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let cargo = |mode| {
        let mut cargo = sh::cargo_sharing_target(root, dir);
        cargo.args(["test", "--quiet", mode]).args(args);
        cargo
    };
    let programs = steps.build(&name, &mut cargo("--no-run"));
    if dir.join("src/lib.rs").is_file() {
        steps.run(&format!("documentation: {name}"), &mut cargo("--doc"));
    }
    programs
}

/// Runs cargo with `args` in each project. Returns the output of the runs that failed.
pub(crate) fn check(root: &Path, args: &[&str]) -> Vec<String> {
    let failure = |project: &PathBuf| {
        let mut cargo = sh::cargo_sharing_target(root, &root.join(project));
        sh::capture(cargo.args(args)).err().map(|error| format!("{}: {error}", project.display()))
    };
    match find(root) {
        Ok(projects) => projects.iter().filter_map(failure).collect(),
        Err(error) => vec![error],
    }
}
