//! The members' processes. Any of them may lead at any time, because a loaded machine causes elections.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::client::{receive, send};

/// Only a failing test waits this long.
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

#[track_caller]
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// A free port. On Linux a bound socket keeps the port reserved across restarts, while the member can listen on it.
pub fn reserve_port() -> (SocketAddr, Option<TcpSocket>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (socket.local_addr().unwrap(), cfg!(target_os = "linux").then_some(socket))
}

/// Dropping it kills and reaps the process.
pub struct Process {
    pub peer: SocketAddr,
    pub http: SocketAddr,
    /// The command line of every start.
    pub args: String,
    dir: TempDir,
    child: Option<Child>,
    _ports: [Option<TcpSocket>; 2],
}

/// Three members that do not run yet.
pub fn plan() -> [Process; 3] {
    let ports = [(); 3].map(|()| (reserve_port(), reserve_port()));
    let peers = ports.each_ref().map(|((peer, _), _)| format!("http://{peer}")).join(",");
    ports.map(|((peer, peer_port), (http, http_port))| {
        let args = format!("--dir data --url http://{peer} --peers {peers} --http {http}");
        let dir = TempDir::new().unwrap();
        Process { peer, http, args, dir, child: None, _ports: [peer_port, http_port] }
    })
}

/// Starts all members, and waits until each has a leader.
pub fn start_all(members: &mut [Process; 3], program: &str) {
    for member in members.iter_mut() {
        member.start(program);
    }
    for member in members.iter() {
        member.until("etcd_server_has_leader", "1");
    }
}

pub fn leader_first(members: &mut [Process; 3]) -> &mut [Process; 3] {
    let leader = eventually("a leader", || members.iter().position(Process::leads));
    members.swap(0, leader);
    members
}

impl Process {
    pub fn start(&mut self, program: &str) {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"));
        let mut command = Command::new(program);
        command.args(self.args.split(' ')).current_dir(&self.dir).env_remove("RUST_LOG");
        assert!(self.child.replace(command.stderr(log.unwrap()).spawn().unwrap()).is_none());
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn stop(&mut self) {
        self.signal("TERM");
        assert!(eventually("exit", || self.child.as_mut()?.try_wait().unwrap()).success());
        self.child = None;
    }

    pub fn signal(&self, name: &str) {
        let command = format!("kill -{name} {}", self.child.as_ref().unwrap().id());
        assert!(Command::new("sh").args(["-c", &command]).status().unwrap().success());
    }

    pub fn wipe(&self) {
        fs::remove_dir_all(self.dir.path().join("data")).unwrap();
    }

    /// The value of a metric, if the member answers.
    pub fn metric(&self, name: &str) -> Option<String> {
        let (_, page) = send(self.http, "", "GET /metrics", &Value::Null).and_then(receive).ok()?;
        let line = page.lines().find(|line| line.starts_with(&format!("{name}{{")))?;
        line.rsplit(' ').next().map(str::to_owned)
    }

    fn has(&self, metric: &str, value: &str) -> bool {
        self.metric(metric).is_some_and(|found| found == value)
    }

    #[track_caller]
    pub fn until(&self, metric: &str, value: &str) {
        eventually(metric, || self.has(metric, value).then_some(()));
    }

    pub fn leads(&self) -> bool {
        self.has("etcd_server_is_leader", "1")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            println!("--- {}\n{log}", self.args);
        }
    }
}
