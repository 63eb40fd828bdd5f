//! `cargo xtask upgrade --from COMMIT`: builds the server of an earlier commit below `target/upgrade`, and upgrades
//! three members from it to this one under load. The steps are in `oarlock-tests` (`tests/src/upgrade.rs`).

use crate::sh;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const USAGE: &str = "usage: cargo xtask upgrade --from COMMIT [--seed N]";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let (commit, seed) = match args {
        [from, commit] if from == "--from" => (commit, None),
        [from, commit, flag, seed] if from == "--from" && flag == "--seed" => (commit, Some(seed)),
        _ => return Err(USAGE.to_owned()),
    };
    let root = sh::root();
    let old = build_old(&root, commit, Profile::Dev)?;
    sh::run(sh::cargo(&root).args(["build", "--package", "oarlock-server", "--bin", "oarlock"]))?;
    let new = sh::target_dir(&root).join("debug/oarlock");
    let tool = ["run", "--quiet", "--package", "oarlock-tests", "--bin", "upgrade", "--"];
    sh::run(sh::cargo(&root).args(tool).arg(old).arg(new).args(seed))
}

/// How a server is built.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Profile {
    Dev,
    Release,
}

/// Returns the server binary of `commit`. The first call unpacks the sources and builds it.
pub(crate) fn build_old(root: &Path, commit: &str, profile: Profile) -> Result<PathBuf, String> {
    let (profile, built, name) = match profile {
        Profile::Dev => ("dev", "debug", "oarlock"),
        Profile::Release => ("release", "release", "oarlock-release"),
    };
    let full = ["rev-parse", "--verify", "--quiet", "--short=12", &format!("{commit}^{{commit}}")];
    let commit = sh::capture(Command::new("git").current_dir(root).args(full)).map_err(|_| {
        format!("{commit} is no commit of this repository; a shallow clone lacks the older ones")
    })?;
    let commit = commit.trim();
    let all = sh::target_dir(root).join("upgrade");
    let (sources, binary) = (all.join(commit).join("src"), all.join(commit).join(name));
    if binary.is_file() {
        return Ok(binary);
    }
    let failed = |what: &Path| {
        let what = what.display().to_string();
        move |error| format!("{what}: {error}")
    };
    fs::create_dir_all(&sources).map_err(failed(&sources))?;
    let mut archive = Command::new("git");
    archive.current_dir(root).args(["archive", commit]).stdout(Stdio::piped());
    let mut archive = archive.spawn().map_err(|error| format!("cannot run git: {error}"))?;
    let packed = archive.stdout.take().ok_or("git archive has no output")?;
    sh::run(Command::new("tar").arg("-x").current_dir(&sources).stdin(packed))?;
    if !archive.wait().is_ok_and(|status| status.success()) {
        return Err(format!("git archive {commit} failed"));
    }
    let build = all.join("build");
    let args =
        ["build", "--locked", "--package", "oarlock-server", "--bin", "oarlock", "--profile"];
    sh::run(sh::cargo(&sources).env("CARGO_TARGET_DIR", &build).args(args).arg(profile))?;
    fs::copy(build.join(built).join("oarlock"), &binary).map_err(failed(&binary))?;
    Ok(binary)
}
