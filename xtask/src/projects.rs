//! The example projects: the packages in `docs/examples/*/`. Their manifests are those of a user's program. Together
//! they are a workspace of their own, so that our crates are built once for all, and their dependencies are not ours.

use crate::programs::Program;
use crate::sh;
use crate::steps::Steps;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where the projects are, below the root of the workspace.
pub(crate) const DIRECTORY: &str = "docs/examples";

/// The project whose `etcd-client` needs `protoc`, and protobuf's own definitions, to build.
const NEEDS_PROTOC: &str = "embedded";

/// The arguments that select all projects which this machine can build.
fn buildable() -> &'static [&'static str] {
    let mut protoc = Command::new("protoc");
    protoc.args(["--descriptor_set_out=/dev/null", "google/protobuf/descriptor.proto"]);
    if sh::capture(&mut protoc).is_ok() { &[] } else { &["--workspace", "--exclude", NEEDS_PROTOC] }
}

/// As [`buildable`], and names the project that is left out.
pub(crate) fn select_buildable(steps: &mut Steps) -> &'static [&'static str] {
    let selection = buildable();
    if !selection.is_empty() {
        skip_for_protoc(steps);
    }
    selection
}

fn skip_for_protoc(steps: &mut Steps) {
    steps.skip("protoc with libprotobuf-dev", &format!("the example {NEEDS_PROTOC}"));
}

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
    let are_all = dir.ends_with(DIRECTORY);
    if !buildable().is_empty() && (are_all || name == NEEDS_PROTOC) {
        skip_for_protoc(steps);
        if !are_all {
            return Vec::new();
        }
    }
    let cargo = |mode| {
        let mut cargo = sh::cargo_sharing_target(root, dir);
        cargo.args(["test", mode]).args(if are_all { buildable() } else { &[] }).args(args);
        cargo
    };
    let programs = steps.build(&name, &mut cargo("--no-run"));
    if are_all || dir.join("src/lib.rs").is_file() {
        steps.run(&format!("documentation: {name}"), &mut cargo("--doc"));
    }
    programs
}

/// Checks the layout of all projects.
pub(crate) fn fmt(root: &Path) -> Result<(), String> {
    check(root, &["fmt", "--check"])
}

/// Runs clippy on all projects. `--locked` also finds a lock file that a change to our crates has made stale.
pub(crate) fn clippy(root: &Path) -> Result<(), String> {
    let options = ["--quiet", "--locked", "--all-targets", "--", "-D", "warnings"];
    check(root, &[&["clippy"], buildable(), &options].concat())
}

/// Runs cargo in the projects' workspace. An error has its output.
fn check(root: &Path, args: &[&str]) -> Result<(), String> {
    let dir = root.join(DIRECTORY);
    if !dir.is_dir() {
        return Ok(());
    }
    let output = sh::capture(sh::cargo_sharing_target(root, &dir).args(args));
    output.map(drop).map_err(|failure| format!("{DIRECTORY}: {failure}"))
}
