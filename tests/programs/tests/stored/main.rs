//! The directories that releases have written open with the working tree, and hold what they held.

mod adapters;
mod host_shards;
mod service_inventory;

use std::env;
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use oarlock_tests::{Process, eventually, require_that, scenario, unpack};
use tokio::net::TcpSocket;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// How long a port may stay taken. Linux keeps that of a closed connection for a minute.
const PORT_TIMEOUT: Duration = Duration::from_secs(90);

/// Has the arguments of a process that [`spawn`] starts, one in each line.
const ARGUMENTS: &str = "OARLOCK_STORED_ARGUMENTS";

/// Runs `check` on a copy of each of the `archives` of `tests/golden`.
fn check_archives(archives: &[&str], check: impl Fn(&Path) -> Outcome) {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    for archive in archives {
        scenario(archive, |scratch| {
            let dir = scratch.path().join("data");
            unpack(&golden.join(archive), &dir)?;
            check(&dir).expect(archive);
            Ok(())
        });
    }
}

/// Runs `check` on what `write` has left. With `OARLOCK_ARCHIVES`, that is first packed into the directory so named.
fn check_new_data(
    name: &str,
    write: impl FnOnce(&Path) -> Outcome,
    check: impl FnOnce(&Path) -> Outcome,
) {
    scenario(name, |scratch| {
        let dir = scratch.path().join("data");
        std::fs::create_dir(&dir)?;
        write(&dir).expect("the data is written");

        if let Some(archives) = env::var_os("OARLOCK_ARCHIVES") {
            let archive = Path::new(&archives).join(format!("{name}.tar.gz"));
            let mut tar = Command::new("tar");
            let status = tar.arg("-czf").arg(archive).arg("-C").arg(&dir).arg(".").status()?;
            assert!(status.success(), "tar has ended with {status}");
        }

        check(&dir).expect(name);
        Ok(())
    });
}

/// Starts this binary with only `test`, which finds its [`arguments`], and then plays the process. Its log lies beside
/// `dir`.
fn spawn(test: &str, dir: &Path, arguments: &[&str]) -> Outcome<Process> {
    let mut command = Command::new(env::current_exe()?);
    command.args(["--exact", test, "--nocapture"]);
    command.env(ARGUMENTS, format!("{}\n{}", dir.display(), arguments.join("\n")));

    let log = dir.with_file_name("processes.log");
    Ok(Process::spawn(test, &mut command, &log).map_err(|failure| failure.to_string())?)
}

/// The directory and the other arguments, if [`spawn`] has started this process. It then ends with its parent.
fn arguments<const N: usize>() -> Option<[String; N]> {
    let arguments = env::var(ARGUMENTS).ok()?;
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_line(&mut String::new());
        std::process::exit(3);
    });
    let lines = Vec::from_iter(arguments.lines().map(String::from));
    Some(lines.try_into().expect("as many arguments as the test takes"))
}

fn is_long() -> bool {
    env::var_os("OARLOCK_LONG").is_some()
}

/// Keeps the ports that archives store from other tests and checkouts, and from sockets that ask Linux for any port.
struct Reservation {
    _lock: File,
    /// Bound with `SO_REUSEADDR`, and not listening, so a member can still bind the ports by their numbers. Other
    /// systems do not allow that, and give out only ports from 49152 on.
    _sockets: Vec<TcpSocket>,
}

impl Reservation {
    /// Waits until the ports are free. If another program keeps one, the test is skipped by name, and this returns
    /// `None`.
    fn new(name: &str, ports: &[u16]) -> Option<Self> {
        let path = env::temp_dir().join(format!("oarlock-program-{name}.lock"));
        let lock = File::create(path).expect("a temporary file");
        lock.lock().expect("a lock");

        let mut sockets = Vec::new();
        for &port in ports {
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
