//! The example projects: the packages in `docs/examples/*/`. Each is a workspace of its own with its own lock file, as
//! a user's program is, so `cargo --workspace` does not reach them.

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

/// Runs `cargo test` with `args` in each project below `tree`, which is the workspace at `root` or a copy of it.
pub(crate) fn test(root: &Path, tree: &Path, args: &[&str], steps: &mut Steps) {
    let projects = match find(tree) {
        Ok(projects) => projects,
        Err(error) => return steps.count("example projects", || Err(error)),
    };
    for project in projects {
        let mut cargo = sh::cargo_sharing_target(root, &tree.join(&project));
        steps.run(&project.to_string_lossy(), cargo.args(["test", "--no-fail-fast"]).args(args));
    }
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
