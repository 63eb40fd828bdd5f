//! openraft for many groups: one `Raft` for each, on one raft-engine and one connection to each other host.
//!
//! Appends of all groups share writes and syncs, and calls of all groups share writes to the sockets. It compacts its
//! logs, but has no transfers of snapshots, changes of members, restarts, reconnections or deadlines.

mod gather;
mod log;
mod network;
mod wire;

use std::{
    collections::BTreeSet,
    fmt,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use oarlock_bench_harness::{Result, costs::Traffic};
use oarlock_bench_openraft::{Effect, Machine, Request, Tuning, Types};
use openraft::{Config, SnapshotPolicy, async_runtime::WatchReceiver};
use tokio::runtime::{Builder, Handle, Runtime};

use self::{
    gather::Gather,
    log::{Disk, Log},
    network::Links,
};
use crate::{
    callers::{Cluster, HOSTS, Leader, Tallies, WAIT_TIMEOUT, home, in_parallel, tallies},
    looped,
};

const HEARTBEAT_MS: u64 = 100;
/// Groups are bootstrapped in portions, so that their elections cause no overload.
const PORTION: usize = 240;

type Raft = openraft::Raft<Types, Machine<Counting>>;

/// The choices that openraft leaves to a user with many groups. Each host has a runtime of its own.
#[derive(Clone, Copy)]
pub(crate) struct Choices {
    tuning: Tuning,
    /// Whether one timer of the host triggers all its heartbeats, which then share their writes to the sockets.
    has_common_timer: bool,
}

impl Choices {
    pub(crate) const PLAIN: Self = Self { tuning: Tuning::PLAIN, has_common_timer: false };
    pub(crate) const COMMON_TIMER: Self = Self { has_common_timer: true, ..Self::PLAIN };

    /// Each of these changes one choice.
    pub(crate) const CHANGES: [fn(&mut Self); 6] = [
        |choices| choices.has_common_timer = true,
        |choices| choices.tuning.workers = 2,
        |choices| choices.tuning.has_callers_apart = true,
        |choices| choices.tuning.is_pipelined = true,
        |choices| choices.tuning.broadcasts_early = true,
        |choices| choices.tuning.lingers = true,
    ];

    /// The times and the interval of compactions are the defaults of our own groups.
    fn config(self) -> Result<Config> {
        let config = Config {
            election_timeout_min: 1000,
            election_timeout_max: 2000,
            heartbeat_interval: HEARTBEAT_MS,
            heartbeat_min_interval: Some(HEARTBEAT_MS), // no heartbeats beside appends
            enable_heartbeat: !self.has_common_timer,
            enable_elect: false, // until all groups are led at their homes
            max_payload_entries: 1024,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(10_000),
            max_in_snapshot_log_to_keep: 20_000,
            purge_batch_size: 1024,
            ..Config::default()
        };
        Ok(self.tuning.applied_to(config).validate()?)
    }
}

impl fmt::Display for Choices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.tuning, if self.has_common_timer { ", common timer" } else { "" })
    }
}

/// A state machine's state is its group's tally.
#[derive(Clone)]
struct Counting {
    tallies: Tallies,
    group: u64,
    log: Log,
}

impl Effect for Counting {
    fn write(&self, data: &[u8]) {
        self.tallies[self.group as usize - 1].add(data);
    }

    fn reach(&self, index: u64) {
        self.log.note_applied(index);
    }
}

#[derive(Clone)]
pub(crate) struct Member {
    raft: Raft,
    callers: Option<Handle>,
}

impl Leader for Member {
    async fn write(&self, data: Bytes) -> Result<bool> {
        self.raft.client_write(Request(Some(data))).await?;
        Ok(true)
    }

    fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    fn runtime(&self) -> Option<&Handle> {
        self.callers.as_ref()
    }
}

struct Host {
    rafts: Arc<[Raft]>,
    applied: Tallies,
    runtime: Runtime,
}

impl Host {
    fn start(
        id: u64,
        groups: u64,
        engine: raft_engine::Engine,
        sockets: network::Sockets,
        choices: Choices,
    ) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(choices.tuning.workers)
            .thread_name("openraft")
            .enable_all()
            .build()?;
        let config = Arc::new(choices.config()?);
        let applied = tallies(groups);

        let rafts = runtime.block_on(async {
            let disk = Disk::start(engine)?;
            let links = Links::new(choices.tuning.is_pipelined);
            let mut rafts = Vec::new();
            for group in 1..=groups {
                let log = disk.log(group);
                let machine = Machine::new(Counting {
                    tallies: Arc::clone(&applied),
                    group,
                    log: log.clone(),
                });
                rafts
                    .push(Raft::new(id, Arc::clone(&config), links.of(group), log, machine).await?);
            }

            let rafts = Arc::<[Raft]>::from(rafts);
            links.start(sockets, &rafts)?;
            Result::<_>::Ok(rafts)
        })?;

        if choices.has_common_timer {
            runtime.spawn(send_heartbeats(Arc::clone(&rafts), id));
        }
        Ok(Self { rafts, applied, runtime })
    }
}

/// Starts three hosts, and waits until each leads its share of the groups. `prefill` is as for the loop.
pub(crate) fn start(
    dir: &Path,
    groups: u64,
    prefill: u64,
    choices: Choices,
) -> Result<Cluster<Member>> {
    let engines = in_parallel(HOSTS, |id| looped::open_engine(&dir.join(id.to_string()), prefill))?;
    let mut hosts = Vec::new();
    for ((id, engine), sockets) in HOSTS.into_iter().zip(engines).zip(network::connect()?) {
        hosts.push(Host::start(id, groups, engine, sockets, choices)?);
    }

    let leader = |group| {
        let host = &hosts[home(group) as usize - 1];
        let callers = (!choices.tuning.has_callers_apart).then(|| host.runtime.handle().clone());
        Member { raft: host.rafts[group as usize - 1].clone(), callers }
    };
    let leaders: Vec<_> = (1..=groups).map(leader).collect();
    for portion in leaders.chunks(PORTION) {
        let led = portion.iter().map(|member| bootstrap(&member.raft));
        hosts[0].runtime.block_on(futures_util::future::try_join_all(led))?;
    }
    for raft in hosts.iter().flat_map(|host| host.rafts.iter()) {
        raft.runtime_config().elect(true);
    }

    let applied = hosts.iter().map(|host| Arc::clone(&host.applied)).collect();
    Ok(Cluster::new(leaders, applied, move || {
        let _running = &hosts;
        Traffic { messages: network::MESSAGES.load(Relaxed), log_reads: log::READS.load(Relaxed) }
    }))
}

async fn bootstrap(leader: &Raft) -> Result<()> {
    leader.initialize(BTreeSet::from(HOSTS)).await?;
    leader.wait(Some(WAIT_TIMEOUT)).applied_index_at_least(Some(1), "the first entry").await?;
    Ok(())
}

async fn send_heartbeats(rafts: Arc<[Raft]>, host: u64) {
    loop {
        tokio::time::sleep(Duration::from_millis(HEARTBEAT_MS)).await;
        for (raft, _) in rafts.iter().zip(1..).filter(|(_, group)| home(*group) == host) {
            let _ = raft.trigger().heartbeat().await; // a failure shows in the writes
        }
    }
}
