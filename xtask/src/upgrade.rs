//! `cargo xtask upgrade`: builds the server of each release, or of one earlier commit, below `target/upgrade`, and
//! upgrades three members from it to this one under load. The steps are in `oarlock-tests` (`tests/src/upgrade.rs`).

use crate::{RELEASES, sh};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const USAGE: &str = "usage: cargo xtask upgrade [--from COMMIT] [--seed N]";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let (mut commits, mut seed) = (RELEASES.to_vec(), None);
    for option in args.chunks(2) {
        match option {
            [flag, commit] if flag == "--from" => commits = vec![commit],
            [flag, number] if flag == "--seed" => seed = Some(number),
            _ => return Err(USAGE.to_owned()),
        }
    }
    let root = sh::root();
    sh::run(sh::cargo(&root).args(["build", "--package", "oarlock-server", "--bin", "oarlock"]))?;
    let new = sh::target_dir(&root).join("debug/oarlock");
    let tool = ["run", "--quiet", "--package", "oarlock-tests", "--bin", "upgrade", "--"];
    for commit in commits {
        println!("upgrade from {commit}");
        let old = build_old(&root, commit, "dev")?;
        sh::run(sh::cargo(&root).args(tool).arg(old).arg(&new).args(seed))?;
    }
    Ok(())
}

/// Returns the server binary of `commit`, in cargo's `profile`. The first call builds it.
pub(crate) fn build_old(root: &Path, commit: &str, profile: &str) -> Result<PathBuf, String> {
    let built = if profile == "dev" { "debug" } else { profile };
    let sources = unpack(root, commit)?;
    let binary = sources.with_file_name(format!("oarlock-{profile}"));
    if binary.is_file() {
        return Ok(binary);
    }
    let build = sh::target_dir(root).join("upgrade/build");
    let args =
        ["build", "--locked", "--package", "oarlock-server", "--bin", "oarlock", "--profile"];
    sh::run(sh::cargo(&sources).env("CARGO_TARGET_DIR", &build).args(args).arg(profile))?;
    fs::copy(build.join(built).join("oarlock"), &binary).map_err(sh::io_error(&binary))?;
    Ok(binary)
}

/// Unpacks the sources of `commit` into `target/upgrade/COMMIT/src`, and returns that directory.
pub(crate) fn unpack(root: &Path, commit: &str) -> Result<PathBuf, String> {
    let full = ["rev-parse", "--verify", "--quiet", "--short=12", &format!("{commit}^{{commit}}")];
    let commit = sh::capture(Command::new("git").current_dir(root).args(full)).map_err(|_| {
        format!("{commit} is no commit of this repository; a shallow clone lacks the older ones")
    })?;
    let commit = commit.trim();
    let sources = sh::target_dir(root).join("upgrade").join(commit).join("src");
    fs::create_dir_all(&sources).map_err(sh::io_error(&sources))?;
    let mut archive = Command::new("git");
    archive.current_dir(root).args(["archive", commit]).stdout(Stdio::piped());
    let mut archive = archive.spawn().map_err(|error| format!("cannot run git: {error}"))?;
    let packed = archive.stdout.take().ok_or("git archive has no output")?;
    // `-m` dates the files now. Commits share a target directory, where cargo would take older files for built.
    sh::run(Command::new("tar").arg("-xm").current_dir(&sources).stdin(packed))?;
    if !archive.wait().is_ok_and(|status| status.success()) {
        return Err(format!("git archive {commit} failed"));
    }
    Ok(sources)
}
