//! openraft, set up as in its own benchmark (`benchmarks/minimal` in its repository): three members on one tokio
//! runtime, function calls or TCP for a network, and a state machine without data.

mod log;
mod machine;
mod network;
mod tcp;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::Traffic;
use openraft::type_config::alias::DefaultEntryOf;
use openraft::{Config, RaftTypeConfig, ServerState, SnapshotPolicy, impls};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::medium::Medium;
use crate::nodes::PATIENCE;
use crate::tasks::{Writer, runtime};
use log::Log;
use machine::Machine;
use network::Network;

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

type Raft = openraft::Raft<Types, Machine>;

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

/// Three members, which end with their runtime.
pub(crate) struct OpenNodes {
    pub(crate) leader: Raft,
    network: Network,
    _runtime: Runtime,
}

impl OpenNodes {
    /// Starts the members on `workers` threads. Synced logs are below `dir`, and take no snapshots.
    pub(crate) fn start(workers: usize, medium: Medium, dir: &Path) -> Result<Self> {
        let dir = (medium != Medium::Memory).then_some(dir);
        let mut config = Config {
            // Its benchmark has 200 ms; an election in a pause of the machine would end the run.
            election_timeout_min: 1000,
            election_timeout_max: 2000,
            purge_batch_size: 1024,
            max_payload_entries: 1024,
            ..Config::default()
        };
        if dir.is_some() {
            config.snapshot_policy = SnapshotPolicy::Never;
        }
        let config = Arc::new(config.validate()?);
        let runtime = runtime("openraft", workers)?;
        let (ids, network) = (BTreeSet::from([0, 1, 2]), Network::new(medium));
        let leader = runtime.block_on(async {
            for &id in &ids {
                let log = Log::new(dir.map(|dir| dir.join(id.to_string())))?;
                let machine = Machine::default();
                network
                    .add(id, Raft::new(id, config.clone(), network.clone(), log, machine).await?);
            }
            let leader = network.member(0);
            leader.initialize(ids).await?;
            leader.wait(Some(PATIENCE)).state(ServerState::Leader, "the election").await?;
            leader.wait(Some(PATIENCE)).applied_index_at_least(Some(1), "the first entry").await?;
            Result::<_>::Ok(leader)
        })?;
        Ok(Self { leader, network, _runtime: runtime })
    }

    /// A call and its answer are two messages. Its logs answer all reads from memory.
    pub(crate) fn traffic(&self) -> Traffic {
        Traffic { messages: 2 * self.network.calls.load(Relaxed), log_reads: 0 }
    }
}
