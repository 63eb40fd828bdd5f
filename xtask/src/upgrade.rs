//! `cargo xtask upgrade`: builds a server, a host and a service from each release, or from one earlier commit, below
//! `target/upgrade`, and upgrades three of each to this version under load. The steps are in `oarlock-tests`
//! (`tests/src/upgrade.rs`).

use crate::{RELEASES, sh};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const USAGE: &str = "usage: cargo xtask upgrade [--from COMMIT] [--seed N]";

/// A member program in `tests/programs/upgrade`.
struct Member {
    name: &'static str,
    /// The crate that it uses.
    library: &'static str,
    /// The first release against which it runs.
    since: &'static str,
    /// The flag that chooses its steps.
    steps: &'static str,
}

const MEMBERS: [Member; 3] = [
    Member { name: "host", library: "host", since: "6f79430", steps: "--library" },
    Member { name: "service", library: "service", since: "6f79430", steps: "--library" },
    Member { name: "splits", library: "host", since: "6b65bdc", steps: "--splits" },
];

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
    let mut build = sh::cargo(&root);
    build.args(["build", "--workspace", "--bin=oarlock", "--bin=upgrade"]);
    sh::run(build.args(MEMBERS.map(|member| format!("--bin=upgrade-{}", member.name))))?;

    // A failure with one release must not hide how the others fare.
    let mut faults = Vec::new();
    for commit in commits {
        if let Err(why) = upgrade_from(&root, commit, seed) {
            faults.push(format!("upgrade from {commit}: {why}"));
        }
    }
    if faults.is_empty() { Ok(()) } else { Err(faults.join("\n")) }
}

/// Upgrades the server of `commit`, and each of the [`MEMBERS`] that runs against it.
fn upgrade_from(root: &Path, commit: &str, seed: Option<&String>) -> Result<(), String> {
    let new = |name: &str| sh::target_dir(root).join("debug").join(name);
    println!("upgrade of the server from {commit}");
    let old = build_old(root, commit, "dev")?;
    sh::run(Command::new(new("upgrade")).args([old, new("oarlock")]).args(seed))?;

    for (Member { name, steps, .. }, old) in build_old_members(root, commit)? {
        println!("upgrade of the program `{name}` from {commit}");
        let programs = [old, new(&format!("upgrade-{name}"))];
        sh::run(Command::new(new("upgrade")).arg(steps).args(programs))?;
    }
    Ok(())
}

/// Returns the binary of each of the [`MEMBERS`] that runs against `commit`. The first call builds them.
fn build_old_members(root: &Path, commit: &str) -> Result<Vec<(Member, PathBuf)>, String> {
    let sources = unpack(root, commit)?;
    let build = sh::target_dir(root).join("upgrade/build");
    let mut cargo = sh::cargo(&sources);
    // With the server selected, most dependencies have the features with which they are built already.
    cargo.env("CARGO_TARGET_DIR", &build).args(["build", "--locked", "--package=oarlock-server"]);

    let mut members = Vec::new();
    for member in MEMBERS {
        if !is_ancestor(root, member.since, commit)? {
            continue;
        }

        // As a binary of the old crate, the program needs no change to a manifest or to the lock file.
        let (library, name) = (member.library, format!("upgrade-{}", member.name));
        let dir = sources.join(format!("crates/{library}/src/bin/{name}"));
        fs::create_dir_all(&dir).map_err(sh::io_error(&dir))?;
        for (from, to) in [(member.name, "main.rs"), ("serve", "serve.rs")] {
            let from = root.join(format!("tests/programs/upgrade/{from}.rs"));
            fs::copy(&from, dir.join(to)).map_err(sh::io_error(&from))?;
        }

        cargo.args([format!("--package=oarlock-{library}"), format!("--bin={name}")]);
        members.push((member, sources.with_file_name(name)));
    }

    if members.iter().any(|(_, binary)| !binary.is_file()) {
        sh::run(&mut cargo)?;
        for (member, binary) in &members {
            let built = build.join(format!("debug/upgrade-{}", member.name));
            fs::copy(&built, binary).map_err(sh::io_error(&built))?;
        }
    }
    Ok(members)
}

/// Whether `commit` is `ancestor`, or follows it.
fn is_ancestor(root: &Path, ancestor: &str, commit: &str) -> Result<bool, String> {
    let args = ["rev-list", "--max-count=1", ancestor, "--not", commit];
    sh::capture(Command::new("git").current_dir(root).args(args)).map(|lacking| lacking.is_empty())
}

/// Returns the server binary of `commit`, in cargo's `profile`. The first call builds it.
fn build_old(root: &Path, commit: &str, profile: &str) -> Result<PathBuf, String> {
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
        format!("{commit} is not a commit of this repository; a shallow clone lacks the older ones")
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
