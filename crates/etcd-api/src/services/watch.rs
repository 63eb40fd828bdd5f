//! `etcdserverpb.Watch`: clients follow the changes of keys.
//!
//! [`oarlock_kv::watch`] decides what is sent and when. Here it is connected to a gRPC stream. No task runs beside the
//! stream, so nothing is left when its client is gone.

use std::{
    future::{pending, ready},
    hash::{BuildHasher, Hasher, RandomState},
    marker::PhantomData,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{body::Body, extract, response::Response};
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use oarlock_grpc::{
    ConnectionLoad, LimitWarning, RequestMemory, RequestMessages, ResponseMemory, trailers,
};
use oarlock_kv::{
    auth::{Access, Rights},
    pb::{WatchRequest, WatchResponse, watch_request::RequestUnion},
    watch::{Next, Settings},
};
use tokio::{sync::Notify, task::coop::consume_budget};
use tonic::Status;

use super::{
    Api,
    range_body::grpc_response,
    response_stream::{ResponseSource, ResponseStream},
    routes::decode_message,
    shared_encoding::EncodedResponses,
    stream_shutdown::Ended,
};
use crate::{
    error::Error,
    metrics::WatchGauge,
    node::Backend,
    validation::{Caller, StreamOf, WatchShare, is_about_caller},
};

pub(super) const PATH: &str = "/etcdserverpb.Watch/Watch";

/// Responses of up to this many bytes are made before their memory is reserved, and share a frame of about this size.
const SMALL_RESPONSE_BYTES: usize = 16 << 10;
/// How long further responses are collected for a frame. A small one may take a long search of the history (S14).
const FRAME_TIME: Duration = Duration::from_millis(1);

static TOO_MANY_WATCHES: LimitWarning = LimitWarning::new();

impl<B: Backend> Api<B> {
    /// Answers a call of [`PATH`]. tonic would keep the buffers of the largest messages until the stream ends.
    pub(super) async fn watch(self, request: extract::Request) -> Response {
        let (mut head, body) = request.into_parts();
        let max_bytes = self.limits.max_message_bytes();
        let requests = match RequestMessages::new(&head.headers, body, &self.requests, max_bytes) {
            Ok(requests) => requests,
            Err(status) => return status.into_http(),
        };

        let load = head.extensions.remove();
        let caller = Caller::of_request(&head.headers, head.extensions);
        if let Err(error) = self.validate(&caller, StreamOf::<WatchRequest>(PhantomData)).await {
            return Status::from(error).into_http();
        }

        let session = Session { requests: Some(requests), load, ..self.session(&caller) };
        let memory = session.memory.clone();
        let frames = Frames { session: Some(session), ready: EncodedResponses::default() };
        grpc_response(Body::new(StreamBody::new(ResponseStream::of(frames))), memory)
    }

    /// A stream without watches, on behalf of `caller`.
    pub(super) fn session(&self, caller: &Caller) -> Session<B> {
        let settings = Settings::default()
            .progress_interval(with_jitter(self.limits.watch_progress_interval))
            .fragment_bytes(self.limits.max_message_bytes());
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        Session {
            api: self.clone(),
            share: caller.watches().share(&settings),
            gauge: WatchGauge::new(&self.counts),
            watches: self.backend.kv().watch(settings, move || wake.notify_one()),
            woken,
            caller: caller.clone(),
            ended: Box::pin(self.stream_shutdown.ended(caller.requires_leader)),
            requests: None,
            load: None,
            begun: Instant::now(),
            memory: ResponseMemory::default(),
            has_fragments: false,
            generation: self.backend.kv().users_generation(),
            denial: None,
        }
    }
}

/// An error as Go prints a gRPC status. etcd's clients compare that text, and fetch a new token after some.
fn cancel_reason(error: &Error) -> String {
    format!("rpc error: code = {:?} desc = {error}", error.code())
}

/// Adds up to a tenth to `interval`, as in etcd, to spread the progress notifications of clients that connect together.
fn with_jitter(interval: Duration) -> Duration {
    let random = RandomState::new().build_hasher().finish();
    interval + interval * (random % 100) as u32 / 1000
}

/// One stream of a client.
pub(super) struct Session<B> {
    api: Api<B>,
    watches: oarlock_kv::watch::Stream,
    /// The stream's share of its connection's limits.
    share: WatchShare,
    gauge: WatchGauge,
    /// Notified when `watches` may have something to send.
    woken: Arc<Notify>,
    /// `None` once the client has closed its sending side. It still gets changes.
    requests: Option<RequestMessages>,
    /// `None` unless this is a gRPC stream of a client.
    load: Option<ConnectionLoad>,
    caller: Caller,
    /// Resolves when the stream has to end.
    ended: Ended,
    begun: Instant,
    /// The memory of the last response.
    memory: ResponseMemory,
    /// Whether the last response was a fragment. The others are in memory already.
    has_fragments: bool,
    /// The generation of the users that allow all its watches.
    generation: u64,
    /// Why a watch was last refused or ended for lack of rights.
    pub(super) denial: Option<Error>,
}

impl<B: Backend> Session<B> {
    /// The next response. A status ends the stream. The caller has passed the last response on.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        if !self.has_fragments {
            self.memory.set(None);
        }

        let mut reserved = None;
        loop {
            // Requests come first: otherwise a client could not cancel a watch whose keys change all the time. But they
            // wait for a response that has its memory.
            let takes_requests = self.watches.has_room() && reserved.is_none();
            tokio::select! {
                biased;
                error = &mut self.ended => return Err(error.into()),
                request = next_request(&mut self.requests), if takes_requests => {
                    if let Some((request, _memory)) = request? {
                        self.receive(request).await?;
                    }
                    consume_budget().await; // some requests get no response (S14)
                    continue;
                }
                () = ready(()) => {}
            }

            let bytes = reserved.unwrap_or_else(|| self.unreserved());
            match self.next_allowed(bytes) {
                Next::Response(response) => return Ok(self.complete(response)),
                Next::Needs(bytes) => {
                    self.reserve(bytes).await?;
                    reserved = Some(bytes);
                    continue;
                }
                _ => self.memory.note_progress(),
            }

            let due = self.watches.next_progress().map(|due| self.begun + due);
            // Only a watch that can still send has a key: `watches()` also counts those that a compaction has ended.
            let is_finished = self.requests.is_none() && self.watches.key_bytes() == 0;
            tokio::select! {
                error = &mut self.ended => return Err(error.into()),
                request = next_request(&mut self.requests), if takes_requests => {
                    if let Some((request, _memory)) = request? {
                        self.receive(request).await?;
                    }
                }
                // A long history is read in pieces, and others have their turn between them.
                () = self.woken.notified() => tokio::task::yield_now().await,
                () = wait_until(due) => {}
                // jetcd never resets such a stream. Other clients take its end for an event, so it ends late (S7).
                () = half_full(self.load.as_ref()), if is_finished => return Err(Status::ok("")),
            }
        }
    }

    /// Validates a message of the stream, and acts on it. An error ends the stream.
    pub(super) async fn receive(&mut self, request: WatchRequest) -> Result<(), Error> {
        let request = match self.api.validate(&self.caller, request).await {
            Ok(validated) => validated.request,
            Err(error) if is_about_caller(&error) => {
                self.watches.refuse(cancel_reason(&error));
                self.denial = Some(error);
                return Ok(());
            }
            Err(error) => return Err(error),
        };

        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) if !self.share.has_room(create) => {
                TOO_MANY_WATCHES
                    .log("refused a watch beyond the limit for the watches of a connection");
                self.watches
                    .refuse("oarlock: too many watches on one connection: open another one");
            }
            _ => self.watches.receive(&request),
        }
        self.count_watches();
        Ok(())
    }

    fn count_watches(&mut self) {
        self.share.set(self.watches.watches(), self.watches.key_bytes());
        self.gauge.set(self.watches.watches());
    }

    /// The next response of a watch that the caller still may have. The rights are checked after it was made, because
    /// it may hold changes that were applied after a revocation (U5).
    fn next_allowed(&mut self, reserved: usize) -> Next {
        loop {
            let next = self.watches.next_within(self.begun.elapsed(), reserved);
            if self.generation == self.api.backend.kv().users_generation() {
                return next;
            }

            let ended = self.end_denied_watches();
            match &next {
                Next::Response(response)
                    if response.events.is_empty() || !ended.contains(&response.watch_id) =>
                {
                    return next;
                }
                _ if ended.is_empty() => return next,
                _ => {}
            }
        }
    }

    /// Ends the watches that the present users do not allow, and returns their ids.
    fn end_denied_watches(&mut self) -> Vec<i64> {
        let known = self.api.validator.users();
        self.generation = known.generation;
        let rights = self.api.validator.continued_rights(&known.users, &self.caller);
        if rights.as_ref().is_ok_and(Rights::is_root) {
            return Vec::new();
        }

        let ended = self.watches.cancel_where(|key, range_end| {
            let checked =
                rights.clone().and_then(|rights| Ok(rights.check(Access::Read, key, range_end)?));
            Some(cancel_reason(self.denial.insert(checked.err()?)))
        });
        if let Some(denial) = self.denial.as_ref().filter(|_| !ended.is_empty()) {
            self.api.note(&self.caller, denial);
        }
        self.count_watches();
        ended
    }

    /// How many bytes of events may be made before they are reserved: none while the connection waits for memory.
    fn unreserved(&self) -> usize {
        let has_memory = self
            .caller
            .budget()
            .is_none_or(|budget| budget.try_reserve(SMALL_RESPONSE_BYTES).is_some());
        if has_memory { SMALL_RESPONSE_BYTES } else { 0 }
    }

    /// Fills in the header.
    fn complete(&mut self, mut response: WatchResponse) -> WatchResponse {
        response.header = response.header.map(|header| self.api.header_at(header.revision));
        self.has_fragments = response.fragment;
        response
    }

    /// Waits until there is memory for `bytes`.
    async fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        let Some(budget) = self.caller.budget() else { return Ok(()) };
        self.memory.set(None);
        tokio::select! {
            biased;
            reservation = budget.reserve(bytes) => self.memory.set(Some(reservation)),
            error = &mut self.ended => return Err(error),
        }
        Ok(())
    }

    /// The next response as gRPC sends it. A small one takes further small ones along that are ready.
    async fn next_encoded(&mut self) -> Result<EncodedResponses, Status> {
        let mut response = self.next().await?;
        let is_small = self.memory.get().is_none();
        let most = if is_small { self.unreserved() } else { 0 };

        let began = Instant::now();
        let mut encoded = EncodedResponses::default();
        loop {
            encoded.push_watch(response)?;
            if encoded.bytes() >= most || began.elapsed() >= FRAME_TIME {
                break;
            }
            let Next::Response(next) = self.next_allowed(SMALL_RESPONSE_BYTES) else { break };
            response = self.complete(next);
        }

        self.memory.note_progress();
        if is_small {
            self.reserve(encoded.bytes()).await?;
        }
        Ok(encoded)
    }
}

