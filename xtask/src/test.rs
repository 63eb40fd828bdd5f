//! `cargo xtask test`: every behaviour, with one line at the end that says how much ran and what did not.
//!
//! It takes about twenty minutes on two processors, with all dependencies built. Longer tests belong to
//! `cargo xtask prove`.

use crate::programs::Program;
use crate::steps::Steps;
use crate::{projects, sh, states};

/// A named set of arguments for `cargo test --no-run`.
struct Build {
    name: &'static str,
    args: &'static [&'static str],
}

/// In the dev profile and one target directory, so that nothing is built twice without a reason.
const BUILDS: &[Build] = &[
    // Unit, integration, compatibility; the cluster tests, the short crash loop and etcdctl are in oarlock-tests.
    Build { name: "workspace", args: &["--workspace", "--features", sh::TESTING] },
    // The failpoints compile to nothing above.
    Build {
        name: "raftnode, failpoints",
        args: &[
            "-p",
            "oarlock-raftnode",
            "--features",
            "testing,failpoints",
            "--test",
            "failpoints",
        ],
    },
];

/// The tests that convert, store and send messages, with raft-rs's other codec. It needs a protoc 3.x.
const PROST: Build = Build {
    name: "raftnode, prost-codec",
    args: &[
        "-p",
        "oarlock-raftnode",
        "--no-default-features",
        "--features",
        "prost-codec,wal,testing",
        "--lib",
        "--test",
        "conformance",
        "--test",
        "log_stores",
        "--test",
        "core",
    ],
};

/// The slowest test binaries. They start first, so that none of them runs alone at the end.
const LONGEST: [&str; 5] = ["failpoints", "cluster", "log", "simdisk_log", "crowd"];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    if let Some(arg) = args.first() {
        return Err(format!(
            "`cargo xtask test` runs everything and takes no {arg}; `cargo test` takes filters"
        ));
    }
    let root = sh::root();
    let mut steps = Steps::new(&root);
    // The log is crashed and damaged many thousand times, which takes minutes unless it is optimized.
    let optimized = ["test", "--no-run", "--test", "simdisk_log"];
    let mut programs =
        steps.build("wal, optimized", sh::cargo(&root).args(optimized).args(states::TARGET));
    programs.retain(|program| program.is_test);
    let of_wal = programs.clone();
    let is_new = |program: &Program| !of_wal.iter().any(|other| other.is_same_test(program));
    let prost = sh::has_protoc().then_some(&PROST);
    for build in BUILDS.iter().chain(prost) {
        let built =
            steps.build(build.name, sh::cargo(&root).args(["test", "--no-run"]).args(build.args));
        programs.extend(built.into_iter().filter(|program| program.is_test && is_new(program)));
    }
    if prost.is_none() {
        steps.skip("protoc 3.x", PROST.name);
    }
    let examples = ["build", "--workspace", "--examples", "--features", sh::TESTING];
    programs.extend(steps.build("examples", sh::cargo(&root).args(examples)));
    programs.sort_by_key(|program| {
        LONGEST.iter().position(|name| *name == program.name).unwrap_or(LONGEST.len())
    });
    steps.run_side_by_side(&programs, |command| {
        command
            .env("OARLOCK_STATES", states::IN_TEST)
            .env("OARLOCK_STRIDE", states::STRIDE_IN_TEST);
    });
    let documented = ["test", "--workspace", "--doc", "--features", sh::TESTING];
    steps.run("examples in the documentation", sh::cargo(&root).args(documented));
    projects::test(&root, &root, &["--locked"], &mut steps);
    steps.conclude()
}
