//! The servers that take turns, as processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use oarlock_bench_harness::args::Args;
use oarlock_bench_harness::{Error, Result};
use oarlock_tests::{Failure, Flags, Process, free_port};

use crate::client::{self, Client};
use crate::footprint::Peaks;
use crate::proxy::Proxy;

/// The first cell of each table, where it takes part.
pub(crate) const ETCD: &str = "etcd";
pub(crate) const OURS: &str = "oarlock";

/// How long a server may take to start or to stop.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

/// Flags that mean the same to all: room for a million revisions, and a snapshot every 10,000 entries.
const FLAGS: [&str; 2] = ["--quota-backend-bytes=8589934592", "--snapshot-count=10000"];

/// A program that takes part.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    pub(crate) name: &'static str,
    program: PathBuf,
}

impl Contender {
    /// etcd, if it is there, and `oarlock`.
    pub(crate) fn both(args: &Args) -> Result<Vec<Self>> {
        let etcd = etcd(args);
        if etcd.is_none() {
            println!(
                "etcd does not take part: it is not on PATH, and --program etcd=PATH names none"
            );
        }
        let etcd = etcd.map(|program| Self { name: ETCD, program });
        Ok(etcd.into_iter().chain([Self::ours(args)?]).collect())
    }

    pub(crate) fn ours(args: &Args) -> Result<Self> {
        let ours = args.program("oarlock").ok_or("--program oarlock=PATH must name the server")?;
        Ok(Self { name: OURS, program: ours.into() })
    }
}

/// The program that `--program` names, or else the one on `PATH`.
fn etcd(args: &Args) -> Option<PathBuf> {
    args.program("etcd").map(PathBuf::from).or_else(|| {
        let path = std::env::var_os("PATH")?;
        std::env::split_paths(&path).map(|dir| dir.join("etcd")).find(|file| file.is_file())
    })
}

/// Such as `etcd 3.5.30`.
pub(crate) fn etcd_version(args: &Args) -> Option<String> {
    let output = Command::new(etcd(args)?).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).lines().next()?.replace(" Version:", ""))
}

/// One member of a cluster, running. Its process ends with this.
pub(crate) struct Member {
    pub(crate) name: &'static str,
    program: PathBuf,
    flags: Flags,
    log: PathBuf,
    process: Process,
}

impl Member {
    /// A new cluster of one member, with its data below `dir`. It answers reads when this returns.
    pub(crate) fn alone(contender: &Contender, dir: &Path) -> Result<Self> {
        Ok(Self::cluster_with(contender, dir, 1, |_| Ok(()))?.remove(0))
    }

    /// A cluster of one member with further flags, and a name that sets it apart from others of its program.
    pub(crate) fn with_flags(
        contender: &Contender,
        dir: &Path,
        name: &'static str,
        extra: &[String],
    ) -> Result<Self> {
        let contender = Contender { name, ..contender.clone() };
        let add_flags = |flags: &mut Flags| {
            flags.extra.extend_from_slice(extra);
            Ok(())
        };
        Ok(Self::cluster_with(&contender, dir, 1, add_flags)?.remove(0))
    }

    /// A new cluster of `count` members. The leader is the first.
    pub(crate) fn cluster(contender: &Contender, dir: &Path, count: usize) -> Result<Vec<Self>> {
        Self::cluster_with(contender, dir, count, |_| Ok(()))
    }

    /// A new cluster of three, whose members reach each other through new `proxies`. The leader is the first.
    pub(crate) fn distant(
        contender: &Contender,
        dir: &Path,
        round_trip: Duration,
        proxies: &mut Vec<Proxy>,
    ) -> Result<Vec<Self>> {
        Self::cluster_with(contender, dir, 3, |flags| {
            // The proxy takes the advertised port. Of two equal flags, the last one counts.
            let port = free_port()?;
            flags.extra.push(format!("--listen-peer-urls=http://127.0.0.1:{port}"));
            proxies.push(client::block_on(Proxy::start(flags.peer_port, port, round_trip / 2))?);
            Ok(())
        })
    }

    pub(crate) fn leader_first(mut members: Vec<Self>) -> Result<Vec<Self>> {
        for at in 0..members.len() {
            let url = members[at].url();
            if client::block_on(async { Client::connect(&url).await?.is_leader().await })? {
                members.swap(0, at);
                return Ok(members);
            }
        }
        Err("no member leads".into())
    }

    fn cluster_with(
        contender: &Contender,
        dir: &Path,
        count: usize,
        mut adjust: impl FnMut(&mut Flags) -> Result<()>,
    ) -> Result<Vec<Self>> {
        let name = contender.name.replace([' ', ','], "");
        let mut all = Vec::new();
        for number in 0..count {
            let mut flags = Flags::new(dir, &format!("{name}-{number}")).map_err(failed)?;
            let _ = fs::remove_dir_all(&flags.data_dir); // of an earlier round
            flags.extra = FLAGS.map(str::to_owned).into();
            adjust(&mut flags)?;
            all.push(flags);
        }
        let initial: Vec<String> = all.iter().map(Flags::as_initial).collect();
        let mut members = Vec::new();
        for mut flags in all {
            flags.initial_cluster = initial.join(",");
            let log = dir.join(format!("{}.log", flags.name));
            let process = start(&contender.program, &flags, &log)?;
            let program = contender.program.clone();
            members.push(Self { name: contender.name, program, flags, log, process });
        }
        members.iter().try_for_each(Self::wait)?;
        Self::leader_first(members)
    }

