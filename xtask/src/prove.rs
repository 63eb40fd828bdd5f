//! `cargo xtask prove [part ...]`: the tests that take too long for `cargo xtask test`. Run them after a change to code
//! that keeps a promise. CI runs `matrix` and `shown` for every change, and the others every night.
//!
//! `cargo xtask prove PART OPTIONS` makes one chosen run of a part, for example to repeat a failure.

mod delays;
mod shown;

use crate::steps::{FULL, Steps};
use crate::{crash, matrix, planted, projects, sh, states, upgrade};
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// The name that selects a part, and the function that runs it.
type Part = (&'static str, fn(&Path, &mut Steps));

const PARTS: &[Part] = &[
    ("matrix", matrix::run),
    ("shown", shown::run),
    ("features", other_features),
    ("long", long_forms),
    ("delays", delayed_threads),
    ("schedules", long_schedules),
    ("mistakes", operators_mistakes),
    ("hosts", many_groups),
    ("states", crash_states),
    ("crashes", crash_rounds),
    ("disks", power_cuts),
    ("programs", long_programs),
    ("requests", random_requests),
    ("soak", leaks),
    ("etcd", beside_etcd),
    ("backups", backups_of_etcd),
    ("procedures", operators_procedures),
    ("patroni", databases_under_patroni),
    ("docker", containers),
    ("kubernetes", control_plane),
    ("prometheus", alert_rules),
];

/// Cases of each property test; the tests try at most 1000.
const PROPERTY_CASES: &str = "10000";

/// Schedules under which cores are compared with raft-rs; the tests try 16.
const SCHEDULES: &str = "2000";

/// Seconds for which sequences of an operator's mistakes are enumerated; the tests take a small sample.
const MISTAKE_SECONDS: &str = "1800";

/// Seeds of each kind in the simulation of mistakes; the tests try a few dozen.
const MISTAKE_SEEDS: &str = "10000";

/// Seeds of the simulated hosts; the tests try 100.
const HOST_SEEDS: &str = "5000";

/// Random requests that three members have to accept and survive; the tests try 600.
const REQUESTS: &str = "10000";

/// The leases and the rounds of the soak.
const SOAK: [&str; 2] = ["100000", "60"];

/// Operations whose answers have to be those of a real etcd; the tests compare 3000.
const OPERATIONS: &str = "100000";

/// Keys, with history and leases, that go to a real etcd and back; the tests take 2000.
const KEYS: &str = "100000";

/// Members, and rounds of `kill -9` under load. The tests do 6 rounds with one member and 4 with three.
const ROUNDS: [(&str, &str); 2] = [("1", "60"), ("3", "30")];

/// Rounds of power cuts on each file system.
const POWER_CUTS: &str = "20";

/// The file systems on which the power is cut.
const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];

/// Cargo's arguments that run the tests' binary `prove`.
const DRIVERS: [&str; 7] = ["run", "--quiet", "--package", "oarlock-tests", "--bin", "prove", "--"];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    if let [part, options @ ..] = args
        && is_part(part)
        && options.first().is_some_and(|first| !is_part(first))
    {
        return run_with_options(part, options);
    }

    let parts = select(args)?;
    in_steps(|root, steps| {
        for (_, part) in parts {
            part(root, steps);
        }
        if args.is_empty() {
            steps.count("planted bugs", || planted::run(&[]));
            steps.count("upgrade", || upgrade::run(&[]));
        }
    })
}

fn is_part(word: &str) -> bool {
    PARTS.iter().any(|(name, _)| *name == word)
}

/// The parts that `args` name, in the order of [`PARTS`]; all of them if there are no `args`.
fn select(args: &[String]) -> Result<Vec<&'static Part>, String> {
    if let Some(unknown) = args.iter().find(|arg| !is_part(arg)) {
        return Err(not_a_part(unknown));
    }
    let is_named = |name: &str| args.iter().any(|arg| arg == name);
    Ok(PARTS.iter().filter(|(name, _)| args.is_empty() || is_named(name)).collect())
}

fn not_a_part(word: &str) -> String {
    let names: Vec<_> = PARTS.iter().map(|(name, _)| *name).collect();
    format!("{word} is not a part of `cargo xtask prove`; there are: {}", names.join(" "))
}

