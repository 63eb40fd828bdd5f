//! Each program that was written against a release still runs, and exits with 0. `cargo xtask prove programs` runs
//! what takes too long for this place: `raftnode-multi`, and the parts behind `OARLOCK_LONG`.

use oarlock_tests::{Outcome, Process, eventually, require_that, scenario, unpack};
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::net::TcpSocket;

/// How long a program may run.
const RUN_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a port may stay taken. Linux keeps that of a closed connection for a minute.
const PORT_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs `binary`, which listens on `ports`.
fn run(binary: &str, ports: impl IntoIterator<Item = u16>) {
    let Some(_reservation) = Reservation::new(binary, ports) else { return };
    run_with(binary, |_, _| Ok(()));
}

/// Runs `binary check DIR` on each of the `archives` of `tests/golden`, which releases wrote.
fn check(binary: &str, ports: impl IntoIterator<Item = u16>, archives: &[&str]) {
    let Some(_reservation) = Reservation::new(binary, ports) else { return };
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    for archive in archives {
        run_with(binary, |command, dir| {
            command.arg("check").arg(dir.join(archive));
            unpack(&golden.join(archive), &dir.join(archive))
        });
    }
}

/// Runs `binary`, with its temporary files in the test's directory. `prepare` gets the command and that directory
/// first.
fn run_with(binary: &str, prepare: impl FnOnce(&mut Command, &Path) -> Outcome) {
    let name = file_name(binary);
    scenario(name, |scratch| {
        let mut command = Command::new(binary);
        command.env("TMPDIR", scratch.path()).process_group(0);
        prepare(&mut command, scratch.path())?;
        let mut process = Process::spawn(name, &mut command, &scratch.path().join("program.log"))?;
        let end = process.wait(RUN_TIMEOUT);
        if end.as_ref().is_ok_and(|end| end.success()) {
            return Ok(());
        }
        // Some programs start copies of themselves, which would keep the ports.
        Command::new("kill").args(["-KILL", "--", &format!("-{}", process.id())]).output()?;
        end?;
        Err(process.failure("failed"))
    });
}

fn file_name(binary: &str) -> &str {
    binary.rsplit('/').next().expect("a file name")
}

/// Keeps a program's ports from the same test in another checkout, and from sockets that ask Linux for any port.
struct Reservation {
    _lock: File,
    /// Bound with `SO_REUSEADDR`, and not listening, so the program can still bind the ports by their numbers. Other
    /// systems do not allow that, and give out only ports from 49152 on.
    _sockets: Vec<TcpSocket>,
}

impl Reservation {
    /// Waits until the ports are free. The sources of released programs never change, and so neither do their ports. If
    /// another program keeps one, the test is therefore skipped by name, and this returns `None`.
    fn new(binary: &str, ports: impl IntoIterator<Item = u16>) -> Option<Self> {
        let path = std::env::temp_dir().join(format!("oarlock-program-{}.lock", file_name(binary)));
        let lock = File::create(path).expect("a temporary file");
        lock.lock().expect("a lock");

        let mut sockets = Vec::new();
        for port in ports {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_reuseaddr(true).expect("an option of every socket");
            let bind = || socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok();
            let is_free = eventually("a free port", PORT_TIMEOUT, bind).is_ok();
            require_that(is_free, &format!("port {port}, which another program holds"))?;

            if cfg!(target_os = "linux") {
                sockets.push(socket);
            }
        }
        Some(Self { _lock: lock, _sockets: sockets })
    }
}

fn is_long() -> bool {
    std::env::var_os("OARLOCK_LONG").is_some()
}

/// Four hosts after moves, splits and a dropped group. One was stopped, and three were killed.
#[test]
fn host_shards_reads_the_data_of_its_release() {
    let (binary, ports) = (env!("CARGO_BIN_EXE_host-shards"), (43601..=43617).step_by(2));
    let archives = [
        "host-6f79430",
        "host-4c74778",
        "host-4d61b38",
        "host-6b65bdc",
        "host-a41a732",
        "host-db32de9",
    ];
    check(binary, ports.clone(), &archives);
    if is_long() {
        run(binary, ports);
        run(env!("CARGO_BIN_EXE_host-shortest"), [43621, 43623, 43625]);
    }
}

#[test]
fn raftnode_bank_runs() {
    run(env!("CARGO_BIN_EXE_raftnode-bank"), (42110..=42112).chain(42120..=42123));
}

#[test]
fn raftnode_first_runs() {
    run(env!("CARGO_BIN_EXE_raftnode-first"), [43001, 43003]);
}

#[test]
fn raftnode_tickets_runs() {
    run(env!("CARGO_BIN_EXE_raftnode-tickets"), [43011, 43013, 43015, 43017]);
}

/// Without an argument the program leaves out the cases that it marks as open.
#[test]
fn reports_runs() {
    run(env!("CARGO_BIN_EXE_reports"), (43041..=43143).step_by(2));
}

#[test]
fn server_embedded_runs() {
    run(env!("CARGO_BIN_EXE_server-embedded"), [43031, 43033]);
}

/// A log and a snapshot of each adapter, after an overwrite and a compaction.
#[test]
fn storage_adapters_read_the_data_of_their_release() {
    check(env!("CARGO_BIN_EXE_storage-adapters"), [], &["storage-4d61b38"]);
}

/// Imports into each adapter, some of them unfinished, and openraft's log in MessagePack with its snapshots.
#[test]
fn storage_imports_read_the_data_of_their_release() {
    let archives = ["storage-6b65bdc", "storage-a41a732", "storage-db32de9"];
    check(env!("CARGO_BIN_EXE_storage-imports"), [], &archives);
}

/// Three members and two backups, with commands and snapshots of two versions of the service.
#[test]
fn service_inventory_reads_the_data_of_its_release() {
    let (binary, ports) = (env!("CARGO_BIN_EXE_service-inventory"), (43201..=43227).step_by(2));
    let archives = [
        "service-6f79430",
        "service-4c74778",
        "service-4d61b38",
        "service-6b65bdc",
        "service-a41a732",
        "service-db32de9",
    ];
    check(binary, ports.clone(), &archives);
    if is_long() {
        run(binary, ports);
    }
}

#[test]
fn smoke_runs() {
    run(env!("CARGO_BIN_EXE_smoke"), []);
}

#[test]
fn wal_eventstore_runs() {
    run(env!("CARGO_BIN_EXE_wal-eventstore"), []);
}

#[test]
fn wal_rawnode_runs() {
    run(env!("CARGO_BIN_EXE_wal-rawnode"), []);
}
