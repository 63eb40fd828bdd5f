//! The parts of `cargo xtask prove` in which `oarlock` meets other projects' programs, real file systems or long loads.
#![forbid(unsafe_code)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]

use oarlock_tests::{
    Connections, Failure, Outcome, PatroniPrograms, ProcedureOptions, Scratch, SoakOptions,
    Version, docker, kubernetes, patroni, power_cuts, procedures, prometheus, server_binary, soak,
};
use std::process::ExitCode;
use std::time::Instant;

const USAGE: &str =
    "usage: cargo xtask prove docker | kubernetes | prometheus | patroni [--without-tls] [EARLIER-BINARY]
    | disks ext4|xfs|btrfs ROUNDS [SEED]
    | soak LEASES ROUNDS [--control]
    | procedures [--seed FIRST] [--count SEQUENCES] [--jobs AT-ONCE] [--compare-every SEEDS]";

/// The levels of the earlier version that the members are upgraded from, if no binary of one is given.
const EARLIER: &str = "--max-levels=7.1";

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["disks", ref args @ ..] => disks(args),
        ["docker"] => in_scratch("docker", docker),
        ["kubernetes"] => in_scratch("kubernetes", kubernetes),
        ["prometheus"] => in_scratch("prometheus", prometheus),
        ["patroni", "--without-tls", ref others @ ..] => databases(Connections::Plain, others),
        ["patroni", ref others @ ..] => databases(Connections::Tls, others),
        ["procedures", ref options @ ..] => sequences(options),
        ["soak", ref args @ ..] => leaks(args),
        _ => Err(Failure::new(USAGE)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

fn disks(args: &[&str]) -> Outcome {
    let (file_system, rounds, seed) = match args {
        [file_system, rounds] => (file_system, rounds.parse()?, fastrand::u64(..)),
        [file_system, rounds, seed] => (file_system, rounds.parse()?, seed.parse()?),
        _ => return Err(Failure::new(USAGE)),
    };
    in_scratch("disks", |scratch, say| power_cuts(scratch, file_system, rounds, seed, say))
}

fn leaks(args: &[&str]) -> Outcome {
    let (leases, rounds, is_control) = match args {
        [leases, rounds] => (leases.parse()?, rounds.parse()?, false),
        [leases, rounds, "--control"] => (leases.parse()?, rounds.parse()?, true),
        _ => return Err(Failure::new(USAGE)),
    };
    let options = SoakOptions { leases, rounds, is_control };
    in_scratch("soak", |scratch, say| soak(scratch, options, say))
}

fn databases(connections: Connections, args: &[&str]) -> Outcome {
    let programs =
        PatroniPrograms::find().map_err(|missing| Failure::new(format!("{missing} is missing")))?;
    let binary = server_binary()?;
    let from = match args {
        [] => Version { binary: binary.clone(), flags: vec![EARLIER.to_owned()] },
        [earlier] if !earlier.starts_with('-') => {
            Version { binary: earlier.into(), flags: Vec::new() }
        }
        _ => return Err(Failure::new(USAGE)),
    };
    let to = Version { binary, flags: Vec::new() };
    in_scratch("patroni", |scratch, say| patroni(scratch, &programs, &from, &to, connections, say))
}

fn sequences(args: &[&str]) -> Outcome {
    let mut options = ProcedureOptions::default();
    for pair in args.chunks(2) {
        match pair {
            ["--seed", seed] => options.first_seed = seed.parse()?,
            ["--count", count] => options.count = count.parse()?,
            ["--compare-every", seeds] => options.compare_every = seeds.parse()?,
            ["--jobs", jobs] => options.jobs = jobs.parse()?,
            _ => return Err(Failure::new(USAGE)),
        }
    }
    let (binary, begin) = (server_binary()?, Instant::now());
    procedures(&binary, options, &mut |line| println!("{:4} s  {line}", begin.elapsed().as_secs()))
}

/// Runs `proof` in a new directory, which is kept if it fails, and prints its lines with the time since its start.
fn in_scratch(
    name: &str,
    proof: impl FnOnce(&Scratch, &mut dyn FnMut(&str)) -> Outcome,
) -> Outcome {
    let (scratch, begin) = (Scratch::new(name)?, Instant::now());
    let outcome =
        proof(&scratch, &mut |line| println!("{:4} s  {line}", begin.elapsed().as_secs()));
    outcome.map_err(|failure| {
        Failure::new(format!(
            "{}{failure}\nkept: {}",
            scratch.log_tails(40),
            scratch.keep().display()
        ))
    })
}
