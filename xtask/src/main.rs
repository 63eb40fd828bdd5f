//! Tasks of the workspace: `cargo xtask help` lists them.
//!
//! This crate has few dependencies, so that a fresh clone runs its first check within seconds. Those of the code
//! generator are behind the feature `codegen`, which `cargo xtask codegen` switches on by itself.
#![forbid(unsafe_code)]
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]

#[cfg(feature = "api")]
mod api;
mod bench;
#[cfg(feature = "codegen")]
mod codegen;
mod crash;
#[cfg(test)]
mod fixture;
mod fuzz;
mod lint;
mod matrix;
mod planted;
mod programs;
mod projects;
mod prove;
mod release;
mod semver;
mod sh;
mod sim;
mod states;
mod steps;
mod test;
mod upgrade;

use std::process::ExitCode;

/// The commits of the releases, oldest first. Their data, their peers and programs written against them work with every
/// later version.
const RELEASES: [&str; 10] = [
    "33947b4", "cebf256", "6f79430", "4c74778", "4d61b38", "6b65bdc", "a41a732", "db32de9",
    "1bd8608", "82323a8",
];

const USAGE: &str = "\
usage: cargo xtask <task>

  lint [check ...]   fmt and clippy on the workspace, boundaries, sizes, cargo-deny, tidiness
  test               the first tier: the log, membership, the transport, the node, the README's program, three servers
  test --rest        the second tier: all other tests of the workspace
  test --all         both tiers
  test NAME          the tests of one crate or example project, such as `wal` or `sql`, with all their seeds
  test MODULE::      the tests of the workspace whose names contain this text, such as `deploy::`
  prove matrix       single features, raft-rs's prost codec, rustdoc, the generators and the example projects
  prove [part ...]   what takes longer: matrix features long delays schedules mistakes hosts states crashes disks
                     programs requests soak etcd backups procedures patroni docker kubernetes prometheus
                     without a part: all of them, and the tasks `planted` and `upgrade`
  prove PART OPTIONS one run of a part, as its options say:
    crashes          kill -9 a real server under load, count what was lost
                     --rounds N   --members 1|3   --writers N   --seed S
    states           the log after every crash there can be and with every damage, on a simulated disk
                     --states N   --stride N   --seed S   --replay STATE
    delays           the tests with threads, or those that a filter names, while their threads are delayed at random
                     --rounds N   --seed S   -- FILTER ...
    disks            power cuts on a real file system; needs root
                     ext4|xfs|btrfs ROUNDS [SEED]
    soak             a search for leaks in three members
                     LEASES ROUNDS [--control]
    procedures       sequences of an operator's actions, judged by etcd
                     --seed FIRST   --count SEQUENCES   --jobs AT-ONCE   --compare-every SEEDS
    patroni          failovers of PostgreSQL
                     [--without-tls] [EARLIER-BINARY]
  upgrade [--from COMMIT] [--seed N]
                     three servers, hosts and members of a service from each release, or from COMMIT, to this version,
                     one by one under load; builds the old ones below target/
  planted [crate ...] [bug ...] | --shipped
                     deliberate bugs: each must be caught by its named test. --shipped: those that others shipped,
                     each within its time
  sim [options]      whole clusters in one thread each, with faults that each seed chooses; `sim --help` has the options
                     --seeds N   --seed S   --keep-going
  fuzz [target ...] [--seconds N]
                     libFuzzer on the log, its frames and snapshot files, and on the store's entries, images and backups
  bench wal|groups|raftnode|transport|server [options]
                     builds and measures a crate beside its competitors, and writes its page in docs/bench
                     --only A,B   --quick   --list   --dir DIR   --out DIR   --seconds N
  release --dry-run  builds each crate from its tarball, and runs the examples against those
  release --publish  uploads the tagged commit's crates to crates.io, dependencies first; run it again to resume
  semver             compares the public API with the latest release; needs cargo-semver-checks
  api COMMIT         writes tests/api anew, which compiles only while the public API of COMMIT holds
  codegen [--check]  Rust from crates/kv/proto and crates/etcd-proto/proto, and .cargo/eraftpb.desc (no protoc needed)";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<(), String> {
    let (task, rest) = args.split_first().ok_or(USAGE)?;
    match task.as_str() {
        "lint" => lint::run(rest),
        "test" => test::run(rest),
        "prove" => prove::run(rest),
        "upgrade" => upgrade::run(rest),
        "planted" => planted::run(rest),
        "sim" => sim::run(rest),
        "fuzz" => fuzz::run(rest),
        "bench" => bench::run(rest),
        "release" => release::run(rest),
        "semver" => semver::run(rest),
        #[cfg(feature = "api")]
        "api" => api::run(rest),
        #[cfg(not(feature = "api"))]
        "api" => with_feature("api", rest),
        "codegen" => codegen(rest),
        "help" | "--help" | "-h" => {
            println!("{USAGE}");
            Ok(())
        }

        // Scripts may use these names of `prove crashes` and `prove states`, which the help does not list.
        "crash" => crash::run(rest),
        "crash-states" => states::run(rest),
        _ => Err(USAGE.to_owned()),
    }
}

#[cfg(feature = "codegen")]
fn codegen(args: &[String]) -> Result<(), String> {
    let check = match args {
        [] => false,
        [arg] if arg == "--check" => true,
        _ => return Err(USAGE.to_owned()),
    };
    codegen::run(&sh::root(), check).map_err(|error| error.to_string())
}

#[cfg(not(feature = "codegen"))]
fn codegen(args: &[String]) -> Result<(), String> {
    with_feature("codegen", args)
}

/// Builds xtask again with the feature that is named like `task`, and runs that task.
#[cfg(not(all(feature = "api", feature = "codegen")))]
fn with_feature(task: &str, args: &[String]) -> Result<(), String> {
    let base = ["run", "--quiet", "--package", "xtask", "--features", task, "--", task];
    sh::run(sh::cargo(&sh::root()).args(base).args(args))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A task refuses an unknown option before it builds anything, and its refusal shows which task was reached.
    #[test]
    fn an_unlisted_name_passes_its_options_to_the_task_of_the_listed_name() {
        let names = [
            ("crash", "prove crashes", "usage: cargo xtask prove crashes "),
            ("crash-states", "prove states", "usage: cargo xtask prove states "),
            ("prove upgrade", "upgrade", "usage: cargo xtask upgrade "),
            ("prove planted", "planted", "--unknown is neither a bug nor a crate"),
        ];
        for (unlisted, listed, expected) in names {
            for name in [unlisted, listed] {
                let words = name.split(' ').chain(["--unknown", "1"]);
                let refusal = run(&words.map(str::to_owned).collect::<Vec<_>>()).expect_err(name);
                assert!(refusal.starts_with(expected), "{name}: {refusal}");
            }
        }
    }
}
