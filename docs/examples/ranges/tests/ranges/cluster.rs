//! Hosts as processes on loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{self, Child, Command};
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_ranges::bounds::Bounds;
use oarlock_ranges::placement::next_move;
use oarlock_ranges::protocol::{Connection, OK, RETRY};
use tempfile::TempDir;

use crate::Result;

/// Repeats `check` until it succeeds. After a minute, it returns the last error.
pub fn eventually<T>(mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        match check() {
            Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(50)),
            result => return result,
        }
    }
}

pub fn require(holds: bool, otherwise: impl Into<String>) -> Result {
    if holds { Ok(()) } else { Err(otherwise.into().into()) }
}

/// A range's line in the `status` of a host.
#[derive(Clone, Debug)]
pub struct Member {
    pub range: u64,
    pub bounds: Bounds,
    pub keys: u64,
    pub hosts: BTreeSet<u32>,
    pub leader: u32,
    pub snapshots_sent: u64,
    pub snapshots_installed: u64,
}

pub struct Cluster {
    dir: TempDir,
    pub addresses: BTreeMap<u32, SocketAddr>,
    flags: &'static [&'static str],
    running: BTreeMap<u32, Child>,
}

impl Cluster {
    /// On Linux each run has a loopback address of its own, so no other program takes the port of a killed host.
    pub fn start(hosts: &[u32], flags: &'static [&'static str]) -> Result<Self> {
        static PORT: AtomicU16 = AtomicU16::new(17600);
        let [_, b, c, d] = process::id().to_be_bytes();
        let own = Ipv4Addr::new(127, b + 1, c, d);
        let ip = if cfg!(target_os = "linux") { own } else { Ipv4Addr::LOCALHOST };
        let addresses = (1..=5).map(|id| (id, (ip, PORT.fetch_add(2, Relaxed)).into())).collect();
        let mut cluster =
            Self { dir: tempfile::tempdir()?, addresses, flags, running: BTreeMap::new() };
        cluster.run(hosts)?;
        Ok(cluster)
    }

    /// A host lists no later ones: the others hear of those by their `hello`.
    pub fn run(&mut self, hosts: &[u32]) -> Result {
        for &host in hosts {
            let known = self.addresses.range(..=host.max(3));
            let list: Vec<_> = known.map(|(id, address)| format!("{id}={address}")).collect();
            let child = Command::new(env!("CARGO_BIN_EXE_oarlock-ranges"))
                .args(["serve", &host.to_string()])
                .arg(self.dir.path().join(host.to_string()))
                .arg(list.join(","))
                .args(self.flags)
                .spawn()?;
            self.running.insert(host, child);
        }
        hosts.iter().try_for_each(|host| eventually(|| self.call(*host, "status")).map(drop))
    }

    /// `kill -9`, of all the hosts at once.
    pub fn kill(&mut self, hosts: &[u32]) -> Result {
        let mut killed: Vec<_> = hosts.iter().filter_map(|it| self.running.remove(it)).collect();
        killed.iter_mut().try_for_each(Child::kill)?;
        let ends: Vec<_> = killed.iter_mut().map(Child::wait).collect();
        for end in ends {
            assert_eq!(end?.code(), None, "one of {hosts:?} had ended by itself");
        }
        Ok(())
    }

    pub fn stop(&mut self, host: u32) -> Result {
        assert_eq!(self.call(host, "stop")?, OK);
        let child = self.running.get_mut(&host).ok_or("it does not run")?;
        assert!(eventually(|| Ok(child.try_wait()?.ok_or("it still runs")?))?.success());
        self.running.remove(&host);
        Ok(())
    }

    pub fn call(&self, host: u32, request: &str) -> Result<String> {
        Ok(Connection::open(self.addresses[&host])?.call(request)?)
    }

    /// Repeats a request until it is acknowledged.
    pub fn insist(&self, host: u32, request: &str) -> Result {
        eventually(|| self.call(host, request).and_then(|answer| require(answer == OK, answer)))
    }

    /// The members on a host. Fails if it has keys that they do not count, or lacks some.
    pub fn members(&self, host: u32) -> Result<Vec<Member>> {
        let status = self.call(host, "status")?;
        let mut lines = status
            .lines()
            .map(|line| BTreeMap::from_iter(line.split(' ').filter_map(|it| it.split_once('='))));
        let keys: u64 = lines.next().ok_or("no status")?["keys"].parse()?;
        let mut members = Vec::new();
        for line in lines {
            members.push(Member {
                range: line["range"].parse()?,
                bounds: Bounds { start: line["start"].into(), end: line["end"].into() },
                keys: line["keys"].parse()?,
                hosts: line["hosts"].split(',').flat_map(str::parse).collect(),
                leader: line["leader"].parse()?,
                snapshots_sent: line["sent"].parse()?,
                snapshots_installed: line["installed"].parse()?,
            });
        }
        let are_apart = members.windows(2).all(|it| !it[0].bounds.overlaps(&it[1].bounds));
        assert!(are_apart, "ranges overlap:\n{status}");
        require(members.iter().map(|it| it.keys).sum::<u64>() == keys, status)?;
        Ok(members)
    }

    /// Waits until the ranges cover each key once, and each has three members that agree, on the right hosts.
    pub fn settled(&self) -> Result<Vec<Member>> {
        let hosts: Vec<_> = self.running.keys().copied().collect();
        eventually(|| {
            let mut by_bounds = BTreeMap::<_, BTreeMap<_, _>>::new();
            for &host in &hosts {
                for member in self.members(host)? {
                    by_bounds.entry(member.bounds.clone()).or_default().insert(host, member);
                }
            }
            let (mut ranges, mut end) = (Vec::new(), "");
            for (bounds, members) in &by_bounds {
                let first = members.values().next().ok_or("no member")?;
                let agrees = |it: &Member| {
                    (it.range, it.keys, it.leader) == (first.range, first.keys, first.leader)
                        && it.hosts.iter().eq(members.keys())
                };
                let is_whole = members.len() == 3 && members.values().all(agrees);
                require(is_whole && first.leader != 0, format!("{members:?}"))?;
                let due = next_move(first.range, &first.hosts, &hosts);
                require(due.is_none(), format!("{first:?} has yet to move: {due:?}"))?;
                let follows = bounds.start == end && end.is_empty() == ranges.is_empty();
                require(follows, format!("{bounds:?} follows {end:?}"))?;
                ranges.push(first.clone());
                end = &bounds.end;
            }
            require(!ranges.is_empty() && end.is_empty(), format!("no range follows {end:?}"))?;
            Ok(ranges)
        })
    }

    /// Reads each key from each of its three members, which must agree on one of the answers that are allowed.
    pub fn check(&self, allowed: &BTreeMap<String, Vec<String>>) -> Result {
        let mut connections = Vec::new();
        for host in self.running.keys() {
            connections.push(Connection::open(self.addresses[host])?);
        }
        for (key, allowed) in allowed {
            let answers = eventually(|| {
                let mut answers = Vec::new();
                for connection in &mut connections {
                    answers.push(connection.call(&format!("here get {key}"))?);
                }
                answers.retain(|answer| answer != RETRY);
                require(answers.len() >= 3, format!("{key}: only {answers:?}")).map(|()| answers)
            })?;
            let is_kept =
                allowed.contains(&answers[0]) && answers.iter().all(|it| *it == answers[0]);
            assert!(is_kept, "{key} has {answers:?}, and not one of {allowed:?}");
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
