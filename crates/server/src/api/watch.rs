//! `etcdserverpb.Watch`: clients follow the changes of keys.
//!
//! [`oarlock_kv::watch`] decides what is sent and when. Here it is connected to a gRPC stream. No task runs beside the
//! stream, so nothing is left when its client is gone.

mod connection;

use std::{
    future::{Future, pending, ready},
    hash::{BuildHasher, Hasher, RandomState},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use oarlock_kv::{
    pb::{WatchRequest, WatchResponse, watch_request::RequestUnion},
    watch::Settings,
};
use prost::Message;
use tokio::sync::Notify;
use tonic::{
    Request, Response, Status, Streaming, async_trait, codegen::BoxStream,
    codegen::tokio_stream::Stream,
};

pub(crate) use connection::ConnectionWatches;

use super::{Answer, Api, Error, MESSAGE_OVERHEAD, requires_leader};
use crate::{
    backend::Backend,
    pb::etcdserverpb::watch_server::Watch,
    room::{Client, Held},
};

/// How long a stream gathers new events after a response with events. Otherwise a watch of busy keys would wake three
/// threads, and compete for the store's lock, for nearly every write.
pub(super) const GATHER: Duration = Duration::from_millis(1);

#[async_trait]
impl<B: Backend> Watch for Api<B> {
    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Answer<BoxStream<WatchResponse>> {
        self.require_voter()?;
        self.require_leader(&request)?;
        let mut session = self.session(&request);
        session.requests = Some(request.into_inner());
        Ok(Response::new(Box::pin(session.responses())))
    }
}

impl<B: Backend> Api<B> {
    /// A stream without watches, on behalf of `request`.
    pub(super) fn session<T>(&self, request: &Request<T>) -> Session<B> {
        let settings = Settings::default()
            .progress_interval(with_jitter(self.limits.watch_progress_interval))
            .fragment_bytes(self.limits.max_request_bytes.saturating_add(MESSAGE_OVERHEAD));
        let connection: ConnectionWatches = request.extensions().get().cloned().unwrap_or_default();
        let woken = Arc::new(Notify::new());
        let wake = Arc::clone(&woken);
        Session {
            api: self.clone(),
            share: connection.share(&settings),
            watches: self.backend.kv().watch(settings, move || wake.notify_one()),
            woken,
            client: request.extensions().get().cloned(),
            ended: Box::pin(self.ends.ended(requires_leader(request))),
            requests: None,
            begun: Instant::now(),
            held: None,
            last_events: None,
        }
    }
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
    share: connection::Share,
    /// Notified when `watches` may have something to send.
    woken: Arc<Notify>,
    /// `None` once the client has closed its sending side. It still gets changes.
    requests: Option<Streaming<WatchRequest>>,
    /// The connection. A test that calls the API directly has none.
    client: Option<Client>,
    /// Resolves when the stream has to end.
    ended: BoxFuture<Error>,
    begun: Instant,
    /// The memory of the last response.
    held: Option<Held>,
    /// When the last response with events was made.
    last_events: Option<Instant>,
}

impl<B: Backend> Session<B> {
    fn responses(mut self) -> Responses {
        Responses(Box::pin(async move {
            let response = self.next().await;
            (response, self.responses())
        }))
    }

    /// The next response. An error ends the stream.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        // The stream is asked for a response when the connection has room for one, so the last one has been sent.
        if let Some(held) = self.held.take() {
            held.read();
        }
        loop {
            // Requests come first: otherwise a client could not cancel a watch whose keys change all the time.
            tokio::select! {
                biased;
                error = &mut self.ended => return Err(error.into()),
                request = next_request(&mut self.requests), if self.watches.has_room() => {
                    self.receive(&request?);
                    continue;
                }
                () = ready(()) => {}
            }
            if let Some(response) = self.watches.next(self.begun.elapsed()) {
                return self.complete(response).await;
            }
            let due = self.watches.next_progress().map(|due| self.begun + due);
            tokio::select! {
                error = &mut self.ended => return Err(error.into()),
                request = next_request(&mut self.requests), if self.watches.has_room() => {
                    self.receive(&request?);
                }
                // A long history is read in pieces, and others have their turn between them.
                () = self.woken.notified() => self.gather().await,
                () = wait_until(due) => {}
            }
        }
    }

    /// Lets other tasks run. A stream that has just sent events waits for more, to send them in one response.
    async fn gather(&mut self) {
        match self.last_events.take().filter(|last| last.elapsed() < GATHER) {
            Some(last) => tokio::time::sleep_until((last + GATHER).into()).await,
            None => tokio::task::yield_now().await,
        }
    }

    pub(super) fn receive(&mut self, request: &WatchRequest) {
        match &request.request_union {
            Some(RequestUnion::CreateRequest(create)) if !self.share.has_room(create) => {
                self.watches
                    .refuse("oarlock: too many watches on one connection: open another one");
            }
            _ => self.watches.receive(request),
        }
        self.share.set(self.watches.watches(), self.watches.key_bytes());
    }

    /// Fills in the header, and waits until there is memory for the response.
    async fn complete(&mut self, mut response: WatchResponse) -> Result<WatchResponse, Status> {
        response.header = response.header.map(|header| self.api.header_at(header.revision));
        self.last_events = (!response.events.is_empty()).then(Instant::now);
        if let Some(client) = &self.client {
            self.held = Some(tokio::select! {
                biased;
                held = client.hold(response.encoded_len()) => held,
                error = &mut self.ended => return Err(error.into()),
            });
        }
        Ok(response)
    }
}

/// The client's next request. Never resolves once the client has closed its sending side.
async fn next_request(
    requests: &mut Option<Streaming<WatchRequest>>,
) -> Result<WatchRequest, Status> {
    if let Some(stream) = requests
        && let Some(request) = stream.message().await.transpose()
    {
        return request;
    }
    *requests = None;
    pending().await
}

/// Sleeps until `time`, or for ever if it is `None`.
async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => pending().await,
    }
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The responses of one stream: the next one, with those after it.
pub(crate) struct Responses(BoxFuture<(Result<WatchResponse, Status>, Self)>);

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll(cx).map(|(response, rest)| {
            *self = rest;
            Some(response)
        })
    }
}