/// The body of the answer.
struct Frames<B> {
    /// `None` after the trailers.
    session: Option<Session<B>>,
    /// The pieces that were not sent yet. The session keeps their memory reserved until its next response.
    ready: EncodedResponses,
}

impl<B: Backend> ResponseSource for Frames<B> {
    type Item = Frame<Bytes>;

    async fn next(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        loop {
            if let Some(piece) = self.ready.pop() {
                return Some(Ok(Frame::data(piece)));
            }
            match self.session.as_mut()?.next_encoded().await {
                Ok(encoded) => self.ready = encoded,
                Err(status) => {
                    self.session = None;
                    return Some(Ok(trailers(&status)));
                }
            }
        }
    }
}

/// The client's next request, or `None` when it closes its sending side. Never resolves after that.
async fn next_request(
    requests: &mut Option<RequestMessages>,
) -> Result<Option<(WatchRequest, RequestMemory)>, Status> {
    let Some(stream) = requests else { return pending().await };
    let Some((message, memory)) = stream.next().await? else {
        *requests = None;
        return Ok(None);
    };
    // Decoding a slice copies the keys, so a watch does not keep its message.
    Ok(Some((decode_message(&message[..])?, memory)))
}

/// Waits until the connection holds half of its limit of streams, or for ever if `load` is `None`.
async fn half_full(load: Option<&ConnectionLoad>) {
    match load {
        Some(load) => load.half_full().await,
        None => pending().await,
    }
}

/// Sleeps until `time`, or for ever if it is `None`.
async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => pending().await,
    }
}
