//! Each program that was written against a release still runs, and exits with 0. `cargo xtask prove programs` runs
//! what takes too long for this place: `raftnode-multi`, and the parts behind `OARLOCK_LONG`.

use oarlock_tests::{Outcome, Process, eventually, scenario, unpack};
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

/// Runs `binary`, which listens on `ports`. Its temporary files go into the test's directory.
fn run(binary: &str, ports: impl IntoIterator<Item = u16>) {
    run_with(binary, ports, |_, _| Ok(()));
}

/// Runs `binary check DIR` on the archive `data` of `tests/golden`, which a release wrote.
fn check(binary: &str, ports: impl IntoIterator<Item = u16>, data: &str) {
    run_with(binary, ports, |command, dir| {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        command.arg("check").arg(dir.join(data));
        unpack(&golden.join(data), &dir.join(data))
    });
}

/// As [`run`]; `prepare` gets the command and the test's directory first.
fn run_with(
    binary: &str,
    ports: impl IntoIterator<Item = u16>,
    prepare: impl FnOnce(&mut Command, &Path) -> Outcome,
) {
    let name = binary.rsplit('/').next().expect("a file name");
    scenario(name, |scratch| {
        // The same test in another checkout needs the same ports.
        let lock = File::create(std::env::temp_dir().join(format!("oarlock-program-{name}.lock")))?;
        lock.lock()?;
        let _reserved = ports.into_iter().map(reserve).collect::<Outcome<Vec<_>>>()?;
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

/// Waits until `port` is free, and keeps Linux from giving it to a socket of another test that asks for any port.
///
/// The socket is bound with `SO_REUSEADDR` and does not listen, so the program can still bind the port by its number.
/// Other systems do not allow that, and give out only ports from 49152 on.
fn reserve(port: u16) -> Outcome<Option<TcpSocket>> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    let bind = || socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok();
    eventually(&format!("port {port} to be free"), PORT_TIMEOUT, bind)?;
    Ok(cfg!(target_os = "linux").then_some(socket))
}

fn is_long() -> bool {
    std::env::var_os("OARLOCK_LONG").is_some()
}

/// Four hosts after moves, splits and a dropped group. One was stopped, and three were killed.
#[test]
fn host_shards_reads_the_data_of_its_release() {
    let (binary, ports) = (env!("CARGO_BIN_EXE_host-shards"), (43601..=43617).step_by(2));
    check(binary, ports.clone(), "host-6f79430");
    check(binary, ports.clone(), "host-4c74778");
    check(binary, ports.clone(), "host-4d61b38");
    check(binary, ports.clone(), "host-6b65bdc");
    check(binary, ports.clone(), "host-a41a732");
    check(binary, ports.clone(), "host-db32de9");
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
    check(env!("CARGO_BIN_EXE_storage-adapters"), [], "storage-4d61b38");
}

/// Imports into each adapter, some of them unfinished, and openraft's log in MessagePack with its snapshots.
#[test]
fn storage_imports_read_the_data_of_their_release() {
    check(env!("CARGO_BIN_EXE_storage-imports"), [], "storage-6b65bdc");
    check(env!("CARGO_BIN_EXE_storage-imports"), [], "storage-a41a732");
    check(env!("CARGO_BIN_EXE_storage-imports"), [], "storage-db32de9");
}

/// Three members and two backups, with commands and snapshots of two versions of the service.
#[test]
fn service_inventory_reads_the_data_of_its_release() {
    let (binary, ports) = (env!("CARGO_BIN_EXE_service-inventory"), (43201..=43227).step_by(2));
    check(binary, ports.clone(), "service-6f79430");
    check(binary, ports.clone(), "service-4c74778");
    check(binary, ports.clone(), "service-4d61b38");
    check(binary, ports.clone(), "service-6b65bdc");
    check(binary, ports.clone(), "service-a41a732");
    check(binary, ports.clone(), "service-db32de9");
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
