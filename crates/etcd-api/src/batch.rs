//! Carries out the calls of many connections together (S2).
//!
//! The connections of one thread put their calls into a [`CallQueue`]. One task takes all that have arrived, proposes
//! the writes among them with one wake of the node's thread, and lets the linearizable reads share one round of
//! messages. The replies to what was applied together arrive together, too, and each connection sends its answers in
//! one write.
//!
//! No call is delayed to fill a batch: a call that arrives alone is carried out at once. Only a read waits, for a few
//! milliseconds, if a round of earlier reads has just begun.
//!
//! Work that could block the thread goes to other threads: a request or an answer beyond 64 KiB, a read beyond 100
//! keys, a write's answer beyond 1,000 keys, waiting reads beyond 16 MiB, and incomplete requests beyond 128 on
//! one connection.

mod responder;
mod rounds;

use std::{collections::HashMap, pin::pin, sync::Arc, time::Duration};

use axum::http::header::ORIGIN;
use axum::{
    Router,
    body::Body,
    http::{Request, Version, header, request::Parts},
    response::Response,
};
use oarlock_grpc::{CallSink, Reservation, deadline, route};
use oarlock_kv::{Reply, ReplyPin, auth::Identity};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::Instant};
use tonic::Status;

use self::{responder::CountingResponder, rounds::Rounds};
use crate::{
    error::Error,
    node::{Backend, ReplyQueue},
    replica::quota::QuotaReservation,
    services::{
        Api, ClientVersion, Dispatch, Method, ReadResponse, ValidatedRead, complete_header,
        mismatch, routes::Counted,
    },
    validation::{Caller, ConnectionWatches, MemberState, Token, requires_leader},
};

/// How often the task looks for calls whose reply is overdue.
const OVERDUE_CHECK: Duration = Duration::from_millis(500);
/// How late it may notice a call's own deadline. Each look visits all calls that wait.
const DEADLINE_SLACK: Duration = Duration::from_millis(10);
/// The memory of a waiting read beside its message, in bytes.
const READ_OVERHEAD: usize = 1 << 10;
/// No round counts serializable reads. One whose decoded operations take more bytes than this waits for the service in
/// its encoded form.
const MAX_UNCOUNTED_BYTES: usize = 4 << 10;

type Call = oarlock_grpc::Call<CallHead>;

/// What a call's path and headers say.
pub(crate) struct CallHead {
    method: Method,
    /// Whether the client wants no answer from a member without a leader.
    requires_leader: bool,
    version: ClientVersion,
    token: Option<Token>,
    /// When the task took the call from the queue.
    since: Option<Instant>,
    /// The user that the validation has found.
    user: Option<Identity>,
}

fn caller_of(call: &Call) -> Caller {
    Caller::of_peer(call.peer.clone(), call.head.requires_leader, call.head.token.clone())
}

/// The calls and replies that wait for the task.
#[derive(Default)]
pub(crate) struct CallQueue {
    calls: Mutex<Vec<Call>>,
    replies: Arc<ReplyQueue>,
}

impl CallSink for CallQueue {
    type Head = CallHead;
    type ConnectionState = ConnectionWatches;

    fn select(request: &Parts) -> Option<CallHead> {
        if request.headers.contains_key(ORIGIN) {
            return None; // the routes judge the requests of web pages (S10)
        }

        Some(CallHead {
            method: Method::at(request.uri.path())?,
            requires_leader: requires_leader(&request.headers),
            version: ClientVersion::of(&request.headers),
            token: Token::of(&request.headers),
            since: None,
            user: None,
        })
    }

    fn submit(&self, calls: Vec<Call>) {
        self.calls.lock().extend(calls);
        self.replies.wake.notify_one();
    }
}

/// A queue, and the task that serves its calls until the runtime ends. Calls that have to wait for something else are
/// passed to `app`, on `workers`.
pub(crate) fn new<B: Backend>(
    api: Api<B>,
    app: Router,
    workers: Handle,
) -> (Arc<CallQueue>, impl Future<Output = ()>) {
    let queue = Arc::new(CallQueue::default());
    (Arc::clone(&queue), serve(api, queue, app, workers))
}

async fn serve<B: Backend>(api: Api<B>, queue: Arc<CallQueue>, app: Router, workers: Handle) {
    let mut batches = BatchLoop {
        reply_timeout: api.reply_timeout(),
        responder: CountingResponder::new(&api.counts),
        api,
        queue: Arc::clone(&queue),
        app,
        workers,
        writes: HashMap::new(),
        next: 0,
        rounds: Rounds::new(),
        next_check: Instant::now(),
    };

    let mut check = pin!(tokio::time::sleep_until(batches.next_check));
    let mut next_round = pin!(tokio::time::sleep_until(batches.next_check));
    let mut round_due = None;
    loop {
        tokio::select! {
            biased;
            (reads, confirmed) = batches.rounds.next_ended() => batches.end_round(reads, &confirmed),
            () = check.as_mut() => batches.fail_overdue(Instant::now()),
            () = queue.replies.wake.notified() => batches.drain_queue(),
            () = next_round.as_mut(), if round_due.is_some() => {}
        }

        if check.deadline() != batches.next_check {
            check.as_mut().reset(batches.next_check);
        }
        round_due = batches.begin_round();
        if let Some(due) = round_due.filter(|due| *due != next_round.deadline()) {
            next_round.as_mut().reset(due);
        }
        batches.responder.flush();
    }
}

