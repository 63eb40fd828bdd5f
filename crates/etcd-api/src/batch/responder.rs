//! Answers the calls of a batch loop, and counts them. The shared counters and the clock are used once for a batch.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use oarlock_grpc::{MESSAGE_HEADER, Reservation, Responder};
use prometheus::local::LocalHistogram;
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Call;
use crate::{
    metrics::{CallNotes, ClientCounts, EndedCall, Keys, MethodCounts, OpenCall},
    services::Method,
};

/// A [`Responder`] with the counts since the last [`flush`](Self::flush).
pub(super) struct CountingResponder {
    responder: Responder,
    counts: Arc<ClientCounts>,
    /// In the order of [`Method::ALL`].
    methods: Vec<MethodTally>,
    received: u64,
    sent: u64,
    /// The time at which the calls since the last flush count as ended. It is read at the first of them.
    now: Option<Instant>,
}

struct MethodTally {
    counts: Arc<MethodCounts>,
    started: u64,
    succeeded: u64,
    /// If the latency is recorded: its histogram, and when the calls arrived that have ended.
    latency: Option<(LocalHistogram, Vec<Instant>)>,
}

impl CountingResponder {
    pub(super) fn new(counts: &Arc<ClientCounts>) -> Self {
        let methods = Method::ALL.iter().filter_map(|method| counts.method(method.path()));
        let methods = methods.map(|counts| MethodTally {
            counts: Arc::clone(counts),
            started: 0,
            succeeded: 0,
            latency: counts.seconds.as_ref().map(|seconds| (seconds.local(), Vec::new())),
        });
        Self {
            responder: Responder::default(),
            counts: Arc::clone(counts),
            methods: methods.collect(),
            received: 0,
            sent: 0,
            now: None,
        }
    }

    /// Counts `calls` as started at `now`. This is visible at once, since a worker may end them.
    pub(super) fn start(&mut self, calls: &mut [Call], now: Instant) {
        for run in calls.chunk_by(|one, next| one.head.version == next.head.version) {
            self.counts.unary_calls.add(run[0].head.version.minor(), run.len() as u64);
        }
        for call in calls {
            call.head.since = Some(now);
            self.methods[call.head.method as usize].started += 1;
            self.received += request_bytes(call);
        }

        for method in &mut self.methods {
            move_to(&method.counts.started, &mut method.started);
        }
        move_to(&self.counts.received, &mut self.received);
    }

    pub(super) fn send(
        &mut self,
        call: &mut Call,
        message: &impl Message,
        reservation: Option<Reservation>,
    ) {
        let bytes = message.encoded_len() as u64;
        self.end(call, bytes, Code::Ok).succeeded += 1;
        self.sent += bytes;
        self.responder.send(call, message, reservation);
    }

    pub(super) fn send_error(&mut self, call: &mut Call, error: impl Into<Status>) {
        let status = error.into();
        self.end(call, 0, status.code()).counts.handled(status.code()).fetch_add(1, Relaxed);
        self.responder.error(call, status);
    }

    fn end(&mut self, call: &Call, response_bytes: u64, code: Code) -> &mut MethodTally {
        let now = *self.now.get_or_insert_with(Instant::now);
        let took = now.saturating_duration_since(call.head.since.unwrap_or(now));
        let path = call.head.method.path();
        self.counts.busiest.note(call.peer.address().ip(), call.head.user.as_ref(), path);
        if self.counts.log.wants(took, response_bytes) {
            self.counts.log.log(&EndedCall {
                path,
                address: Some(call.peer.address()),
                user: call.head.user.as_ref(),
                keys: Keys::of(path, &call.body).as_ref(),
                request_bytes: request_bytes(call),
                response_bytes,
                took,
                code,
            });
        }

        let tally = &mut self.methods[call.head.method as usize];
        if let Some((_, arrivals)) = &mut tally.latency {
            arrivals.extend(call.head.since);
        }
        tally
    }

    /// Leaves the rest of the counting to the worker that answers `call`.
    pub(super) fn hand_over(&self, call: &Call) -> OpenCall {
        let method = &self.methods[call.head.method as usize].counts;
        let since = call.head.since.unwrap_or_else(Instant::now);
        let notes = CallNotes {
            address: Some(call.peer.address()),
            user: call.head.user.clone().map(OnceLock::from).unwrap_or_default(),
            keys: Keys::of(call.head.method.path(), &call.body).into(),
            request_bytes: request_bytes(call).into(),
            ..CallNotes::default()
        };
        OpenCall::new(&self.counts, method, since, call.deadline, notes)
    }

    /// Adds the calls that have ended to the shared counters.
    pub(super) fn flush(&mut self) {
        self.now = None;
        move_to(&self.counts.sent, &mut self.sent);
        for tally in &mut self.methods {
            if let Some((seconds, arrivals)) = &mut tally.latency
                && !arrivals.is_empty()
            {
                let now = Instant::now();
                for since in arrivals.drain(..) {
                    seconds.observe((now - since).as_secs_f64());
                }
                seconds.flush();
            }
            move_to(tally.counts.handled(Code::Ok), &mut tally.succeeded);
        }
    }
}

fn request_bytes(call: &Call) -> u64 {
    call.body.len().saturating_sub(MESSAGE_HEADER) as u64
}

fn move_to(shared: &AtomicU64, local: &mut u64) {
    if *local > 0 {
        shared.fetch_add(std::mem::take(local), Relaxed);
    }
}
