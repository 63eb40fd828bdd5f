//! A cluster of processes on this machine, for the tests and for `measure`. A service does not need this file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use crate::Failure;
use crate::client::Client;
use crate::copy::Files;
use crate::protocol::Call;

/// Members are numbered from 0 to 9. Dropping the cluster kills them.
pub struct LocalCluster {
    program: PathBuf,
    dir: PathBuf,
    /// The first of 20 ports.
    base: (Ipv4Addr, u16),
    running: BTreeMap<u16, Child>,
}

impl LocalCluster {
    pub fn new(program: impl Into<PathBuf>, dir: &Path, base: (Ipv4Addr, u16)) -> Self {
        Self { program: program.into(), dir: dir.into(), base, running: BTreeMap::new() }
    }

    pub fn files(&self, member: u16) -> Files {
        Files(self.dir.join(member.to_string()))
    }

    pub fn pid(&self, member: u16) -> u32 {
        self.running[&member].id()
    }

    /// A client that tries these members in this order.
    pub fn client(&self, members: impl IntoIterator<Item = u16>) -> Client {
        Client::new(members.into_iter().map(|member| self.address(member)).collect())
    }

    /// Starts members 0, 1 and 2, which bootstrap a cluster unless they have data.
    pub fn start_three(&mut self, flags: &[&str]) -> Result<(), Failure> {
        (0..3).try_for_each(|member| self.start(member, flags))
    }

    pub fn start(&mut self, member: u16, flags: &[&str]) -> Result<(), Failure> {
        let peers = Vec::from_iter((0..=member.max(2)).map(|member| self.peer_url(member)));
        self.kill(member);
        fs::create_dir_all(&self.dir)?;
        let child = Command::new(&self.program)
            .arg("serve")
            .arg(self.files(member).0)
            .args(["--peer", &self.peer_url(member), "--listen", &self.address(member).to_string()])
            .args(["--peers", &peers.join(",")])
            .args(flags)
            .stderr(File::create(self.output(member))?)
            .spawn()?;
        self.running.insert(member, child);
        Ok(())
    }

    /// Adds a member through member 0, starts it, and waits until it is a voter.
    pub fn join(&mut self, member: u16) -> Result<(), Failure> {
        self.client([0]).call(&Call::Add { peer_url: self.peer_url(member) })?;
        self.start(member, &[])?;
        let mut client = self.client([member]);
        wait_for("the promotion", || {
            let status = client.status()?;
            let voters = status["voters"].as_array();
            let is_voter = voters.is_some_and(|ids| ids.contains(&status["id"]));
            Ok(is_voter.then_some(()))
        })
    }

    /// Removes a member through member 0, and deletes its data.
    pub fn remove(&mut self, member: u16) -> Result<(), Failure> {
        self.client([0]).call(&Call::Remove { peer_url: self.peer_url(member) })?;
        self.kill(member);
        Ok(fs::remove_dir_all(self.files(member).0)?)
    }

    /// `kill -9`.
    pub fn kill(&mut self, member: u16) {
        if let Some(mut child) = self.running.remove(&member) {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }

    /// Waits until a member exits with an error, and returns its output.
    pub fn failure(&mut self, member: u16) -> Result<String, Failure> {
        let child = self.running.get_mut(&member).ok_or("the member was not started")?;
        match wait_for("the exit", || Ok(child.try_wait()?))?.code() {
            Some(1) => Ok(fs::read_to_string(self.output(member))?),
            other => Err(format!("the member has exited with {other:?}").into()),
        }
    }

    pub fn leader(&self) -> Result<u16, Failure> {
        wait_for("a leader", || {
            for &member in self.running.keys() {
                let status = self.client([member]).status()?;
                if status["leader"] == status["id"] {
                    return Ok(Some(member));
                }
            }
            Ok(None)
        })
    }

    /// The sum of a counter of the library's `Stats` over the running members.
    pub fn count(&self, counter: &str) -> Result<u64, Failure> {
        let mut sum = 0;
        for &member in self.running.keys() {
            let status = self.client([member]).status()?;
            sum += status["stats"][counter].as_u64().ok_or("no such counter")?;
        }
        Ok(sum)
    }

    fn address(&self, member: u16) -> SocketAddr {
        (self.base.0, self.base.1 + member).into()
    }

    fn peer_url(&self, member: u16) -> String {
        format!("http://{}", self.address(10 + member))
    }

    fn output(&self, member: u16) -> PathBuf {
        self.dir.join(format!("{member}.log"))
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for member in 0..10 {
            self.kill(member);
        }
    }
}

/// Polls for at most three minutes.
pub fn wait_for<T>(
    what: &str,
    mut poll: impl FnMut() -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + Duration::from_mins(3);
    while Instant::now() < deadline {
        if let Some(found) = poll()? {
            return Ok(found);
        }
        thread::sleep(Duration::from_millis(20));
    }
    Err(format!("timed out waiting for {what}").into())
}
