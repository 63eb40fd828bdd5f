//! openraft's network: function calls without encoding, or TCP.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures_util::future::{Either, select};
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;

use super::tcp::Connection;
use super::{Raft, Types};

type Answer = Result<AppendResult<Types>, RPCError<Types>>;

/// How a member is reached.
#[derive(Clone)]
pub(super) enum Route {
    Calls(Raft),
    Port(u16),
}

#[derive(Clone, Default)]
pub(super) struct Network {
    routes: Arc<Mutex<BTreeMap<u64, Route>>>,
    /// The appends that were sent, which are its heartbeats too.
    pub(super) calls: Arc<AtomicU64>,
    /// Whether an append over TCP is sent before the last one is answered.
    pub(super) is_pipelined: bool,
}

impl Network {
    pub(super) fn new(is_pipelined: bool) -> Self {
        Self { is_pipelined, ..Self::default() }
    }

    pub(super) fn add(&self, id: u64, route: Route) {
        self.routes.lock().insert(id, route);
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, (): &()) -> Peer {
        let route = self.routes.lock()[&target].clone();
        Peer { route, network: self.clone(), connection: None }
    }
}

pub(super) struct Peer {
    route: Route,
    network: Network,
    /// An idle connection. A call that fails or is cancelled takes it along, so that no later call reads its answer.
    connection: Option<Connection>,
}

impl Peer {
    async fn connect(&mut self, port: u16) -> io::Result<Connection> {
        match self.connection.take() {
            Some(connection) => Ok(connection),
            None => Connection::open(port).await,
        }
    }
}

fn unreachable(error: impl std::error::Error + 'static) -> Unreachable<Types> {
    Unreachable::new(&error)
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Answer {
        self.network.calls.fetch_add(1, Relaxed);
        let port = match &self.route {
            Route::Calls(member) => {
                return Ok(member.append_entries(request).await.map_err(unreachable)?);
            }
            Route::Port(port) => *port,
        };

        let mut connection = self.connect(port).await.map_err(unreachable)?;
        connection.send(&request).await.map_err(unreachable)?;
        let answer = connection.receive().await.map_err(unreachable)?;
        self.connection = Some(connection);
        Ok(answer)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Answer>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let port = match self.route {
            Route::Port(port) if self.network.is_pipelined => port,
            _ => return stream_append_sequential(self, requests, option),
        };

        Box::pin(async move {
            let connection = self.connect(port).await.map_err(unreachable)?;
            let pipeline =
                Pipeline { peer: self, connection, requests, unanswered: 0, is_open: true };
            let answers: BoxStream<'s, Answer> =
                Box::pin(stream::try_unfold(pipeline, |pipeline| async {
                    Ok(pipeline.next_answer().await.map_err(unreachable)?)
                }));
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match &self.route {
            Route::Calls(member) => Ok(member.vote(request).await.map_err(unreachable)?),
            Route::Port(port) => {
                let connection = Connection::open(*port).await.map_err(unreachable)?;
                Ok(connection.vote(request).await.map_err(unreachable)?)
            }
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Route::Calls(member) = &self.route else {
            return Err(unreachable(io::Error::other("members over TCP take no snapshots")).into());
        };
        Ok(member.install_full_snapshot(vote, snapshot).await.map_err(unreachable)?)
    }
}

/// A stream of appends, each of which is sent as soon as openraft has it.
struct Pipeline<'a, S> {
    peer: &'a mut Peer,
    connection: Connection,
    requests: S,
    unanswered: usize,
    /// Whether more requests may come.
    is_open: bool,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Pipeline<'_, S> {
    /// Sends requests until an answer arrives. When all are answered, the connection returns to the peer.
    async fn next_answer(mut self) -> io::Result<Option<(AppendResult<Types>, Self)>> {
        while self.is_open {
            let event = match select(self.requests.next(), pin!(self.connection.receive())).await {
                Either::Left((request, _)) => Either::Left(request),
                Either::Right((answer, _)) => Either::Right(answer?),
            };
            match event {
                Either::Left(Some(request)) => {
                    self.peer.network.calls.fetch_add(1, Relaxed);
                    self.connection.send(&request).await?;
                    self.unanswered += 1;
                }
                Either::Left(None) => self.is_open = false,
                Either::Right(answer) => return Ok(Some(self.answered(answer))),
            }
        }

        if self.unanswered == 0 {
            self.peer.connection = Some(self.connection);
            return Ok(None);
        }
        let answer = self.connection.receive().await?;
        Ok(Some(self.answered(answer)))
    }

    fn answered(mut self, answer: AppendResult<Types>) -> (AppendResult<Types>, Self) {
        self.unanswered -= 1;
        (answer, self)
    }
}
