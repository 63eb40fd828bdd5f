//! `cargo xtask fuzz [target ...] [--seconds N]`: runs libFuzzer on the targets of `tests/fuzz`, one after the other.
//! Failing inputs go to `tests/fuzz/artifacts`, new corpus files to the target directory. Git ignores both.
//! A target that fails does not keep the others from running.
//!
//! It needs a C++ compiler. It needs neither nightly nor cargo-fuzz, since an LLVM pass provides the coverage.

use crate::sh;
use std::fs;
use std::path::Path;
use std::process::Command;

const USAGE: &str = "usage: cargo xtask fuzz [TARGET ...] [--seconds N]";

/// The limits of one input: its bytes, its time in seconds, and the memory of the process and of one allocation in MiB.
const LIMITS: [&str; 4] =
    ["-max_len=4096", "-timeout=20", "-rss_limit_mb=2048", "-malloc_limit_mb=512"];

/// What cargo-fuzz gives rustc for a build without a sanitizer. The manifest switches the checks on.
const COVERAGE: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
     -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
     -Cllvm-args=-sanitizer-coverage-trace-compares --cfg=fuzzing";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let dir = sh::root().join("tests/fuzz");
    let known = all_targets(&dir)?;
    let usage = || format!("{USAGE}\nthe targets: {}", known.join(" "));

    let mut seconds = 60_u64;
    let mut targets = Vec::new();
    let mut words = args.iter();
    while let Some(word) = words.next() {
        if word == "--seconds" {
            seconds = words.next().and_then(|n| n.parse().ok()).ok_or_else(usage)?;
        } else if known.contains(word) {
            targets.push(word);
        } else {
            return Err(usage());
        }
    }
    if targets.is_empty() {
        targets.extend(&known);
    }

    // With an explicit `--target`, cargo does not apply `RUSTFLAGS` to build scripts.
    let output = sh::capture(Command::new("rustc").arg("-vV"))?;
    let host =
        output.lines().find_map(|line| line.strip_prefix("host: ")).ok_or("no host triple")?;
    let mut build = sh::cargo(&dir);
    build.env("RUSTFLAGS", COVERAGE).args(["build", "--release", "--bins", "--target", host]);
    sh::run(&mut build)?;

    let target_dir = sh::target_dir(&dir);
    let mut failed = Vec::new();
    for target in targets {
        let new_corpus = target_dir.join("corpus").join(target);
        let artifacts = dir.join("artifacts").join(target);
        let scratch = target_dir.join("scratch").join(target);
        for made in [&new_corpus, &artifacts, &scratch] {
            fs::create_dir_all(made).map_err(|error| format!("{}: {error}", made.display()))?;
        }

        println!("fuzz: {target} for {seconds} s");
        let mut command = Command::new(target_dir.join(host).join("release").join(target));
        command.current_dir(&dir).arg(format!("-max_total_time={seconds}"));
        command.args(LIMITS).arg("-print_final_stats=1");
        // A member that serves until the process ends leaves its directory behind.
        command.env("TMPDIR", &scratch);
        command.arg(format!("-artifact_prefix={}/", artifacts.display()));
        command.arg(&new_corpus).arg(dir.join("corpus").join(target));
        if sh::run(&mut command).is_err() {
            failed.push(target.as_str());
        }
        fs::remove_dir_all(&scratch).map_err(sh::io_error(&scratch))?;
    }

    if !failed.is_empty() {
        return Err(format!(
            "failed: {}; the inputs are in tests/fuzz/artifacts",
            failed.join(" ")
        ));
    }
    Ok(())
}

/// Each target has a corpus.
fn all_targets(dir: &Path) -> Result<Vec<String>, String> {
    let corpus = dir.join("corpus");
    let mut targets = Vec::new();
    for entry in fs::read_dir(&corpus).map_err(sh::io_error(&corpus))? {
        targets
            .push(entry.map_err(sh::io_error(&corpus))?.file_name().to_string_lossy().into_owned());
    }
    targets.sort();
    Ok(targets)
}
