//! openraft, set up as in its own benchmark (`benchmarks/minimal` in its repository): a state machine without
//! data, and function calls or TCP for a network.

mod log;
mod machine;
mod network;
mod tcp;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::Traffic;
use oarlock_wal::{Maintainer, Options, Wal};
use openraft::type_config::alias::DefaultEntryOf;
use openraft::{Config, RaftTypeConfig, ServerState, SnapshotPolicy, impls};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::medium::Medium;
use crate::nodes::PATIENCE;
use crate::tasks::{Writer, runtime};
use log::Log;
use machine::Machine;
use network::{Network, Route};

const IDS: [u64; 3] = [0, 1, 2];

/// The types of its benchmark. `declare_raft_types!` would choose another responder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Request;
    type R = ();
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = impls::Membership<u64, ()>;
    type MembershipEdit = impls::ChangeMembers<u64, ()>;
    type Payload = impls::EntryPayload<Request, Self::Membership>;
    type Entry = DefaultEntryOf<Self>;
    type Responder<T: Send + 'static> = impls::OneshotResponder<Self, T>;
    type Batch<T: Send + 'static> = impls::InlineBatch<T>;
    type AsyncRuntime = impls::TokioRuntime;
    type ErrorSource = impls::BoxedErrorSource;
}

pub(crate) type Raft = openraft::Raft<Types, Machine>;

/// The data of a write, if it has any. Clones share it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request(Option<Bytes>);

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a request")
    }
}

impl Writer for Raft {
    async fn write(&self, data: &[u8]) -> Result<()> {
        self.client_write(Request((!data.is_empty()).then(|| Bytes::copy_from_slice(data))))
            .await?;
        Ok(())
    }
}

/// The choices that openraft leaves to its user, and that matter to speed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tuning {
    /// The threads of its runtime.
    pub(crate) workers: usize,
    /// Whether the callers have a runtime of their own.
    pub(crate) has_callers_apart: bool,
    /// Whether its network implements `stream_append`.
    pub(crate) is_pipelined: bool,
    /// `Config::broadcast_submitted_on_append`.
    pub(crate) broadcasts_early: bool,
    /// Whether `Config::api_batch_linger_ms` is 1, and not 0.
    pub(crate) lingers: bool,
}

impl Tuning {
    pub(crate) const PLAIN: Self = Self {
        workers: 1,
        has_callers_apart: false,
        is_pipelined: false,
        broadcasts_early: false,
        lingers: false,
    };

    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for (workers, has_callers_apart) in [(1, false), (1, true), (2, false)] {
            for is_pipelined in [false, true] {
                for (broadcasts_early, lingers) in [(false, false), (true, false), (true, true)] {
                    all.push(Self {
                        workers,
                        has_callers_apart,
                        is_pipelined,
                        broadcasts_early,
                        lingers,
                    });
                }
            }
        }
        all
    }
}

impl fmt::Display for Tuning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let apart = if self.has_callers_apart { ", callers apart" } else { "" };
        let pipelined = if self.is_pipelined { ", pipelined" } else { "" };
        let early = if self.broadcasts_early { ", early broadcast" } else { "" };
        let linger = if self.lingers { ", linger" } else { "" };
        let threads = if self.workers == 1 { "thread" } else { "threads" };
        write!(f, "{} {threads}{apart}{pipelined}{early}{linger}", self.workers)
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
    Ok(Raft::new(id, config, network.clone(), log, Machine::default()).await?)
}

/// Must be called within the member's runtime.
fn listen(listener: TcpListener, member: &Raft, network: &Network) -> Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tokio::spawn(tcp::listen(listener, member.clone(), network.is_pipelined));
    Ok(())
}

async fn found_cluster(leader: &Raft) -> Result<()> {
    leader.initialize(BTreeSet::from(IDS)).await?;
    leader.wait(Some(PATIENCE)).state(ServerState::Leader, "the election").await?;
    leader.wait(Some(PATIENCE)).applied_index_at_least(Some(1), "the first entry").await?;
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
        let mut config = config(Medium::Tcp);
        config.broadcast_submitted_on_append = Some(tuning.broadcasts_early);
        config.api_batch_linger_ms = Some(tuning.lingers.into());

        let runtime = runtime("openraft", tuning.workers)?;
        let raft = runtime.block_on(async {
            let raft = start_member(IDS[place], config, &network, Log::synced(wal, None)?).await?;
            listen(listener, &raft, &network)?;
            if place == 0 {
                found_cluster(&raft).await?;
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
                    let wal = Options::new().create(dir.join(id.to_string()), b"bench")?;
                    let maintainer = Maintainer::spawn(&wal)?;
                    Log::synced(wal, Some(maintainer))?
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

            found_cluster(&members[0]).await?;
            Result::<_>::Ok(members)
        })?;
        Ok(Self { leader: members[0].clone(), network, _runtime: runtime })
    }

    /// A call and its answer are two messages. Its logs answer all reads from memory.
    pub(crate) fn traffic(&self) -> Traffic {
        Traffic { messages: 2 * self.network.calls.load(Relaxed), log_reads: 0 }
    }
}
