//! Carries out the calls of many connections together (S2).
//!
//! The connections of one thread put their calls into a [`Queue`]. One task takes all that have arrived, proposes the
//! writes among them with one wake of the node's thread, and lets the linearizable reads share one round of messages.
//! The replies to what was applied together arrive together, too, and each connection sends its answers in one write.
//!
//! No call is delayed to fill a batch: a call that arrives alone is carried out at once. Only a read waits while the
//! round of earlier reads is under way, as in etcd (`linearizableReadLoop` in its `server/etcdserver/v3_server.go`).

use std::{
    collections::HashMap,
    future::pending,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Router,
    body::Body,
    http::{Request, Version, header},
};
use bytes::Bytes;
use h2::server::SendResponse;
use oarlock_kv::{Reply, pb::RangeRequest};
use oarlock_raftnode::{Applied, ProposeError, Results};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify};

use crate::{
    api::{Api, Dispatch, Error, MemberState, Method},
    backend::Backend,
    connections, http2,
    replica::Outcome,
    room::{Client, Held},
};

mod answers;
use answers::Answers;

/// How often the task looks for calls whose reply is overdue.
const OVERDUE_CHECK: Duration = Duration::from_millis(500);
/// The limit for the reads that wait for one round, in bytes. A read that is cancelled stays until its round ends,
/// while its client can send the next. The service, which drops cancelled reads, gets those beyond the limit.
const MAX_ROUND_BYTES: usize = 16 << 20;
/// The memory of a waiting read beside its message, in bytes.
const READ_OVERHEAD: usize = 1 << 10;
/// gRPC's header of a message: whether it is compressed, and its length (`PROTOCOL-HTTP2.md` of grpc/grpc).
pub(crate) const MESSAGE_HEADER: usize = 5;

/// A unary call whose message has arrived.
pub(crate) struct Call {
    pub(crate) method: Method,
    /// Whether the client wants no answer from a member without a leader.
    pub(crate) requires_leader: bool,
    /// The message with its header.
    pub(crate) body: Bytes,
    pub(crate) client: Client,
    pub(crate) respond: SendResponse<Bytes>,
}

type Replies = Vec<(u64, Result<Reply, Error>)>;

/// The calls and replies that wait for the task.
#[derive(Default)]
pub(crate) struct Queue {
    calls: Mutex<Vec<Call>>,
    replies: Mutex<Replies>,
    more: Notify,
}

impl Queue {
    /// Adds the calls of a connection.
    pub(crate) fn call(&self, calls: Vec<Call>) {
        if !calls.is_empty() {
            self.calls.lock().extend(calls);
            self.more.notify_one();
        }
    }

    /// Adds replies, each with the number of its command.
    pub(crate) fn reply(&self, replies: impl IntoIterator<Item = (u64, Result<Reply, Error>)>) {
        self.replies.lock().extend(replies);
        self.more.notify_one();
    }
}

impl Results<Outcome> for Queue {
    fn take(&self, results: Vec<(u64, Result<Applied<Outcome>, ProposeError>)>) {
        self.reply(results.into_iter().map(|(number, result)| {
            let reply = match result {
                Ok(applied) => applied.output.map_err(Error::from),
                Err(error) => Err(error.into()),
            };
            (number, reply)
        }));
    }
}

/// Serves the calls in `queue` until the runtime ends. Calls that have to wait for something else are passed to `app`,
/// on `workers`.
pub(crate) async fn serve<B: Backend>(
    api: Api<B>,
    queue: Arc<Queue>,
    app: Router,
    workers: Handle,
) {
    let mut batches = Batches {
        reply_timeout: api.reply_timeout(),
        api,
        queue: Arc::clone(&queue),
        app,
        workers,
        written: HashMap::new(),
        next: 0,
        reads: Vec::new(),
        read_bytes: 0,
        round: None,
        answers: Answers::new(),
    };
    let mut checks = tokio::time::interval(OVERDUE_CHECK);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            confirmed = round_end(&mut batches.round) => batches.end_round(&confirmed),
            () = queue.more.notified() => batches.drain_queue(),
            _ = checks.tick() => batches.fail_overdue(Instant::now()),
        }
        batches.begin_round();
    }
}

/// The state of the task.
struct Batches<B> {
    api: Api<B>,
    queue: Arc<Queue>,
    app: Router,
    workers: Handle,
    /// The calls that wait for the reply to a command, by the command's number.
    written: HashMap<u64, Written>,
    next: u64,
    /// Reads that wait for the next round.
    reads: Vec<WaitingRead>,
    read_bytes: usize,
    round: Option<Round>,
    answers: Answers,
    /// How long a call waits for its reply. The node ends each by its deadline, unless its thread is blocked (O29).
    reply_timeout: Duration,
}

struct Written {
    respond: SendResponse<Bytes>,
    /// Memory for the answer.
    held: Option<Held>,
    since: Instant,
}

/// Reads that wait until the state shows everything that was acknowledged before (O24).
struct Round {
    confirmed: Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>,
    reads: Vec<WaitingRead>,
}