/// The state of the task.
struct BatchLoop<B> {
    api: Api<B>,
    queue: Arc<CallQueue>,
    app: Router,
    workers: Handle,
    /// The calls that wait for the reply to a command, by the command's number.
    writes: HashMap<u64, PendingWrite>,
    next: u64,
    rounds: Rounds<WaitingRead>,
    responder: CountingResponder,
    /// How long a call waits for its reply. The node ends each by its deadline, unless its thread is blocked (O29).
    reply_timeout: Duration,
    /// When to look for overdue calls.
    next_check: Instant,
}

struct PendingWrite {
    call: Call,
    caller: Caller,
    /// Keeps the keys of the answer, if it can have any.
    pin: Option<ReplyPin>,
    _quota: QuotaReservation,
    since: Instant,
}

struct WaitingRead {
    read: ValidatedRead,
    call: Call,
    since: Instant,
}

impl<B: Backend> BatchLoop<B> {
    /// Sends the replies that have arrived, and begins the calls.
    fn drain_queue(&mut self) {
        let state = self.api.member_state();
        self.answer_writes(&state);
        self.begin_calls(&state);
    }

    fn answer_writes(&mut self, state: &MemberState) {
        for (number, reply) in self.queue.replies.drain() {
            let Some(PendingWrite { mut call, caller, pin, .. }) = self.writes.remove(&number)
            else {
                continue;
            };
            match reply {
                Ok(reply) => self.answer_write(call, reply, pin, state),
                // It had no effect. The service proposes it until the next leader takes it (S3).
                Err(Error::LeaderChanged) => self.pass_on(call),
                Err(error) => {
                    self.api.note(&caller, &error);
                    self.responder.send_error(&mut call, error);
                }
            }
        }
    }

    fn begin_calls(&mut self, state: &MemberState) {
        let mut calls = std::mem::take(&mut *self.queue.calls.lock());
        if calls.is_empty() {
            return;
        }

        let since = Instant::now();
        self.responder.start(&mut calls, since);
        let headroom = self.api.headroom();

        let mut commands = Vec::new();
        let mut serializable = Vec::new();
        for mut call in calls {
            if let Some(deadline) = call.deadline.filter(|deadline| *deadline < self.next_check) {
                self.next_check = self.next_check.min(deadline + DEADLINE_SLACK);
            }

            let caller = caller_of(&call);
            let generation = state.users.generation;
            let begun = self.api.begin(state, headroom, &caller, call.head.method, &call.body);
            call.head.user = caller.known_identity().cloned();
            match begun {
                Ok(Dispatch::Write { command, pin, quota }) => {
                    self.next += 1;
                    commands.push((self.next, command));
                    let write = PendingWrite { call, caller, pin, _quota: quota, since };
                    self.writes.insert(self.next, write);
                }
                Ok(Dispatch::Read(request)) if request.is_serializable() => {
                    if request.decoded_bytes() > MAX_UNCOUNTED_BYTES {
                        self.pass_on(call);
                    } else {
                        serializable.push((ValidatedRead { request, caller, generation }, call));
                    }
                }
                Ok(Dispatch::Read(request)) if self.rounds.has_room() => {
                    let bytes = READ_OVERHEAD + call.body.len() + request.decoded_bytes();
                    let read = ValidatedRead { request, caller, generation };
                    self.rounds.push(WaitingRead { read, call, since }, bytes);
                }
                // The service drops cancelled reads, so it gets those beyond the limit.
                Ok(Dispatch::Read(_) | Dispatch::Service) => self.pass_on(call),
                Err(error @ Error::NotSupportedForLearner) => {
                    let code = call.head.version.learner_code(call.head.method.path());
                    self.responder.send_error(&mut call, Status::new(code, error.to_string()));
                }
                Err(error) => self.responder.send_error(&mut call, error),
            }
        }

        if !commands.is_empty() {
            self.api.propose_many(commands, &self.queue.replies);
        }
        self.read(serializable, state);
    }

    /// Answers a write that took effect. Many keys are read on a worker.
    fn answer_write(
        &mut self,
        mut call: Call,
        mut reply: Reply,
        pin: Option<ReplyPin>,
        state: &MemberState,
    ) {
        complete_header(&mut reply, &state.vitals);
        let Some(pin) = pin else { return self.send_reply(&mut call, &reply, None) };
        let mut reply = pin.resume(reply);
        match self.api.complete_few(&mut reply, call.peer.budget()) {
            Ok(reservation) => self.send_reply(&mut call, &reply.finish(), reservation),
            Err(_) => {
                self.spawn(self.api.clone().complete_many(reply, call.peer.budget().clone()), call);
            }
        }
    }

