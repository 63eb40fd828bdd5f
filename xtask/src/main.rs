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

mod bench;
#[cfg(feature = "codegen")]
mod codegen;
mod copy;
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
mod sh;
mod sim;
mod states;
mod steps;
mod test;
mod upgrade;

use std::process::ExitCode;

/// The commit of the latest release. Its running members, and the programs that its pages show, work with this version.
/// The tests open the data of all releases from archives, so no task builds an earlier one.
const RELEASE: &str = "114788d4";

const USAGE: &str = "\
usage: cargo xtask <task>

  lint [check ...]   fmt and clippy on the workspace, boundaries, sizes, cargo-deny, tidiness
  test               the first tier: the log, membership, the transport, the node, the README's program, three servers
  test --rest        the second tier: all other tests of the workspace
  test --all         both tiers
  test NAME          the tests of one crate or example project, such as `wal` or `sql`, with all their seeds
  test MODULE::      the tests of the workspace whose names contain this text, such as `deploy::`
  prove matrix       single features, raft-rs's prost codec, rustdoc, the generators and the example projects
  prove shown        the latest release's examples and pages against this tree: programs, names, flags and metrics
  prove [part ...]   what takes longer: matrix shown features long delays schedules mistakes hosts states crashes disks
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
  upgrade [--seed N] three servers, hosts and members of a service from the latest release to this version and back,
                     one by one under load; builds the old ones below target/
  planted [crate ...] [bug ...] | --shipped
                     deliberate bugs: each must be caught by its named test. --shipped: those that others shipped,
                     each within its time
  sim [options]      whole clusters in one thread each, with faults that each seed chooses; `sim --help` has the options
                     --seeds N   --seed S   --keep-going
  fuzz [target ...] [--seconds N]
                     libFuzzer on our parsers: of what clients and peers send, of stored files, and of settings
  bench wal|groups|raftnode|transport|server [options]
                     builds and measures a crate beside its competitors, and writes its page in docs/bench
                     --only A,B   --quick   --list   --dir DIR   --out DIR   --seconds N
  release --dry-run  builds each crate from its tarball, and runs the examples against those
  release --publish  uploads the tagged commit's crates to crates.io, dependencies first; run it again to resume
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
        "codegen" => codegen(rest),
        "help" | "--help" | "-h" => {
            println!("{USAGE}");
            Ok(())
        }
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

/// Builds xtask again with the feature `codegen`, and runs the task there.
#[cfg(not(feature = "codegen"))]
fn codegen(args: &[String]) -> Result<(), String> {
    let base = ["run", "--quiet", "--package=xtask", "--features=codegen", "--", "codegen"];
    sh::run(sh::cargo(&sh::root()).args(base).args(args))
}
