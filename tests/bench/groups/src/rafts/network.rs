//! The calls of all groups, and their answers, on one connection between two hosts.
//!
//! A message is its length, its kind, the number of its call, its group, and a body.

use std::{
    collections::VecDeque,
    io,
    net::{TcpListener, TcpStream},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream::FuturesUnordered};
use oarlock_bench_harness::Result;
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse},
    type_config::alias::SnapshotOf,
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::tcp::OwnedReadHalf,
    sync::oneshot,
    task::coop::unconstrained,
};

use super::{
    Gather, Raft, Types,
    wire::{self, Vote},
};
use crate::callers::HOSTS;

/// The calls and answers of all hosts.
pub(super) static MESSAGES: AtomicU64 = AtomicU64::new(0);

/// The appends in flight to a follower, if they are pipelined.
const PIPELINE: usize = 4;

const APPEND: u8 = 0;
const VOTE: u8 = 1;
const ANSWER: u8 = 2;

type Answer = Result<AppendResult<Types>, RPCError<Types>>;

/// A host's connections, each with the place of the other host.
pub(super) type Sockets = Vec<(usize, TcpStream)>;

pub(super) fn connect() -> Result<[Sockets; HOSTS.len()]> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut ends = HOSTS.map(|_| Vec::new());
    for (one, other) in (0..HOSTS.len()).flat_map(|one| (0..one).map(move |other| (one, other))) {
        ends[one].push((other, TcpStream::connect(listener.local_addr()?)?));
        ends[other].push((one, listener.accept()?.0));
    }
    Ok(ends)
}

/// A host's end of a connection.
#[derive(Default)]
struct Link {
    outbox: Gather<u8>,
    calls: Mutex<Calls>,
}

/// The unanswered calls by their numbers, and the numbers that are free.
#[derive(Default)]
struct Calls {
    waiting: Vec<Option<oneshot::Sender<Bytes>>>,
    free: Vec<u32>,
}

impl Link {
    fn send(&self, kind: u8, call: u32, group: u32, body: impl FnOnce(&mut Vec<u8>)) {
        self.outbox.add(|to| {
            let start = to.len();
            to.put_u32(0);
            to.put_u8(kind);
            to.put_u32(call);
            to.put_u32(group);
            body(to);
            let len = (to.len() - start) as u32;
            to[start..start + 4].copy_from_slice(&len.to_be_bytes());
        });
    }