    fn send_reply(&mut self, call: &mut Call, reply: &Reply, reservation: Option<Reservation>) {
        match reply {
            Reply::Put(response) => self.responder.send(call, response, reservation),
            Reply::DeleteRange(response) => self.responder.send(call, response, reservation),
            Reply::Txn(response) => self.responder.send(call, response, reservation),
            other => self.responder.send_error(call, mismatch(other)),
        }
    }

    /// Lets a worker send `response` to `call`.
    fn spawn(&self, response: impl Future<Output = Response> + Send + 'static, call: Call) {
        let response = self.responder.hand_over(&call).response(response);
        self.workers.spawn(call.respond(response));
    }

    /// Begins a round for the reads that wait. If that is too early, returns when to call again.
    fn begin_round(&mut self) -> Option<Instant> {
        self.rounds.begin(|| {
            let api = self.api.clone();
            async move { if api.is_state_current() { Ok(()) } else { api.read_index().await } }
        })
    }

    fn end_round(&mut self, reads: Vec<WaitingRead>, confirmed: &Result<(), Error>) {
        let reads = reads.into_iter().map(|waiting| (waiting.read, waiting.call));
        match confirmed {
            Ok(()) => self.read(reads.collect(), &self.api.member_state()),
            Err(error) => {
                for (_, mut call) in reads {
                    self.responder.send_error(&mut call, error.clone());
                }
            }
        }
    }

    /// Answers reads from the present state, which is new enough for them.
    fn read(&mut self, reads: Vec<(ValidatedRead, Call)>, state: &MemberState) {
        let ranges = reads.iter().filter_map(|(read, _)| read.request.as_range());
        self.api.counts.reads.add_ranges(ranges.clone().count());
        if reads.len() > 1 {
            self.api.prefetch(ranges);
        }

        for (read, mut call) in reads {
            match self.api.read_few(&read, call.peer.budget(), state) {
                Ok(Some((ReadResponse::Range(response), reservation))) => {
                    self.responder.send(&mut call, &response, reservation);
                }
                Ok(Some((ReadResponse::Txn(response), reservation))) => {
                    self.responder.send(&mut call, &response, reservation);
                }
                Ok(None) => {
                    let budget = call.peer.budget().clone();
                    self.spawn(self.api.clone().read_many(read, budget), call);
                }
                Err(error) => self.responder.send_error(&mut call, error),
            }
        }
    }

    /// Lets the service answer a call.
    fn pass_on(&self, call: Call) {
        let mut request = Request::post(call.head.method.path()).version(Version::HTTP_2);
        request = request.header(header::CONTENT_TYPE, "application/grpc");
        let open = self.responder.hand_over(&call);
        request = request.extension(caller_of(&call)).extension(Counted).extension(open.notes());

        match request.body(Body::from(call.body.clone())) {
            Ok(request) => {
                let response = route(self.app.clone(), &call.peer, request);
                let response = async { response.await.unwrap_or_else(|never| match never {}) };
                self.workers.spawn(call.respond(open.response(response)));
            }
            Err(error) => {
                log::error!(
                    target: "oarlock_server::batch",
                    "a request cannot be passed on: {error}; please report this"
                );
            }
        }
    }

    /// Ends calls whose reply is overdue. The outcome of such a write is unknown.
    fn fail_overdue(&mut self, now: Instant) {
        let mut check = OverdueCheck {
            now,
            reply_timeout: self.reply_timeout,
            next: now + OVERDUE_CHECK,
            responder: &mut self.responder,
        };
        self.writes.retain(|_, write| !check.fail_if_late(&mut write.call, write.since));
        // A read may wait for two rounds, and each round may take a whole request timeout.
        self.rounds.retain(|read| !check.fail_if_late(&mut read.call, read.since));
        self.next_check = check.next;
    }
}

/// One look at all calls that wait.
struct OverdueCheck<'a> {
    now: Instant,
    reply_timeout: Duration,
    /// When to look again, for the calls that stay.
    next: Instant,
    responder: &'a mut CountingResponder,
}

impl OverdueCheck<'_> {
    /// Ends `call` if its reply is overdue, and returns whether it was.
    fn fail_if_late(&mut self, call: &mut Call, since: Instant) -> bool {
        if call.deadline.is_some_and(|deadline| deadline <= self.now) {
            self.responder.send_error(call, deadline::exceeded());
            return true;
        }
        if self.now.duration_since(since) > self.reply_timeout {
            self.responder.send_error(call, Error::TimedOut);
            return true;
        }

        if let Some(deadline) = call.deadline {
            let due = deadline.max(self.now + DEADLINE_SLACK);
            self.next = self.next.min(due);
        }
        false
    }
}
