//! `cargo xtask upgrade`: builds a server, a host and a service from the latest release below `target/upgrade`, and
//! upgrades three of each to this version under load. The steps are in `oarlock-tests` (`tests/src/upgrade.rs`).

use crate::{RELEASE, sh};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const USAGE: &str = "usage: cargo xtask upgrade [--seed N]";

/// A member program in `tests/programs/upgrade`.
struct Member {
    name: &'static str,
    /// The crate that it uses.
    library: &'static str,
    /// The flag that chooses its steps.
    steps: &'static str,
}

impl Member {
    fn binary(&self) -> String {
        format!("upgrade-{}", self.name)
    }
}

const MEMBERS: [Member; 3] = [
    Member { name: "host", library: "host", steps: "--library" },
    Member { name: "service", library: "service", steps: "--library" },
    Member { name: "splits", library: "host", steps: "--splits" },
];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let seed = match args {
        [] => None,
        [flag, number] if flag == "--seed" => Some(number),
        _ => return Err(USAGE.to_owned()),
    };

    let root = sh::root();
    let mut build = sh::cargo(&root);
    build.args(["build", "--workspace", "--bin=oarlock", "--bin=upgrade"]);
    sh::run(build.args(MEMBERS.map(|member| format!("--bin={}", member.binary()))))?;
    let new = sh::target_dir(&root).join("debug");
    let old = build_release(&root)?;
    let both = |binary: &str| [old.join(binary), new.join(binary)];

    println!("upgrade of the server from {RELEASE}");
    sh::run(Command::new(new.join("upgrade")).args(both("oarlock")).args(seed))?;
    for member in MEMBERS {
        println!("upgrade of the program `{}` from {RELEASE}", member.name);
        sh::run(Command::new(new.join("upgrade")).arg(member.steps).args(both(&member.binary())))?;
    }
    Ok(())
}

/// Builds the server and the [`MEMBERS`] against the release, and returns the directory of the binaries.
fn build_release(root: &Path) -> Result<PathBuf, String> {
    let sources = sh::target_dir(root).join("upgrade").join(RELEASE);
    unpack(root, RELEASE, &sources)?;
    let target = sources.join("target");
    let mut cargo = sh::cargo(&sources);
    cargo.env("CARGO_TARGET_DIR", &target);
    cargo.args(["build", "--locked", "--package=oarlock-server", "--bin=oarlock"]);

    // As a binary of the old crate, a program needs no change to a manifest or to the lock file.
    for member in MEMBERS {
        let (library, binary) = (member.library, member.binary());
        let dir = sources.join(format!("crates/{library}/src/bin/{binary}"));
        fs::create_dir_all(&dir).map_err(sh::io_error(&dir))?;
        for (from, to) in [(member.name, "main.rs"), ("serve", "serve.rs")] {
            let from = root.join(format!("tests/programs/upgrade/{from}.rs"));
            fs::copy(&from, dir.join(to)).map_err(sh::io_error(&from))?;
        }
        cargo.args([format!("--package=oarlock-{library}"), format!("--bin={binary}")]);
    }

    sh::run(&mut cargo)?;
    Ok(target.join("debug"))
}

/// Writes the files of `commit` into `dir`. They have the commit's time, so cargo does not build them a second time.
pub(crate) fn unpack(root: &Path, commit: &str, dir: &Path) -> Result<(), String> {
    let exists = ["rev-parse", "--verify", "--quiet", &format!("{commit}^{{commit}}")];
    sh::capture(Command::new("git").current_dir(root).args(exists)).map_err(|_| {
        format!("this clone lacks the commit {commit}; run `git fetch --unshallow`")
    })?;

    fs::create_dir_all(dir).map_err(sh::io_error(dir))?;
    let mut archive = Command::new("git");
    archive.current_dir(root).args(["archive", commit]).stdout(Stdio::piped());
    let mut archive = archive.spawn().map_err(|error| format!("cannot run git: {error}"))?;
    let packed = archive.stdout.take().ok_or("git archive has no output")?;
    sh::run(Command::new("tar").arg("-x").current_dir(dir).stdin(packed))?;
    if !archive.wait().is_ok_and(|status| status.success()) {
        return Err(format!("git archive {commit} failed"));
    }
    Ok(())
}
