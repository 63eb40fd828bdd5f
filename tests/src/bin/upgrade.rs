//! `cargo xtask upgrade`: upgrades a cluster under load, and counts what was lost.
#![forbid(unsafe_code)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]

use oarlock_tests::{Scratch, UpgradeOptions, Version, upgrade, upgrade_with_expired_ca};
use std::process::ExitCode;

const USAGE: &str = "upgrade OLD-BINARY NEW-BINARY [SEED]";

fn main() -> ExitCode {
    match run(std::env::args().skip(1).collect()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: Vec<String>) -> Result<(), String> {
    let (from, to, seed) = match args.as_slice() {
        [from, to] => (from, to, fastrand::u64(..)),
        [from, to, seed] => (from, to, seed.parse().map_err(|_| USAGE.to_owned())?),
        _ => return Err(USAGE.to_owned()),
    };
    let from = Version { binary: from.into(), flags: Vec::new() };
    // Passwords are verified at low priority: at the default cost, logins time out on an overloaded machine.
    let to = Version { binary: to.into(), flags: vec!["--bcrypt-cost=4".into()] };
    let options = UpgradeOptions { from, to, writers: 8, seed };
    let scratch = Scratch::new("upgrade").map_err(|failure| failure.to_string())?;
    println!("seed {seed}, data in {}", scratch.path().display());
    let say = &mut |line: &str| println!("{line}");
    let upgraded = upgrade_with_expired_ca(
        &scratch.path().join("expired-ca"),
        &options.from,
        &options.to,
        say,
    )
    .and_then(|()| upgrade(scratch.path(), &options, say));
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
