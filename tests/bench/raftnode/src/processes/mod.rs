//! Clusters as users run them: each member is a process, and callers are tasks in a member's process.
//!
//! The bench sends commands to the input of each member, and reads the answers from its output, both as MessagePack.

mod member;
mod proxy;

use std::fmt;
use std::io::BufReader;
use std::path::Path;
use std::process::{self, Child, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::turns::summary;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::nodes::WAIT_TIMEOUT;
use crate::open::Tuning;
pub(crate) use member::serve;

/// The task of a member's process.
pub(crate) const TASK: &str = "member";

/// What a member runs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Contender {
    Openraft(Tuning),
    Defaults,
    /// With `Config::shared_passes`, and `never_blocks` on the state machine.
    WithOptions,
    /// With `WriteMode::Pipelined`, which matters only to a sole member.
    WithWriterThread,
}

/// The writes of one turn.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Load {
    /// Each caller has one write in flight.
    Callers { callers: usize, writes: usize },
    /// As `Callers`, with writes of this many KiB.
    Large { callers: usize, writes: usize, kib: usize },
    /// As `Callers`, beside this many writes at random, which are not timed.
    Mixed { callers: usize, writes: usize, per_second: u32, beside: usize },
    /// Writes arrive at random, and wait for no other.
    Random { per_second: u32, writes: usize },
}

/// The members and what lies between them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Site {
    pub(crate) members: usize,
    /// The time that a proxy adds to each round trip.
    pub(crate) round_trip: Duration,
    /// The time that a sleep adds to each sync.
    pub(crate) slower_syncs: Duration,
    /// Whether every member gets the load, and not only the leader.
    pub(crate) is_spread: bool,
}

impl Site {
    pub(crate) const LOOPBACK: Self = Self {
        members: 3,
        round_trip: Duration::ZERO,
        slower_syncs: Duration::ZERO,
        is_spread: false,
    };
}

/// Shows the differences from [`Site::LOOPBACK`], as the end of a list.
impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.round_trip.is_zero() {
            write!(f, ", round trip {} ms", self.round_trip.as_millis())?;
        }
        if !self.slower_syncs.is_zero() {
            write!(f, ", syncs +{} ms", self.slower_syncs.as_millis())?;
        }
        if self.members == 1 {
            f.write_str(", one member")?;
        }
        if self.is_spread {
            f.write_str(", spread")?;
        }
        Ok(())
    }
}

/// The outcome of one turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measured {
    /// In nanoseconds: the interval between the writes of callers, or the median latency of random ones.
    pub(crate) time: f64,
    /// The 99th percentile of the latency of random writes.
    pub(crate) p99: f64,
    /// The syncs of all members, for one write by each caller or for one random write.
    pub(crate) syncs: f64,
}

/// The first message to a member, which has answered with its port before.
#[derive(Debug, Serialize, Deserialize)]
struct Start {
    contender: Contender,
    /// The member's place among `ports`.
    place: usize,
    /// Where the members are dialled.
    ports: Vec<u16>,
    slower_syncs: Duration,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    /// Prepares segments of the log. The answer is a [`State`].
    Prepare,
    /// Runs a load with this seed. The answer is a list of samples.
    Run(Load, u64),
}

#[derive(Debug, Serialize, Deserialize)]
struct State {
    leads: bool,
    syncs: u64,
}

/// A member's process. It also ends when its input is closed.
struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Process {
    fn start(program: &Path, dir: &Path) -> Result<Self> {
        let mut command = process::Command::new(program);
        command.args(["--child", TASK, "--dir"]).arg(dir);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("a member without output")?);
        Ok(Self { child, output })
    }

    fn send(&mut self, message: &impl Serialize) -> Result<()> {
        member::send(self.child.stdin.as_mut().ok_or("a member without input")?, message)
    }

    fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let answer = rmp_serde::from_read(&mut self.output);
        answer.map_err(|error| format!("a member has failed: {error}").into())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have failed
        let _ = self.child.wait();
    }
}

pub(crate) struct Processes {
    members: Vec<Process>,
    is_spread: bool,
}

impl Processes {
    /// Starts each member from `program`, which is a build of this bench, with its files below `dir`.
    pub(crate) fn start(
        program: &Path,
        contender: Contender,
        site: Site,
        dir: &Path,
    ) -> Result<Self> {
        let mut members = Vec::new();
        let mut ports = Vec::new();
        for place in 0..site.members {
            let mut member = Process::start(program, &dir.join(place.to_string()))?;
            let mut port = member.receive()?;
            if !site.round_trip.is_zero() {
                port = proxy::start(port, site.round_trip / 2)?;
            }
            members.push(member);
            ports.push(port);
        }

        for (place, member) in members.iter_mut().enumerate() {
            let ports = ports.clone();
            member.send(&Start { contender, place, ports, slower_syncs: site.slower_syncs })?;
        }
        Ok(Self { members, is_spread: site.is_spread })
    }

    /// Runs `load` once. Segments are prepared before and afterwards, so that no turn shares the disk with zeros.
    pub(crate) fn turn(&mut self, load: Load, seed: u64) -> Result<Measured> {
        let before = self.await_leader()?;
        let mut loaded = Vec::new();
        for (member, state) in self.members.iter_mut().zip(&before) {
            if state.leads || self.is_spread {
                member.send(&Command::Run(load, seed))?;
                loaded.push(member);
            }
        }

        let mut samples = Vec::new();
        for member in loaded {
            samples.extend(member.receive::<Vec<f64>>()?);
        }
        samples.sort_by(f64::total_cmp);

        let after = self.prepare()?;
        let syncs: u64 = after.iter().zip(&before).map(|(new, old)| new.syncs - old.syncs).sum();
        let (Load::Callers { writes, .. }
        | Load::Large { writes, .. }
        | Load::Mixed { writes, .. }
        | Load::Random { writes, .. }) = load;
        let time = samples[samples.len() / 2];
        Ok(Measured { time, p99: summary(&samples).p99, syncs: syncs as f64 / writes as f64 })
    }

    fn await_leader(&mut self) -> Result<Vec<State>> {
        let mut deadline = None;
        loop {
            let states = self.prepare()?;
            if states.iter().any(|state| state.leads) {
                return Ok(states);
            }
            if Instant::now() > *deadline.get_or_insert(Instant::now() + WAIT_TIMEOUT) {
                return Err("no member leads".into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn prepare(&mut self) -> Result<Vec<State>> {
        for member in &mut self.members {
            member.send(&Command::Prepare)?;
        }
        self.members.iter_mut().map(Process::receive).collect()
    }
}