    pub(crate) fn url(&self) -> String {
        self.flags.client_url()
    }

    /// Stops the member as an operator would, and starts it again. Returns how long the start took, up to the answer to
    /// a linearizable read.
    pub(crate) fn restart(&mut self) -> Result<Duration> {
        self.stop()?;
        self.timed_start()
    }

    /// As [`Self::restart`], after `kill -9`.
    pub(crate) fn kill_and_restart(&mut self) -> Result<Duration> {
        self.process.kill();
        self.timed_start()
    }

    fn timed_start(&mut self) -> Result<Duration> {
        let begun = Instant::now();
        self.start()?;
        self.wait()?;
        Ok(begun.elapsed())
    }

    pub(crate) fn stop(&mut self) -> Result<()> {
        self.process.terminate().map_err(failed)?;
        self.process.wait(WAIT_TIMEOUT).map(drop).map_err(failed)
    }

    /// Starts a stopped member, and does not wait for it.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.process = start(&self.program, &self.flags, &self.log)?;
        Ok(())
    }

    /// Ends the process, and removes its data.
    pub(crate) fn destroy(mut self) -> Result<()> {
        self.process.kill();
        Ok(fs::remove_dir_all(&self.flags.data_dir)?)
    }

    /// Removes this member from its cluster with the `others`, and adds and starts a new one below `dir`. Returns that
    /// without waiting for it, and the time at which its addition was asked for.
    pub(crate) fn replace(self, others: &[&Self], dir: &Path) -> Result<(Self, Instant)> {
        let (name, program, url) = (self.name, self.program.clone(), self.url());
        let mut flags = Flags::new(dir, &format!("{}-new", self.flags.name)).map_err(failed)?;
        let initial = others.iter().map(|other| &other.flags).chain([&flags]);
        flags.initial_cluster = initial.map(Flags::as_initial).collect::<Vec<_>>().join(",");
        flags.initial_cluster_state = "existing";
        flags.extra.clone_from(&self.flags.extra);

        let id = client::block_on(async { Client::connect(&url).await?.header().await })?.member_id;
        let client = client::block_on(Client::connect(&others.first().ok_or("no others")?.url()))?;
        once_healthy(|| client::block_on(client.remove_member(id)))?;
        self.destroy()?;
        others.iter().try_for_each(|other| other.wait_until_idle())?;
        let added = once_healthy(|| client::block_on(client.add_voter(flags.peer_url())))?;
        let log = dir.join(format!("{}.log", flags.name));
        let process = start(&program, &flags, &log)?;
        Ok((Self { name, program, flags, log, process }, added))
    }

    /// Begins to sample the present process and the data directory.
    pub(crate) fn peaks(&self) -> Peaks {
        Peaks::watch(self.process.id(), self.flags.data_dir.clone())
    }

    /// Waits until the member has used less than a tenth of a core for two seconds.
    pub(crate) fn wait_until_idle(&self) -> Result<()> {
        self.wait_until_idle_for(Duration::from_secs(2))
    }

    pub(crate) fn wait_until_idle_for(&self, period: Duration) -> Result<()> {
        let end = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < end {
            let before = self.processor_time()?;
            std::thread::sleep(period);
            if self.processor_time()? - before < period.as_nanos() as f64 / 10.0 {
                return Ok(());
            }
        }
        Err(format!("{} stays busy without calls", self.name).into())
    }

    /// The processor time since the start, in nanoseconds.
    pub(crate) fn processor_time(&self) -> Result<f64> {
        oarlock_bench_harness::machine::processor_time(self.process.id())
    }

    /// Resident memory in bytes: `VmRSS` in `proc(5)`.
    pub(crate) fn resident(&self) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).ok_or("no VmRSS")?;
        Ok(kib.trim().parse::<f64>()? * 1024.0)
    }

    /// Waits until the member answers a linearizable read.
    pub(crate) fn wait(&self) -> Result<()> {
        let end = Instant::now() + WAIT_TIMEOUT;
        client::block_on(async {
            loop {
                let answered = async { Client::connect(&self.url()).await?.header().await };
                match tokio::time::timeout(Duration::from_secs(1), answered).await {
                    Ok(Ok(_)) => return Ok(()),
                    answer if Instant::now() > end => {
                        let why = format!("does not answer: {answer:?}");
                        return Err(failed(self.process.failure(&why)));
                    }
                    _ => tokio::time::sleep(Duration::from_millis(2)).await,
                }
            }
        })
    }
}

/// Repeats a change of the members, which etcd refuses until they have been connected for five seconds. Returns when
/// the successful attempt began.
fn once_healthy(change: impl Fn() -> Result<()>) -> Result<Instant> {
    let end = Instant::now() + WAIT_TIMEOUT;
    loop {
        let begun = Instant::now();
        match change() {
            Ok(()) => return Ok(begun),
            Err(error) if begun > end => return Err(error),
            Err(_) => std::thread::sleep(Duration::from_millis(500)),
        }
    }
}

fn start(program: &Path, flags: &Flags, log: &Path) -> Result<Process> {
    Process::spawn(&flags.name, &mut flags.command(program), log).map_err(failed)
}

pub(crate) fn failed(failure: Failure) -> Error {
    failure.to_string().into()
}