struct WaitingRead {
    request: RangeRequest,
    call: Call,
    since: Instant,
}

/// Resolves when the round is over; never if there is none.
async fn round_end(round: &mut Option<Round>) -> Result<(), Error> {
    match round {
        Some(round) => round.confirmed.as_mut().await,
        None => pending().await,
    }
}

impl<B: Backend> Batches<B> {
    /// Sends the replies that have arrived, and begins the calls.
    fn drain_queue(&mut self) {
        let state = self.api.member_state();
        let replies = std::mem::take(&mut *self.queue.replies.lock());
        for (number, reply) in replies {
            let Some(Written { mut respond, held, .. }) = self.written.remove(&number) else {
                continue;
            };
            match reply {
                Ok(reply) => self.answers.reply(&mut respond, reply, held, &state),
                Err(error) => self.answers.error(&mut respond, error),
            }
        }
        let calls = std::mem::take(&mut *self.queue.calls.lock());
        if calls.is_empty() {
            return;
        }
        let (mut commands, mut serializable, since) = (Vec::new(), Vec::new(), Instant::now());
        for mut call in calls {
            match self.api.begin(&state, &call) {
                Ok(Dispatch::Write { command, held }) => {
                    self.next += 1;
                    commands.push((self.next, command));
                    self.written.insert(self.next, Written { respond: call.respond, held, since });
                }
                Ok(Dispatch::Read(request)) if request.serializable => {
                    serializable.push((request, call));
                }
                Ok(Dispatch::Read(request)) if self.read_bytes < MAX_ROUND_BYTES => {
                    self.read_bytes += READ_OVERHEAD + call.body.len();
                    self.reads.push(WaitingRead { request, call, since });
                }
                Ok(Dispatch::Read(_) | Dispatch::Service) => self.pass_on(call),
                Err(error) => self.answers.error(&mut call.respond, error),
            }
        }
        if !commands.is_empty() {
            self.api.propose_many(commands, &self.queue);
        }
        self.read(serializable, &state);
    }

    /// Begins a round for the reads that wait, unless one is under way.
    fn begin_round(&mut self) {
        if self.round.is_none() && self.read_bytes > 0 {
            self.read_bytes = 0;
            let (api, reads) = (self.api.clone(), std::mem::take(&mut self.reads));
            let confirmed = Box::pin(async move {
                if api.is_state_current() { Ok(()) } else { api.read_index().await }
            });
            self.round = Some(Round { confirmed, reads });
        }
    }

    fn end_round(&mut self, confirmed: &Result<(), Error>) {
        let Some(Round { reads, .. }) = self.round.take() else { return };
        let reads = reads.into_iter().map(|read| (read.request, read.call));
        match confirmed {
            Ok(()) => self.read(reads.collect(), &self.api.member_state()),
            Err(error) => {
                reads
                    .for_each(|(_, mut call)| self.answers.error(&mut call.respond, error.clone()));
            }
        }
    }

    /// Answers reads from the present state, which is new enough for them.
    fn read(&mut self, reads: Vec<(RangeRequest, Call)>, state: &MemberState) {
        if reads.len() > 1 {
            self.api.prefetch(reads.iter().map(|(request, _)| request));
        }
        for (request, mut call) in reads {
            match self.api.read_few(&request, &call.client, state) {
                Ok(Some((response, held))) => self.answers.send(&mut call.respond, &response, held),
                Ok(None) => {
                    let response = self.api.clone().read_many(request, call.client);
                    let response = async { Ok(connections::hold_until_sent(response.await)) };
                    self.workers.spawn(http2::respond_with(response, call.respond));
                }
                Err(error) => self.answers.error(&mut call.respond, error),
            }
        }
    }

    /// Lets the service answer a call.
    fn pass_on(&self, call: Call) {
        let mut request = Request::post(call.method.path()).version(Version::HTTP_2);
        request = request.header(header::CONTENT_TYPE, "application/grpc");
        if call.requires_leader {
            request = request.header("hasleader", "true");
        }
        match request.body(Body::from(call.body)) {
            Ok(request) => {
                let app = self.app.clone();
                self.workers.spawn(http2::exchange(app, call.client, request, call.respond));
            }
            Err(error) => log::error!("a request cannot be passed on: {error}; please report this"),
        }
    }

    /// Ends calls whose reply is overdue. The outcome of such a write is unknown.
    fn fail_overdue(&mut self, now: Instant) {
        let is_late = |since| now.duration_since(since) > self.reply_timeout;
        for (_, mut late) in self.written.extract_if(|_, written| is_late(written.since)) {
            self.answers.error(&mut late.respond, Error::TimedOut);
        }
        // A read may wait for two rounds, and each round may take a whole request timeout.
        for reads in self.round.iter_mut().map(|round| &mut round.reads).chain([&mut self.reads]) {
            for mut late in reads.extract_if(.., |read| is_late(read.since)) {
                self.answers.error(&mut late.call.respond, Error::TimedOut);
            }
        }
    }
}
