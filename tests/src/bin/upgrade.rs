//! `cargo xtask upgrade`: upgrades a cluster under load, and counts what was lost.
#![forbid(unsafe_code)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]

use oarlock_tests::{
    Outcome, Scratch, UpgradeOptions, UpgradeReport, Version, upgrade, upgrade_during_splits,
    upgrade_library, upgrade_with_expired_ca,
};
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str =
    "upgrade OLD-SERVER NEW-SERVER [SEED] | upgrade --library|--splits OLD-PROGRAM NEW-PROGRAM";

fn main() -> ExitCode {
    match run(std::env::args().skip(1).collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn upgrade_server(dir: &Path, from: &str, to: &str, seed: u64) -> Outcome<UpgradeReport> {
    println!("seed {seed}, data in {}", dir.display());
    let from = Version { binary: from.into(), flags: Vec::new() };
    // Passwords are verified at low priority: at the default cost, logins time out on an overloaded machine.
    let to = Version { binary: to.into(), flags: vec!["--bcrypt-cost=4".into()] };
    upgrade_with_expired_ca(&dir.join("expired-ca"), &from, &to, &mut say)?;
    upgrade(dir, &UpgradeOptions { from, to, writers: 8, seed }, &mut say)
}

fn say(line: &str) {
    println!("{line}");
}

fn run(args: Vec<String>) -> Result<(), String> {
    let scratch = Scratch::new("upgrade").map_err(|failure| failure.to_string())?;
    let dir = scratch.path();
    let upgraded = match args.as_slice() {
        [flag, from, to] if flag == "--library" => {
            upgrade_library(dir, from.as_ref(), to.as_ref(), &mut say)
        }
        [flag, from, to] if flag == "--splits" => {
            upgrade_during_splits(dir, from.as_ref(), to.as_ref(), &mut say)
        }
        [from, to] => upgrade_server(dir, from, to, fastrand::u64(..)),
        [from, to, seed] => upgrade_server(dir, from, to, seed.parse().map_err(|_| USAGE)?),
        _ => return Err(USAGE.to_owned()),
    };

    let problem = match upgraded {
        Ok(report) => {
            for line in &report.lost {
                println!("LOST {line}");
            }
            println!(
                "acked {}, unknown {}, lost {}",
                report.acked,
                report.unknown,
                report.lost.len()
            );
            if report.lost.is_empty() {
                return Ok(());
            }
            String::new()
        }
        Err(failure) => failure.to_string(),
    };

    Err(format!("{}{problem}\nkept: {}", scratch.log_tails(40), scratch.keep().display()))
}