/// Makes the one run of `part` that `options` describe, instead of its usual runs. There is at least one option.
fn run_with_options(part: &str, options: &[String]) -> Result<(), String> {
    let words: Vec<&str> = options.iter().map(String::as_str).collect();
    match part {
        "states" => states::run(options),
        "crashes" => crash::run(options),
        "delays" => {
            let options = delays::Options::parse(options)?;
            in_steps(|root, steps| delays::run(root, steps, &options))
        }
        "disks" => match &words[..] {
            [file_system, numbers @ ..] if FILE_SYSTEMS.contains(file_system) => {
                in_steps(|root, steps| power_cuts_on(root, steps, file_system, numbers))
            }
            _ => Err("usage: cargo xtask prove disks ext4|xfs|btrfs ROUNDS [SEED]".to_owned()),
        },
        "soak" => in_steps(|root, steps| soak(root, steps, &[("soak", &words)])),
        "procedures" => in_steps(|root, steps| procedures_beside_etcd(root, steps, &words)),
        "patroni" => in_steps(|root, steps| patroni(root, steps, &words)),
        _ => Err(format!("{part} takes no options, and {}", not_a_part(words[0]))),
    }
}

/// Lets `work` run its steps in the workspace, and prints their summary.
fn in_steps(work: impl FnOnce(&Path, &mut Steps)) -> Result<(), String> {
    let root = sh::root();
    let mut steps = Steps::new(&root);
    work(&root, &mut steps);
    steps.conclude()
}

/// Runs the node's and the server's tests without failpoints, and the node's with the other codec and without `wal`.
fn other_features(root: &Path, steps: &mut Steps) {
    let cargo = |args: &[&str]| {
        let mut cargo = sh::cargo(root);
        cargo.args(["test", "--no-fail-fast"]).args(args).env(FULL, "1");
        cargo
    };
    const PACKAGE: &str = "--package=oarlock-raftnode";
    steps.run("raftnode, no failpoints", &mut cargo(&[PACKAGE, "--tests"]));
    steps.run("server, no failpoints", &mut cargo(&["--package=oarlock-server", "--tests"]));
    if sh::has_protoc() {
        steps.run("raftnode, prost-codec", cargo(&matrix::PROST).arg("--test=node"));
    } else {
        steps.skip("protoc", "raftnode, prost-codec");
    }
    let own_log = [PACKAGE, "--no-default-features", "--features=protobuf-codec,testing", "--lib"];
    steps.run("raftnode, own log store", &mut cargo(&own_log));
}

/// Runs the workspace's tests with `OARLOCK_LONG`: more seeds, longer loads, and each failpoint in every place.
fn long_forms(root: &Path, steps: &mut Steps) {
    let mut cargo = sh::cargo(root);
    cargo.args(["test", "--no-fail-fast", "--workspace", "--tests"]);
    let seed = fresh_seed().to_string();
    cargo.env("PROPTEST_RNG_SEED", &seed).env("PROPTEST_CASES", PROPERTY_CASES);
    let name = format!("long forms, PROPTEST_RNG_SEED={seed} PROPTEST_CASES={PROPERTY_CASES}");
    steps.run(&name, cargo.env("OARLOCK_LONG", "1").env(FULL, "1"));
}

fn fresh_seed() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn delayed_threads(root: &Path, steps: &mut Steps) {
    delays::run(root, steps, &delays::Options::default());
}

fn long_schedules(root: &Path, steps: &mut Steps) {
    let mut command = sh::cargo(root);
    // Optimized, and with every assertion.
    command.args(["test", "-p", "oarlock-tests", "--profile", "checked", "--test", "scenarios"]);
    command.args(["--", "cores_agree_with_raft_rs", "--nocapture"]);
    steps.run("long schedules", command.env("OARLOCK_SEEDS", SCHEDULES));
}

/// Each of these tests uses all cores, so they run in turn.
fn operators_mistakes(root: &Path, steps: &mut Steps) {
    let mut command = sh::cargo(root);
    command.args(["test", "-p", "oarlock-sim", "--profile", "checked", "--test", "sim"]);
    command.args(["--", "mistakes::", "--skip=regressions", "--nocapture", "--test-threads=1"]);
    command.env("OARLOCK_SECONDS", MISTAKE_SECONDS).env("OARLOCK_SEEDS", MISTAKE_SEEDS);
    steps.run("an operator's mistakes", &mut command);
}

