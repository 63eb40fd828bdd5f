//! `cargo xtask prove delays [--rounds N] [--seed S] [-- FILTER ...]`: tests whose threads are delayed at random.
//!
//! The binaries are those of `cargo xtask test`, with `delays.c` preloaded. A seed repeats each thread's sequence of
//! delays, but not the kernel's scheduling, so a failure may need several rounds to return.

use crate::steps::Steps;
use crate::{sh, test};
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Command;

const NAME: &str = "delayed threads";
const USAGE: &str = "usage: cargo xtask prove delays [--rounds N] [--seed S] [-- FILTER ...]";

/// The default filters: the test binaries that run the product on real threads.
const THREADED: &[&str] = &[
    "wal, log:",
    "logstore, storage:",
    "grouplog, grouplog:",
    "raft-storage, storage:",
    "openraft, storage:",
    "transport, ",
    "raftnode, ",
    "service, service:",
    "host, host:",
    "grpc, ",
    "server, server:",
    "smoke, ",
    "tests, cluster:",
];

/// Where threads are delayed, in the order in which `delays.c` counts.
const PLACES: [&str; 4] = ["futex calls", "thread starts", "sends", "syncs"];

#[derive(Debug, PartialEq)]
pub(super) struct Options {
    rounds: u32,
    /// The seed of the first round. Each further round takes the next number.
    seed: u64,
    /// Parts of the names under which a run reports its tests, such as `host, host: splits::`.
    filters: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self { rounds: 3, seed: super::fresh_seed(), filters: Vec::new() }
    }
}

impl Options {
    pub(super) fn parse(args: &[String]) -> Result<Self, String> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--rounds" => {
                    let rounds = args.next().and_then(|text| text.parse().ok());
                    options.rounds = rounds.filter(|rounds| *rounds > 0).ok_or(USAGE)?;
                }
                "--seed" => {
                    options.seed = args.next().and_then(|text| text.parse().ok()).ok_or(USAGE)?;
                }
                "--" => options.filters.extend(args.by_ref().cloned()),
                _ => return Err(USAGE.to_owned()),
            }
        }
        Ok(options)
    }
}

pub(super) fn run(root: &Path, steps: &mut Steps, options: &Options) {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        return steps.skip("Linux with glibc", NAME);
    }
    let dir = sh::target_dir(root).join(format!("delays-{}", std::process::id()));
    if let Err(why) = run_rounds(root, &dir, steps, options) {
        steps.count(NAME, || Err(why));
    }
    let _ = fs::remove_dir_all(dir);
}

/// Keeps the library and its counts in `dir`.
fn run_rounds(root: &Path, dir: &Path, steps: &mut Steps, options: &Options) -> Result<(), String> {
    fs::create_dir_all(dir).map_err(sh::io_error(dir))?;
    let (library, counts) = (dir.join("delays.so"), dir.join("counts"));
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-Wall", "-o"]).arg(&library);
    sh::run(compiler.arg(root.join("xtask/src/prove/delays.c")).arg("-ldl"))?;

    let programs = test::build_workspace(root, steps);
    if programs.is_empty() {
        return Ok(()); // `steps` has the failure of the build
    }
    let mut filters: Vec<_> = options.filters.iter().map(String::as_str).collect();
    if filters.is_empty() {
        filters.extend(THREADED);
    }
    for round in 0..options.rounds {
        let seed = options.seed.wrapping_add(round.into());
        println!("{NAME}: round {} of {}, --seed {seed}", round + 1, options.rounds);
        // A new file, since a process that a failed test has left behind may still map the old one.
        let _ = fs::remove_file(&counts);
        fs::write(&counts, [0; PLACES.len() * size_of::<u64>()]).map_err(sh::io_error(&counts))?;
        let variables = [
            ("LD_PRELOAD", OsString::from(&library)),
            ("OARLOCK_DELAY_COUNTS", OsString::from(&counts)),
            ("OARLOCK_DELAY_SEED", OsString::from(seed.to_string())),
        ];
        steps.run_matching(&programs, &filters, &variables)?;
        let counted = fs::read(&counts).map_err(sh::io_error(&counts))?;
        println!("{}", check_counts(&counted, options.filters.is_empty())?);
    }
    Ok(())
}

/// Describes the delays of a round, and fails if they are missing: the loader only warns of a library that it cannot
/// preload, and a new release of Rust may call other functions. A few chosen tests need not reach every place.
fn check_counts(file: &[u8], needs_every_place: bool) -> Result<String, String> {
    let counts: Vec<_> = file.as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect();
    let places: Vec<_> =
        counts.iter().zip(PLACES).map(|(count, place)| format!("{count} at {place}")).collect();
    let summary = format!("delays: {}", places.join(", "));
    if counts.iter().all(|count| *count == 0) || needs_every_place && counts.contains(&0) {
        return Err(format!(
            "{summary}. The round proves nothing: check that the tests are linked dynamically, that they call the \
             functions in delays.c, and that the path of the target directory has no space or colon"
        ));
    }
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_seed_and_filters_are_read_and_nothing_else() {
        let parse =
            |line: &str| Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let expected = Options { rounds: 20, seed: 7, filters: vec!["a".into(), "b".into()] };
        assert_eq!(parse("--rounds 20 --seed 7 -- a b"), Ok(expected));
        for line in ["--rounds 0", "--rounds", "--seed x", "--round 2", "--seed 1 a"] {
            parse(line).expect_err(line);
        }
    }

    #[test]
    fn a_round_without_delays_fails() {
        let file = |counts: [u64; 4]| counts.map(u64::to_ne_bytes).concat();
        check_counts(&file([0; 4]), false).expect_err("the library was not loaded");
        check_counts(&file([0, 2, 3, 4]), true).expect_err("no lock was delayed");
        check_counts(&file([1, 2, 0, 0]), false).expect("the chosen tests have no I/O");
        check_counts(&file([1, 2, 3, 4]), true).expect("every place was reached");
    }
}
