//! Clients that repeat one kind of request, and check each answer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_bench_harness::{Error, Result};
use oarlock_etcd_proto::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest, RangeRequest, TxnRequest, auth_client::AuthClient, compare::CompareResult,
    lease_client::LeaseClient,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use crate::client::{Call, Client, Data, all, put_if};
use crate::measure;
use crate::watcher::Watcher;

/// The keys in a page of a list, as in Kubernetes.
const PAGE: i64 = 500;
/// How long a turn may overrun, with all its events.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// The put of an object of Kubernetes. The lengths are spread evenly from 2 to 20 KiB.
pub(crate) fn object(number: u64) -> PutRequest {
    let value_len = (2 << 10) + number as usize * 7919 % (18 << 10);
    Data { keys: u64::MAX, key_len: 48, value_len }.put(number, measure::now())
}

/// What a client repeats.
pub(crate) enum Request {
    Put(Data),
    /// A linearizable read of a key that exists.
    Get(Data),
    /// A put, and the wait for its event.
    PutAndEvent(Data, Watcher),
    /// A compare-and-swap of the next of this client's objects, each given with its number and its revision.
    Update(VecDeque<(u64, i64)>),
    /// A transaction whose comparison holds.
    Txn(TxnRequest),
    /// All pages of a list.
    List {
        keys: u64,
    },
    /// The first page of a list.
    Page {
        revision: i64,
    },
    Renewal {
        id: i64,
        requests: mpsc::Sender<LeaseKeepAliveRequest>,
        answers: Streaming<LeaseKeepAliveResponse>,
    },
    Login(AuthenticateRequest),
    Backup,
}

impl Request {
    /// Grants a lease, and opens the stream that renews it.
    pub(crate) async fn renewal(client: &Client) -> Result<Self> {
        let mut leases = LeaseClient::new(client.channel());
        let id = leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?.into_inner().id;
        let (requests, queue) = mpsc::channel(1);
        // etcd sends the headers of the stream only with its first answer.
        requests.send(LeaseKeepAliveRequest { id }).await?;
        let mut answers = leases.lease_keep_alive(ReceiverStream::new(queue)).await?.into_inner();
        answers.message().await?;
        Ok(Self::Renewal { id, requests, answers })
    }

    pub(crate) async fn send(&mut self, client: &mut Client) -> Result<()> {
        let random_put = |data: &Data| data.put(fastrand::u64(..data.keys), measure::now());
        let is_right = match self {
            Self::Put(data) => return client.put(random_put(data)).await,
            Self::Get(data) => return client.call(Call::Get, random_put(data)).await,
            Self::PutAndEvent(data, watcher) => {
                client.put(random_put(data)).await?;
                watcher.responses.message().await?.is_some_and(|answer| answer.events.len() == 1)
            }
            Self::Update(objects) => {
                let (number, revision) = objects.pop_front().ok_or("a client without objects")?;
                let update = put_if(object(number), CompareResult::Equal, revision);
                let answer = client.kv.txn(update).await?.into_inner();
                objects.push_back((number, answer.header.ok_or("no header")?.revision));
                answer.succeeded
            }
            Self::Txn(txn) => client.kv.txn(txn.clone()).await?.into_inner().succeeded,
            Self::List { keys } => client.list(PAGE).await? as u64 == *keys,
            Self::Page { revision } => {
                let page = RangeRequest { limit: PAGE, revision: *revision, ..all() };
                client.kv.range(page).await?.into_inner().kvs.len() == PAGE as usize
            }
            Self::Renewal { id, requests, answers } => {
                requests.send(LeaseKeepAliveRequest { id: *id }).await?;
                answers.message().await?.is_some_and(|answer| answer.ttl > 0)
            }
            Self::Login(login) => {
                let answer = AuthClient::new(client.channel()).authenticate(login.clone()).await?;
                !answer.into_inner().token.is_empty()
            }
            Self::Backup => return client.back_up().await,
        };
        if is_right { Ok(()) } else { Err("the server gave a wrong answer".into()) }
    }
}

/// The clients of one server, with a connection each, and the watchers of their writes.
pub(crate) struct Callers {
    url: String,
    clients: Vec<(Client, Request)>,
    watchers: u64,
    /// The events that all watchers have received in this turn.
    events: Arc<AtomicU64>,
}

impl Callers {
    pub(crate) async fn connect(
        url: &str,
        requests: impl IntoIterator<Item = Request>,
    ) -> Result<Self> {
        let mut clients = Vec::new();
        for request in requests {
            clients.push((Client::connect(url).await?, request));
        }
        Ok(Self { url: url.into(), clients, watchers: 0, events: Arc::default() })
    }

    /// Adds a stream of watches. Each written key must have exactly one of the `prefixes`.
    pub(crate) async fn watch(&mut self, prefixes: Vec<Bytes>) -> Result<()> {
        let client = Client::connect(&self.url).await?;
        Watcher::of_prefixes(&client, prefixes).await?.count(&self.events);
        self.watchers += 1;
        Ok(())
    }

    /// Lets each client call for `time`, and at least once, and waits for all events. Returns the nanoseconds per call.
    pub(crate) async fn run_for(&mut self, time: Duration) -> Result<f64> {
        let begun = Instant::now();
        let calls = tokio::time::timeout(time + WAIT_TIMEOUT, self.run_until(begun + time)).await;
        let calls = calls.map_err(|_| "an answer or an event is missing")??;
        Ok(begun.elapsed().as_nanos() as f64 / calls as f64)
    }

    async fn run_until(&mut self, end: Instant) -> Result<u64> {
        self.events.store(0, Relaxed);
        let mut tasks = JoinSet::new();
        for (mut client, mut request) in self.clients.drain(..) {
            tasks.spawn(async move {
                let mut calls = 0;
                while calls == 0 || Instant::now() < end {
                    request.send(&mut client).await?;
                    calls += 1;
                }
                Ok::<_, Error>((client, request, calls))
            });
        }
        let mut total = 0;
        for done in tasks.join_all().await {
            let (client, request, calls) = done?;
            self.clients.push((client, request));
            total += calls;
        }
        while self.events.load(Relaxed) < total * self.watchers {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(total)
    }
}