    fn call(
        &self,
        kind: u8,
        group: u32,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> oneshot::Receiver<Bytes> {
        let (caller, answer) = oneshot::channel();
        let mut calls = self.calls.lock();
        let call = calls.free.pop().unwrap_or_else(|| {
            calls.waiting.push(None);
            calls.waiting.len() as u32 - 1
        });
        calls.waiting[call as usize] = Some(caller);
        drop(calls);
        self.send(kind, call, group, body);
        answer
    }

    /// Passes calls to their groups, in order and without a task for each, and answers to their callers.
    async fn serve(&self, mut socket: OwnedReadHalf, rafts: &[Raft]) -> Result<()> {
        let mut buffer = BytesMut::new();
        let mut served = FuturesUnordered::new();
        loop {
            if buffer.capacity() - buffer.len() < 4096 {
                buffer.reserve(64 << 10);
            }
            tokio::select! {
                biased;
                Some(outcome) = served.next() => { outcome?; continue }
                read = socket.read_buf(&mut buffer) => if read? == 0 { return Ok(()) },
            }
            let mut messages = 0;
            while let Some(len) = buffer.first_chunk().map(|len| u32::from_be_bytes(*len) as usize)
                && len <= buffer.len()
            {
                let mut message = buffer.split_to(len).freeze();
                let (_, kind, call) = (message.get_u32(), message.get_u8(), message.get_u32());
                let raft = &rafts[message.get_u32() as usize - 1];
                if kind == ANSWER {
                    let mut calls = self.calls.lock();
                    calls.free.push(call);
                    let _ =
                        calls.waiting[call as usize].take().ok_or("no such call")?.send(message);
                } else {
                    served.push(unconstrained(self.answer(raft, kind, call, message)));
                }
                messages += 1;
            }
            MESSAGES.fetch_add(messages, Relaxed);
        }
    }

    async fn answer(&self, raft: &Raft, kind: u8, call: u32, mut body: Bytes) -> Result<()> {
        if kind == APPEND {
            let answer = raft.append_entries(wire::get_append(&mut body)).await?;
            self.send(ANSWER, call, 1, |to| wire::put_appended(to, &answer));
        } else {
            let answer = Box::pin(raft.vote(wire::get_candidacy(&mut body))).await?;
            self.send(ANSWER, call, 1, |to| wire::put_ballot(to, &answer));
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Links {
    links: [Arc<Link>; HOSTS.len()],
    group: u32,
    window: usize,
}

impl Links {
    pub(super) fn new(is_pipelined: bool) -> Self {
        Self {
            links: Default::default(),
            group: 0,
            window: if is_pipelined { PIPELINE } else { 1 },
        }
    }

    pub(super) fn of(&self, group: u64) -> Self {
        Self { group: group as u32, ..self.clone() }
    }

    /// Must be called within the host's runtime.
    pub(super) fn start(&self, sockets: Sockets, rafts: &Arc<[Raft]>) -> Result<()> {
        for (peer, socket) in sockets {
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true)?;
            let (input, mut output) = tokio::net::TcpStream::from_std(socket)?.into_split();

            let link = Arc::clone(&self.links[peer]);
            let rafts = Arc::clone(rafts);
            tokio::spawn(async move { link.serve(input, &rafts).await }); // an early end shows in the writes

            let link = Arc::clone(&self.links[peer]);
            tokio::spawn(async move {
                while output.write_all(&link.outbox.take().await).await.is_ok() {}
            });
        }
        Ok(())
    }
}

impl RaftNetworkFactory<Types> for Links {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, (): &()) -> Peer {
        let Self { group, window, .. } = *self;
        Peer { link: Arc::clone(&self.links[target as usize - 1]), group, window }
    }
}

pub(super) struct Peer {
    link: Arc<Link>,
    group: u32,
    window: usize,
}

impl Peer {
    fn append(&self, request: &AppendEntriesRequest<Types>) -> oneshot::Receiver<Bytes> {
        self.link.call(APPEND, self.group, |to| wire::put_append(to, request))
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
        Ok(wire::get_appended(&mut self.append(&request).await.map_err(unreachable)?))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Answer>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let appends = Appends {
            peer: self,
            requests: Some(requests),
            unanswered: VecDeque::new(),
            is_first: true,
        };
        Box::pin(async { Ok(Box::pin(appends) as BoxStream<'s, Answer>) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let answer = self.link.call(VOTE, self.group, |to| wire::put_candidacy(to, &request));
        Ok(wire::get_ballot(&mut answer.await.map_err(unreachable)?))
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(unreachable(io::Error::other("no snapshots are sent")).into())
    }
}

/// The answers to a stream of appends.
struct Appends<'a, S> {
    peer: &'a Peer,
    /// `None` once they have ended.
    requests: Option<S>,
    unanswered: VecDeque<oneshot::Receiver<Bytes>>,
    /// Heartbeats and probes are the first requests of their streams, and are always sent.
    is_first: bool,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Stream for Appends<'_, S> {
    type Item = Answer;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        let this = self.get_mut();
        while this.unanswered.len() < this.peer.window
            && let Some(requests) = &mut this.requests
            && let Poll::Ready(request) = requests.poll_next_unpin(context)
        {
            match request {
                // A new commit index waits for the next append or heartbeat, as in the other contenders.
                Some(it) if it.entries.is_empty() && !this.is_first => {}
                Some(it) => this.unanswered.push_back(this.peer.append(&it)),
                None => this.requests = None,
            }
            this.is_first = false;
        }

        let Some(oldest) = this.unanswered.front_mut() else {
            return if this.requests.is_none() { Poll::Ready(None) } else { Poll::Pending };
        };
        let answer =
            ready!(Pin::new(oldest).poll(context)).map_err(|error| unreachable(error).into());
        this.unanswered.pop_front();
        Poll::Ready(Some(answer.map(|mut body| wire::get_appended(&mut body))))
    }
}
