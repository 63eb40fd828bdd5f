//! The life of a cluster whose three processes run in different time zones.

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use tokio::net::TcpSocket;

use crate::member::{ANSWER, ARGUMENTS};

const ZONES: [&str; 3] = ["UTC0", "NPT-5:45", "PST8PDT,M3.2.0,M11.1.0"];

/// The first refusal of a member.
pub type Outcome<T = ()> = Result<T, String>;

struct Process {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn answer(&mut self) -> Outcome {
        let mut lines = self.output.by_ref().map_while(Result::ok);
        let answer = lines.find_map(|line| Some(line.strip_prefix(ANSWER)?.to_owned()));
        match answer.expect("the member has not panicked") {
            answer if answer == "ok" => Ok(()),
            refusal => Err(refusal),
        }
    }

    fn ask(&mut self, request: &str) -> Outcome {
        writeln!(self.child.stdin.as_ref().expect("a pipe"), "{request}").expect("it runs");
        self.answer()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct Cluster<'a> {
    /// The test that plays a member when it finds the arguments.
    test: &'a str,
    dir: &'a Path,
    /// Those of the three members, and that of a restored one.
    urls: [String; 4],
    members: Vec<Process>,
    /// How many commands one round has, and how many were applied.
    round: usize,
    commands: usize,
}

impl Cluster<'_> {
    fn spawn(&self, zone: &str, arguments: [&str; 5]) -> Outcome<Process> {
        let mut command = Command::new(std::env::current_exe().expect("this test"));
        command.args(["--exact", self.test, "--nocapture"]);
        command.env("TZ", zone).env(ARGUMENTS, arguments.join("\n"));
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a process");

        let output = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let mut process = Process { child, output };
        process.answer().map(|()| process)
    }

    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    fn start(&self, member: usize, version: &str, zone: usize) -> Outcome<Process> {
        let dir = self.path(&member.to_string());
        self.spawn(
            ZONES[zone % 3],
            [version, &dir, &self.urls[member], &self.urls[..3].join(","), ""],
        )
    }

    /// Restarts the members one by one, each `moved` by as many zones.
    fn restart(&mut self, version: &str, moved: usize) -> Outcome {
        for member in 0..3 {
            self.members[member].ask("stop")?;
            self.members[member].child.wait().expect("it ends");
            self.members[member] = self.start(member, version, member + moved)?;
            self.members[member].ask(&format!("check {}", self.commands))?;
        }
        Ok(())
    }

    fn ask_all(&mut self, request: &str) -> Outcome {
        self.members.iter_mut().try_for_each(|member| member.ask(request))
    }

    /// Proposes each value once, through the members in turn.
    fn propose(&mut self) -> Outcome {
        for _ in 0..self.round {
            self.members[self.commands % 3].ask(&format!("propose {}", self.commands))?;
            self.commands += 1;
        }
        self.ask_all(&format!("check {}", self.commands))
    }

    fn compare(&mut self) -> Outcome {
        self.members[0].ask("compare")?;
        self.ask_all(&format!("check {}", self.commands))
    }

    /// Version 0 restores a member's backup, in another zone.
    fn back_up_and_restore(&mut self, name: &str) -> Outcome {
        let backup = self.path(&format!("{name}.backup"));
        self.members[1].ask(&format!("backup {backup}"))?;

        let url = &self.urls[3];
        let mut restored = self.spawn(ZONES[0], ["0", &self.path(name), url, url, &backup])?;
        restored.ask(&format!("check {}", self.commands))
    }
}

/// The URL of a free port. On Linux a bound socket keeps the port reserved, while the member can listen on it.
fn reserve_port() -> (String, Option<TcpSocket>) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option of every socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let url = format!("http://{}", socket.local_addr().expect("it is bound"));
    (url, cfg!(target_os = "linux").then_some(socket))
}

/// Takes a cluster through all that encodes a value. One round of commands has `round` values.
pub fn live(test: &str, round: usize) -> Outcome {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = [(); 4].map(|()| reserve_port());
    let urls = ports.each_ref().map(|(url, _)| url.clone());
    let mut cluster =
        Cluster { test, dir: dir.path(), urls, members: Vec::new(), round, commands: 0 };
    for member in 0..3 {
        cluster.members.push(cluster.start(member, "0", member)?);
    }

    // Only one member has a snapshot at first, so that the others compare it with values that were never stored.
    cluster.propose()?;
    cluster.members[0].ask("snapshot")?;
    cluster.propose()?;
    cluster.restart("0", 1)?;
    cluster.propose()?;
    cluster.compare()?;
    cluster.ask_all("snapshot")?;
    cluster.back_up_and_restore("before")?;

    cluster.propose()?;
    cluster.restart("1", 2)?;
    cluster.propose()?;
    cluster.ask_all("snapshot")?;
    cluster.back_up_and_restore("held")?;

    cluster.propose()?;
    cluster.restart("0", 0)?;
    cluster.propose()?;
    cluster.compare()
}
