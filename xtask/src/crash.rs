//! `cargo xtask prove crashes`: the release binary under load and `kill -9`. The loop itself is in `oarlock-tests`,
//! where the client is; the cluster tests run the same loop, shorter.

use crate::sh;

const USAGE: &str = "usage: cargo xtask prove crashes [--rounds N] [--members 1|3] [--writers N] [--seed S] \
                     [--server BINARY]";

/// The options of the loop, each of which takes a value.
const FLAGS: [&str; 5] = ["--rounds", "--members", "--writers", "--seed", "--server"];

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    // The loop would refuse a misspelled option only after a release build.
    if args.iter().step_by(2).any(|flag| !FLAGS.contains(&flag.as_str())) {
        return Err(USAGE.to_owned());
    }

    let root = sh::root();
    sh::run(sh::cargo(&root).args([
        "build",
        "--release",
        "--package",
        "oarlock-server",
        "--bin",
        "oarlock",
    ]))?;

    let server = sh::target_dir(&root).join("release/oarlock");
    let loop_args = ["run", "--quiet", "--package", "oarlock-tests", "--bin", "crash", "--"];
    sh::run(sh::cargo(&root).args(loop_args).arg("--server").arg(server).args(args))
}
