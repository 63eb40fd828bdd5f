//! `cargo xtask bench wal | groups | raftnode | transport | server`: measures our crate, its competitors and the
//! baseline in one run. The harness is a workspace of its own in `tests/bench`, with its own lock file and target
//! directory. Only the benches of the logs and of the node build competing crates.

use std::process::Command;

use crate::sh;

const USAGE: &str = "usage: cargo xtask bench wal|groups|raftnode|transport|server [--only A,B] [--quick] [--list] \
                     ...   (--help says more)";

pub(crate) fn run(args: &[String]) -> Result<(), String> {
    let package = match args.first().map(String::as_str) {
        Some("wal") => "oarlock-bench",
        Some("groups") => "oarlock-bench-groups",
        Some("raftnode") => "oarlock-bench-raftnode",
        Some("transport") => "oarlock-bench-transport",
        Some("server") => "oarlock-bench-server",
        _ => return Err(USAGE.to_owned()),
    };
    let bench = sh::root().join("tests/bench");
    sh::run(sh::cargo(&bench).args(["build", "--release", "--locked", "--package", package]))?;
    let mut command = Command::new(sh::target_dir(&bench).join("release").join(package));
    if package == "oarlock-bench-server" && !args.iter().any(|arg| arg == "--list") {
        command.args(server(args)?);
    }
    sh::run(command.args(&args[1..]))
}

/// Builds the server, unless `args` name one. Returns the option that names it.
fn server(args: &[String]) -> Result<Vec<String>, String> {
    if args.iter().any(|arg| arg.starts_with("oarlock=")) {
        return Ok(Vec::new());
    }
    let root = sh::root();
    let build = ["build", "--release", "--locked", "--package", "oarlock-server"];
    sh::run(sh::cargo(&root).args(build).args(["--bin", "oarlock"]))?;
    let program = sh::target_dir(&root).join("release/oarlock");
    Ok(vec!["--program".to_owned(), format!("oarlock={}", program.display())])
}