/// The simulation, `kill -9` with 1,000 groups, and the example whose ranges split and move.
fn many_groups(root: &Path, steps: &mut Steps) {
    let mut command = sh::cargo(root);
    command.args(["test", "-p", "oarlock-host", "--profile", "checked", "--tests"]);
    steps.run("many groups", command.env("OARLOCK_SEEDS", HOST_SEEDS).env("OARLOCK_LONG", "1"));
    let mut example = sh::cargo_sharing_target(root, &root.join(projects::DIRECTORY));
    example.args(["test", "--locked", "-p", "oarlock-ranges", "--tests"]);
    steps.run("the example ranges", example.env("OARLOCK_LONG", "1"));
}

fn random_requests(root: &Path, steps: &mut Steps) {
    let mut command = sh::cargo(root);
    command.args(["test", "-p", "oarlock-tests", "--test", "cluster", "--", "random_requests"]);
    steps.run("random requests", command.arg("--nocapture").env("OARLOCK_REQUESTS", REQUESTS));
}

fn leaks(root: &Path, steps: &mut Steps) {
    let control = [&SOAK[..], &["--control"]].concat();
    soak(root, steps, &[("soak", &SOAK), ("soak, a control that leaks", &control)]);
}

/// Each of the `runs` has the name of its step, and its options.
fn soak(root: &Path, steps: &mut Steps, runs: &[(&str, &[&str])]) {
    if !cfg!(target_env = "gnu") || !Path::new("/proc/self/status").exists() {
        return steps.skip("Linux with glibc", "soak");
    }
    for (name, options) in runs {
        steps.count(name, || sh::run(sh::cargo(root).args(DRIVERS).arg("soak").args(*options)));
    }
}

fn beside_etcd(root: &Path, steps: &mut Steps) {
    let mut command = sh::cargo(root);
    command.args(["test", "-p", "oarlock-tests", "--test", "etcd", "--", "--nocapture"]);
    steps.run("beside etcd", command.env("OARLOCK_OPERATIONS", OPERATIONS));
    let mut users = sh::cargo(root);
    users.args([
        "test",
        "-p",
        "oarlock-server",
        "--test",
        "server",
        "--",
        "users::random",
        "--nocapture",
    ]);
    steps.run("users beside etcd 3.5.30", users.env("OARLOCK_LONG", "1"));
}

fn backups_of_etcd(root: &Path, steps: &mut Steps) {
    let mut command = sh::cargo(root);
    command.args(["test", "-p", "oarlock-tests", "--test", "etcd", "--", "backups::"]);
    steps.run("backups to etcd and back", command.env("OARLOCK_KEYS", KEYS));
}

/// Sequences of an operator's actions on etcd and on Oarlock, and 50 rounds in which a member repairs itself.
fn operators_procedures(root: &Path, steps: &mut Steps) {
    procedures_beside_etcd(root, steps, &[]);
    let mut command = sh::cargo(root);
    command.args(["test", "-p", "oarlock-tests", "--test", "cluster", "--", "repair::"]);
    steps.run("members repair themselves", command.arg("--nocapture").env("OARLOCK_LONG", "1"));
}

fn procedures_beside_etcd(root: &Path, steps: &mut Steps, options: &[&str]) {
    let args = [&["procedures"], options].concat();
    with_programs(root, steps, "procedures beside etcd", &args, &["etcd", "etcdctl", "etcdutl"]);
}

fn databases_under_patroni(root: &Path, steps: &mut Steps) {
    patroni(root, steps, &[]);
}

fn patroni(root: &Path, steps: &mut Steps, options: &[&str]) {
    let args = [&["patroni"], options].concat();
    with_programs(root, steps, "databases under Patroni", &args, &["patroni"]);
}

fn containers(root: &Path, steps: &mut Steps) {
    const NAME: &str = "the image and the compose file under Docker";
    let works = |args: &[&str]| sh::capture(Command::new("docker").args(args)).is_ok();
    if !works(&["version"]) {
        steps.skip("a Docker engine", NAME);
    } else if !works(&["compose", "version"]) {
        steps.skip("docker compose", NAME);
    } else {
        with_programs(root, steps, NAME, &["docker"], &["etcdctl"]);
    }
}

fn control_plane(root: &Path, steps: &mut Steps) {
    let programs = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
    with_programs(root, steps, "a control plane of Kubernetes", &["kubernetes"], &programs);
}

