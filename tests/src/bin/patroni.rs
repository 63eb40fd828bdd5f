//! `cargo xtask prove patroni`: PostgreSQL under Patroni, with its lock in `oarlock`.
#![forbid(unsafe_code)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]

use oarlock_tests::{Connections, PatroniPrograms, Scratch, Version, patroni, server_binary};
use std::process::ExitCode;

const USAGE: &str = "patroni [--without-tls] [EARLIER-BINARY]";

/// The levels of the earlier version that the members are upgraded from, if no binary of one is given. Leases need
/// these.
const EARLIER: &str = "--max-levels=1.1";

fn main() -> ExitCode {
    match run(&std::env::args().skip(1).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<(), String> {
    let programs = PatroniPrograms::find().map_err(|missing| format!("{missing} is missing"))?;
    let binary = server_binary().map_err(|failure| failure.to_string())?;
    let (connections, args) = match args {
        [first, others @ ..] if first == "--without-tls" => (Connections::Plain, others),
        all => (Connections::Tls, all),
    };
    let from = match args {
        [] => Version { binary: binary.clone(), flags: vec![EARLIER.to_owned()] },
        [earlier] if !earlier.starts_with('-') => {
            Version { binary: earlier.into(), flags: Vec::new() }
        }
        _ => return Err(USAGE.to_owned()),
    };
    let to = Version { binary, flags: Vec::new() };
    let scratch = Scratch::new("patroni").map_err(|failure| failure.to_string())?;
    let played =
        patroni(&scratch, &programs, &from, &to, connections, &mut |line| println!("{line}"));
    played.map_err(|failure| {
        format!("{failure}\n{}kept: {}", scratch.log_tails(40), scratch.keep().display())
    })
}
