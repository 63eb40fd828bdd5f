//! A network of function calls, without encoding, whose appends can go over TCP instead.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;

use super::tcp::{self, Connection};
use super::{Raft, Types};
use crate::medium::Medium;

/// The members, by id.
#[derive(Clone)]
pub(super) struct Network {
    members: Arc<Mutex<BTreeMap<u64, Raft>>>,
    /// The calls of `append_entries`, which are its heartbeats too.
    pub(super) calls: Arc<AtomicU64>,
    medium: Medium,
}

impl Network {
    pub(super) fn new(medium: Medium) -> Self {
        Self { members: Arc::default(), calls: Arc::default(), medium }
    }

    pub(super) fn add(&self, id: u64, member: Raft) {
        self.members.lock().insert(id, member);
    }

    pub(super) fn member(&self, id: u64) -> Raft {
        self.members.lock()[&id].clone()
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, (): &()) -> Peer {
        Peer { member: self.member(target), network: self.clone(), connection: None }
    }
}

pub(super) struct Peer {
    member: Raft,
    network: Network,
    connection: Option<Connection>,
}

impl Peer {
    /// A call that fails or is cancelled takes its connection along, so that no later call reads its answer.
    async fn call(&mut self, frame: &[u8]) -> io::Result<bool> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(self.member.clone()).await?,
        };
        let is_appended = connection.call(frame).await?;
        self.connection = Some(connection);
        Ok(is_appended)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.network.calls.fetch_add(1, Relaxed);
        // Over TCP, the few requests of the start stay function calls, and a rejected one is repeated as one.
        if self.network.medium == Medium::Tcp
            && let Some(frame) = tcp::encode(&request)
            && self.call(&frame).await.map_err(|error| Unreachable::new(&error))?
        {
            let last = request.entries.last().map(|entry| entry.log_id);
            return Ok(Ok(last.or(request.prev_log_id)));
        }
        Ok(self.member.append_entries(request).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.member.vote(request).await.map_err(|error| Unreachable::new(&error))?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let installed = self.member.install_full_snapshot(vote, snapshot).await;
        Ok(installed.map_err(|error| Unreachable::new(&error))?)
    }
}
