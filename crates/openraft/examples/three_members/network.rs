//! Calls between processes: one JSON value each way, over a Unix socket for each call.

use std::io::{self, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::machine::{Snapshot, Types};

#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, Vec<u8>),
    Add(String),
    /// Asks the leader for all words.
    Read,
    /// Asks for the number of purged entries.
    Purged,
}

/// openraft's `AppendResult`, which has no serde form.
#[derive(Serialize, Deserialize)]
pub(crate) enum Appended {
    Matched(Option<LogIdOf<Types>>),
    Conflict(LogIdOf<Types>),
    HigherVote(VoteOf<Types>),
}

impl From<AppendResult<Types>> for Appended {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(id) => Self::Matched(id),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(log_id),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// The directory that has the members' sockets.
pub(crate) struct Network(pub(crate) PathBuf);

impl Network {
    pub(crate) fn peer(&self, id: u64) -> Peer {
        Peer(self.0.join(format!("{id}.socket")))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, (): &()) -> Peer {
        self.peer(id)
    }
}

/// The socket of one member.
#[derive(Clone)]
pub(crate) struct Peer(pub(crate) PathBuf);

impl Peer {
    pub(crate) fn call<T: DeserializeOwned>(&self, call: &Call) -> io::Result<T> {
        let mut stream = UnixStream::connect(&self.0)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(&serde_json::to_vec(call)?)?;
        stream.shutdown(Shutdown::Write)?;
        let answer: Result<T, String> = serde_json::from_reader(BufReader::new(stream))?;
        answer.map_err(io::Error::other)
    }

    async fn send<T: DeserializeOwned + Send + 'static>(
        &self,
        call: Call,
    ) -> Result<T, Unreachable<Types>> {
        let peer = self.clone();
        let answer = tokio::task::spawn_blocking(move || peer.call(&call)).await;
        answer.map_err(Unreachable::from_string)?.map_err(Unreachable::from_string)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(match self.send(Call::Append(request)).await? {
            Appended::Matched(id) => Ok(id),
            Appended::Conflict(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.send(Call::Vote(request)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.send(Call::Snapshot(vote, snapshot.meta, snapshot.snapshot)).await?)
    }
}