fn alert_rules(root: &Path, steps: &mut Steps) {
    let programs = ["prometheus", "promtool"];
    with_programs(root, steps, "alert rules in Prometheus", &["prometheus"], &programs);
}

/// Runs the tests' binary `prove` with `args` as the step `name`, or skips it unless all `programs` are on the `PATH`.
fn with_programs(root: &Path, steps: &mut Steps, name: &str, args: &[&str], programs: &[&str]) {
    if let Some(missing) = programs.iter().find(|program| sh::find(program).is_none()) {
        return steps.skip(missing, name);
    }
    steps.count(name, || sh::run(sh::cargo(root).args(DRIVERS).args(args)));
}

fn crash_states(_: &Path, steps: &mut Steps) {
    steps.count("crash states of the log", || states::run(&[]));
}

fn crash_rounds(_: &Path, steps: &mut Steps) {
    for (members, rounds) in ROUNDS {
        let args = ["--members", members, "--rounds", rounds].map(str::to_owned);
        steps.count(&format!("kill -9, members: {members}"), || crash::run(&args));
    }
}

fn power_cuts(root: &Path, steps: &mut Steps) {
    for file_system in FILE_SYSTEMS {
        power_cuts_on(root, steps, file_system, &[POWER_CUTS]);
    }
}

/// The `numbers` are the rounds, and optionally the seed.
fn power_cuts_on(root: &Path, steps: &mut Steps, file_system: &str, numbers: &[&str]) {
    let name = format!("power cuts on {file_system}");
    let mkfs = format!("mkfs.{file_system}");
    if !can_mount_images() {
        return steps.skip("root with loop devices", &name);
    }
    if sh::find(&mkfs).is_none() {
        return steps.skip(&mkfs, &name);
    }

    steps.count(&name, || {
        sh::run(sh::cargo(root).args(["build", "--workspace", "--bin=prove"]))?;
        // In a namespace of their own, the mounts and their loop devices go even after Ctrl-C.
        let mut unshare = Command::new("unshare");
        unshare.arg("--mount").arg(sh::target_dir(root).join("debug/prove"));
        sh::run(unshare.args(["disks", file_system]).args(numbers))
    });
}

/// The user id does not tell, since root in a container usually has neither loop devices nor the right to mount.
fn can_mount_images() -> bool {
    File::options().write(true).open("/dev/loop-control").is_ok()
        && sh::capture(Command::new("unshare").args(["--mount", "true"])).is_ok()
}

/// The runs of `tests/programs` that the tests leave out.
fn long_programs(root: &Path, steps: &mut Steps) {
    let mut tests = sh::cargo(root);
    tests.args(["test", "--package=oarlock-programs", "--", "host_shards", "service_inventory"]);
    steps.run("hosts and a service", tests.env("OARLOCK_LONG", "1"));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `crashes` has a job of its own at night, with more rounds. Two tasks share the job of the other parts.
    #[test]
    fn every_part_runs_in_a_workflow() {
        for part in ["matrix", "shown"] {
            let command = format!("run: cargo xtask prove {part}\n");
            assert!(include_str!("../../.github/workflows/ci.yml").contains(&command), "{part}");
        }

        let workflow = include_str!("../../.github/workflows/nightly.yml");
        let names = PARTS.iter().map(|(name, _)| *name);
        let names = names.filter(|name| !["matrix", "shown", "crashes"].contains(name));
        let matrix = format!("part: [planted, upgrade, {}]", names.collect::<Vec<_>>().join(", "));
        assert!(workflow.contains(&matrix), "nightly.yml lacks `{matrix}`");
    }

    #[test]
    fn an_unknown_part_is_refused() {
        run(&["plated".to_owned()]).expect_err("misspelled");
        run(&["matrix", "plated"].map(str::to_owned)).expect_err("the second is misspelled");
        run(&["soak", "long", "plated"].map(str::to_owned)).expect_err("the third is misspelled");
    }

    #[test]
    fn parts_are_selected_by_name_and_keep_their_order() {
        let args = ["soak", "crashes", "states", "matrix"].map(str::to_owned);
        let selected = select(&args).expect("four parts");
        let names: Vec<_> = selected.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["matrix", "states", "crashes", "soak"]);

        assert_eq!(select(&[]).expect("no part is named").len(), PARTS.len());
    }
}
