//! One member's process, and connections to it.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(30);

#[track_caller]
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// A free port. On Linux a bound socket keeps the port reserved across restarts, while the member can listen on it.
fn reserve_port() -> (SocketAddr, Option<TcpSocket>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    (socket.local_addr().unwrap(), cfg!(target_os = "linux").then_some(socket))
}

/// Dropping it kills and reaps the process.
pub struct Process {
    pub name: &'static str,
    pub url: String,
    program: &'static str,
    address: SocketAddr,
    dir: TempDir,
    child: Option<Child>,
    _ports: [Option<TcpSocket>; 2],
}

impl Process {
    pub fn new(program: &'static str, name: &'static str) -> Self {
        let ((peer, peer_port), (address, client_port)) = (reserve_port(), reserve_port());
        let (url, dir) = (format!("http://{peer}"), TempDir::new().unwrap());
        Self { name, url, program, address, dir, child: None, _ports: [peer_port, client_port] }
    }

    pub fn start(&mut self, args: &[&str]) {
        assert!(!self.is_running());
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"));
        let child = Command::new(self.program)
            .args(["--name", self.name, "--peer-url", &self.url, "--dir", "data"])
            .args(["--listen", &self.address.to_string()])
            .args(args)
            .current_dir(&self.dir)
            .env_remove("RUST_LOG")
            .stderr(log.unwrap())
            .spawn();
        self.child = Some(child.unwrap());
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn signal(&self, name: &str) {
        let command = format!("kill -{name} {}", self.child.as_ref().unwrap().id());
        assert!(Command::new("sh").args(["-c", &command]).status().unwrap().success());
    }

    #[track_caller]
    pub fn exit_status(&mut self) -> ExitStatus {
        let status = eventually("exit", || self.child.as_mut().unwrap().try_wait().unwrap());
        self.child = None;
        status
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    #[track_caller]
    pub fn send(&self, bytes: impl AsRef<[u8]>) -> Connection {
        let mut stream = eventually("connect", || TcpStream::connect(self.address).ok());
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(bytes.as_ref()).unwrap();
        Connection(BufReader::new(stream))
    }

    /// One attempt; `None` if the reply is `retry`.
    #[track_caller]
    pub fn attempt(&self, line: &str) -> Option<Value> {
        let reply = self.send(format!("{line}\n")).reply();
        println!("{}: {line:.100} -> {:.300}", self.name, reply.to_string());
        reply.get("retry").is_none().then_some(reply)
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> Value {
        expect("ok", eventually(line, || self.attempt(line)))
    }

    #[track_caller]
    pub fn refuses(&self, line: &str, reason: &str) {
        let given = expect("refused", eventually(line, || self.attempt(line))).to_string();
        assert!(given.contains(reason), "{given} lacks `{reason}`");
    }

    /// A number in the status, by its path.
    pub fn status(&self, path: &str) -> u64 {
        self.ok("node status").pointer(&format!("/{path}")).unwrap().as_u64().unwrap()
    }

    pub fn leads(&self) -> bool {
        self.is_running() && self.ok("node status")["role"] == "leader"
    }

    /// Opens a session, and returns a function that makes its next request from a command.
    pub fn session(&self) -> impl FnMut(&str) -> String + use<> {
        let (id, mut sequence) = (self.ok("open"), 0);
        move |command| {
            sequence += 1;
            format!("once {} {sequence} {command}", id.as_str().unwrap())
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            println!("--- log of {}\n{}", self.name, self.log());
        }
    }
}

#[track_caller]
pub fn expect(kind: &str, reply: Value) -> Value {
    assert!(reply.get(kind).is_some(), "expected `{kind}`, got {reply}");
    reply[kind].clone()
}

pub struct Connection(pub BufReader<TcpStream>);

impl Connection {
    #[track_caller]
    pub fn reply(&mut self) -> Value {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a reply in time");
        serde_json::from_str(&line).expect("a line of JSON")
    }

    /// Skips events until one contains `text`.
    #[track_caller]
    pub fn until_event(&mut self, text: &str) {
        while !self.reply().to_string().contains(text) {}
    }
}
