//! Connects the log, the state machine and openraft to one member without a network.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use oarlock_openraft::{Json, Options};
use oarlock_wal::snapshot;
use openraft_0_9::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft_0_9::network::RPCOption;
use openraft_0_9::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft_0_9::raft::{InstallSnapshotRequest, InstallSnapshotResponse};
use openraft_0_9::{BasicNode, Config, Raft, RaftNetwork, RaftNetworkFactory, ServerState};

use super::{LogStore, StateMachine, Types};

const NODE_ID: u64 = 1;
const ELECTION_LIMIT: Duration = Duration::from_mins(1);

/// A running member: [`start`](Self::start) it, let it [`lead`](Self::lead), use `raft`, and [`stop`](Self::stop) it.
pub(super) struct Node {
    pub(super) raft: Raft<Types>,
    pub(super) log: LogStore<Types>,
}

impl Node {
    /// Starts the member whose data is in `dir`, or a new one.
    pub(super) async fn start(
        dir: &Path,
        options: &Options<Json>,
        snapshots: snapshot::Options,
        is_new: bool,
    ) -> Result<Self, Box<dyn Error>> {
        let machine = StateMachine::open(snapshots, dir.join("snap"))?;
        let (log, machine) = if is_new {
            LogStore::create(options, dir.join("wal"), machine).await?
        } else {
            LogStore::open_existing(options, dir.join("wal"), machine).await?
        };
        let config = Arc::new(Config::default().validate()?);
        let raft = Raft::new(NODE_ID, config, NoPeers, log.clone(), machine).await?;
        Ok(Self { raft, log })
    }

    /// Bootstraps a cluster of one at the first start, and waits until this member leads it.
    pub(super) async fn lead(&self) -> Result<(), Box<dyn Error>> {
        if !self.raft.is_initialized().await? {
            self.raft.initialize(BTreeSet::from([NODE_ID])).await?;
        }
        self.raft.wait(Some(ELECTION_LIMIT)).state(ServerState::Leader, "election").await?;
        Ok(())
    }

    /// Stops openraft, and closes the log.
    pub(super) async fn stop(self) -> Result<(), Box<dyn Error>> {
        self.raft.shutdown().await?;
        Ok(self.log.close().await?)
    }
}

/// The network of a cluster of one: every peer is unreachable.
struct NoPeers;

type RpcError<E = Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

fn unreachable_peer() -> Unreachable {
    Unreachable::new(&io::Error::from(io::ErrorKind::NetworkUnreachable))
}

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetwork<Types> for NoPeers {
    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        Err(unreachable_peer().into())
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<InstallSnapshotError>> {
        Err(unreachable_peer().into())
    }

    async fn vote(
        &mut self,
        _: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        Err(unreachable_peer().into())
    }
}
