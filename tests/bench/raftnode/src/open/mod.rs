//! openraft, set up as in its own benchmark (`benchmarks/minimal` in its repository): a state machine without
//! data, and function calls or TCP for a network.

mod log;
mod network;
mod tcp;

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::Traffic;
pub(crate) use oarlock_bench_openraft::Tuning;
use oarlock_bench_openraft::{Machine, Request, Types};
use oarlock_wal::{Options, Wal};
use openraft::{Config, ServerState, SnapshotPolicy};
use tokio::runtime::Runtime;

use crate::medium::Medium;
use crate::nodes::WAIT_TIMEOUT;
use crate::tasks::{Writer, runtime};
use log::Log;
use network::{Network, Route};

const IDS: [u64; 3] = [0, 1, 2];

pub(crate) type Raft = openraft::Raft<Types, Machine<()>>;

impl Writer for Raft {
    async fn write(&self, data: &[u8]) -> Result<()> {
        self.client_write(Request((!data.is_empty()).then(|| Bytes::copy_from_slice(data))))
            .await?;
        Ok(())
    }
}

/// Members with synced logs take no snapshots.
fn config(medium: Medium) -> Config {
    let mut config = Config {
        // Its benchmark has 200 ms; an election in a pause of the machine would end the run.
        election_timeout_min: 3000,
        election_timeout_max: 4000,
        purge_batch_size: 1024,
        max_payload_entries: 1024,
        ..Config::default()
    };
    if medium != Medium::Memory {
        config.snapshot_policy = SnapshotPolicy::Never;
        config.heartbeat_interval = 100; // as ours
        config.heartbeat_min_interval = Some(100); // no heartbeats beside appends
    }
    config
}

async fn start_member(id: u64, config: Config, network: &Network, log: Log) -> Result<Raft> {
    let config = Arc::new(config.validate()?);
    Ok(Raft::new(id, config, network.clone(), log, Machine::new(())).await?)
}

/// Must be called within the member's runtime.
fn listen(listener: TcpListener, member: &Raft, network: &Network) -> Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tokio::spawn(tcp::listen(listener, member.clone(), network.is_pipelined));
    Ok(())
}

async fn bootstrap_cluster(leader: &Raft) -> Result<()> {
    leader.initialize(BTreeSet::from(IDS)).await?;
    leader.wait(Some(WAIT_TIMEOUT)).state(ServerState::Leader, "the election").await?;
    leader.wait(Some(WAIT_TIMEOUT)).applied_index_at_least(Some(1), "the first entry").await?;
    Ok(())
}

/// A member whose peers are other processes. It ends with its runtime.
pub(crate) struct OpenMember {
    pub(crate) raft: Raft,
    pub(crate) runtime: Runtime,
}

impl OpenMember {
    /// Starts the member at this `place` among `ports`. The first one leads when this returns.
    pub(crate) fn start(
        tuning: Tuning,
        place: usize,
        ports: &[u16],
        listener: TcpListener,
        wal: Wal,
    ) -> Result<Self> {
        let network = Network::new(tuning.is_pipelined);
        for (id, port) in IDS.into_iter().zip(ports) {
            network.add(id, Route::Port(*port));
        }
        let config = tuning.applied_to(config(Medium::Tcp));

        let runtime = runtime("openraft", tuning.workers)?;
        let raft = runtime.block_on(async {
            let raft = start_member(IDS[place], config, &network, Log::synced(wal)?).await?;
            listen(listener, &raft, &network)?;
            if place == 0 {
                bootstrap_cluster(&raft).await?;
            }
            Result::<_>::Ok(raft)
        })?;
        Ok(Self { raft, runtime })
    }
}

/// Three members in this process, which end with their runtime.
pub(crate) struct OpenNodes {
    pub(crate) leader: Raft,
    network: Network,
    _runtime: Runtime,
}

impl OpenNodes {
    /// Starts the members on `workers` threads. Synced logs are below `dir`.
    pub(crate) fn start(workers: usize, medium: Medium, dir: &Path) -> Result<Self> {
        let runtime = runtime("openraft", workers)?;
        let network = Network::default();
        let members = runtime.block_on(async {
            let mut members = Vec::new();
            for id in IDS {
                let log = if medium == Medium::Memory {
                    Log::in_memory()
                } else {
                    Log::synced(Options::new().create(dir.join(id.to_string()), b"bench")?)?
                };
                let member = start_member(id, config(medium), &network, log).await?;

                if medium == Medium::Tcp {
                    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                    network.add(id, Route::Port(listener.local_addr()?.port()));
                    listen(listener, &member, &network)?;
                } else {
                    network.add(id, Route::Calls(member.clone()));
                }
                members.push(member);
            }

            bootstrap_cluster(&members[0]).await?;
            Result::<_>::Ok(members)
        })?;
        Ok(Self { leader: members[0].clone(), network, _runtime: runtime })
    }

    /// A call and its answer are two messages. Its logs answer all reads from memory.
    pub(crate) fn traffic(&self) -> Traffic {
        Traffic { messages: 2 * self.network.calls.load(Relaxed), log_reads: 0 }
    }
}
