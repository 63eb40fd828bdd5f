//! One connection to a server, with the calls that the workloads make.

use std::future::Future;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use oarlock_bench_harness::Result;
use oarlock_bench_harness::data::Noise;
use oarlock_etcd_proto::etcdserverpb::{
    CompactionRequest, Compare, MemberAddRequest, MemberRemoveRequest, PutRequest, RangeRequest,
    RequestOp, ResponseHeader, SnapshotRequest, StatusRequest, TxnRequest,
    cluster_client::ClusterClient, compare, kv_client::KvClient,
    maintenance_client::MaintenanceClient, request_op,
};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

/// Keys that one transaction writes while a server is filled. etcd allows 128 operations.
const KEYS_A_TXN: u64 = 100;
/// Connections that fill a server.
const FILLERS: u64 = 8;
/// No call takes longer than this, not even etcd's compaction of a large state on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_mins(10);

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Runtime::new().expect("threads for the client can be started"));

static NOISE: LazyLock<Noise> = LazyLock::new(Noise::new);

/// Runs the client's side of a measurement.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    RUNTIME.block_on(future)
}

/// Keys and values: how many there are, and how long.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Data {
    pub(crate) keys: u64,
    pub(crate) key_len: usize,
    pub(crate) value_len: usize,
}

impl Data {
    /// The key number `number`, as long as all others.
    pub(crate) fn key(self, number: u64) -> Bytes {
        let digits = self.key_len - PREFIX.len();
        format!("{PREFIX}{:0digits$}", number % self.keys).into()
    }

    /// A value that does not compress. It begins with the number `stamp`.
    pub(crate) fn value(self, stamp: u64) -> Bytes {
        let mut value = BytesMut::with_capacity(self.value_len);
        value.put_u64(stamp);
        value.put(NOISE.payload(stamp, self.value_len - 8));
        value.freeze()
    }

    pub(crate) fn put(self, number: u64, stamp: u64) -> PutRequest {
        PutRequest { key: self.key(number), value: self.value(stamp), ..Default::default() }
    }
}

/// What all keys begin with, and the first key after them.
const PREFIX: &str = "/bench/";
pub(crate) const ALL: Range<&[u8]> = b"/bench/"..b"/bench0";

/// What a client does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Put,
    /// A linearizable read of a key that exists.
    Get,
    /// A transaction that puts a key if it exists, which it does, and reads it otherwise.
    CompareAndPut,
}

/// One connection.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) kv: KvClient<Channel>,
    channel: Channel,
}

impl Client {
    pub(crate) async fn connect(url: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(url.to_owned())?
            .timeout(WAIT_TIMEOUT)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(4 << 20);
        let channel = endpoint.connect().await?;
        let kv = KvClient::new(channel.clone()).max_decoding_message_size(1 << 30);
        Ok(Self { kv, channel })
    }

    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(crate) async fn put(&mut self, put: PutRequest) -> Result<()> {
        self.kv.put(put).await?;
        Ok(())
    }

    /// Makes all puts in one transaction.
    pub(crate) async fn put_all(&mut self, puts: Vec<PutRequest>) -> Result<()> {
        let op = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
        let success = puts.into_iter().map(op).collect();
        self.kv.txn(TxnRequest { success, ..Default::default() }).await?;
        Ok(())
    }

    /// Makes a call about the key of `put`, and checks its answer.
    pub(crate) async fn call(&mut self, call: Call, put: PutRequest) -> Result<()> {
        let exists = match call {
            Call::Put => return self.put(put).await,
            Call::Get => self.kv.range(get(put.key)).await?.into_inner().kvs.len() == 1,
            Call::CompareAndPut => self.kv.txn(compare_and_put(put)).await?.into_inner().succeeded,
        };
        if exists { Ok(()) } else { Err("a key is missing".into()) }
    }

    pub(crate) async fn is_leader(&self) -> Result<bool> {
        let status = MaintenanceClient::new(self.channel()).status(StatusRequest {}).await?;
        let status = status.into_inner();
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }

    pub(crate) async fn remove_member(&self, id: u64) -> Result<()> {
        ClusterClient::new(self.channel()).member_remove(MemberRemoveRequest { id }).await?;
        Ok(())
    }

    pub(crate) async fn add_voter(&self, peer_url: String) -> Result<()> {
        let request = MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner: false };
        ClusterClient::new(self.channel()).member_add(request).await?;
        Ok(())
    }

    /// A linearizable read of one key. etcd would count all keys for a range.
    pub(crate) async fn header(&mut self) -> Result<ResponseHeader> {
        let answer = self.kv.range(get(PREFIX.into())).await?.into_inner();
        Ok(answer.header.ok_or("no header")?)
    }

    /// Reads all keys as of one revision, `limit` at a time, as Kubernetes' apiserver does. Returns how many there
    /// were.
    pub(crate) async fn list(&mut self, limit: i64) -> Result<usize> {
        let (mut request, mut count) = (RangeRequest { limit, ..all() }, 0);
        loop {
            let page = self.kv.range(request.clone()).await?.into_inner();
            count += page.kvs.len();
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(count) };
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = page.header.ok_or("no header")?.revision;
            }
        }
    }

    /// Receives a backup, and discards it.
    pub(crate) async fn back_up(&self) -> Result<()> {
        let mut maintenance = MaintenanceClient::new(self.channel());
        let mut pieces = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
        while pieces.message().await?.is_some() {}
        Ok(())
    }

    /// Compacts the history before the latest revision. Returns when the memory or the space is free again.
    pub(crate) async fn compact(&mut self) -> Result<()> {
        let revision = self.header().await?.revision;
        self.kv.compact(CompactionRequest { revision, physical: true }).await?;
        Ok(())
    }
}

pub(crate) fn get(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..Default::default() }
}

/// The request of [`Call::CompareAndPut`].
pub(crate) fn compare_and_put(put: PutRequest) -> TxnRequest {
    put_if(put, compare::CompareResult::Greater, 0)
}

/// Puts a key if its revision has the relation `result` to `revision`, and reads it otherwise.
pub(crate) fn put_if(put: PutRequest, result: compare::CompareResult, revision: i64) -> TxnRequest {
    let compare = vec![Compare {
        key: put.key.clone(),
        target: compare::CompareTarget::Mod.into(),
        result: result.into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    }];
    let only = |request| vec![RequestOp { request: Some(request) }];
    let failure = only(request_op::Request::RequestRange(get(put.key.clone())));
    TxnRequest { compare, success: only(request_op::Request::RequestPut(put)), failure }
}

pub(crate) fn all() -> RangeRequest {
    let [key, range_end] = [ALL.start, ALL.end].map(Bytes::from_static);
    RangeRequest { key, range_end, ..Default::default() }
}

/// Puts `count` times, one key of `data` after the other, many to a transaction.
pub(crate) async fn fill(url: &str, data: Data, count: u64) -> Result<()> {
    fill_with(url, count, move |number| data.put(number, number)).await
}

/// As [`fill`], with any put for each number.
pub(crate) async fn fill_with(
    url: &str,
    count: u64,
    put: impl Fn(u64) -> PutRequest + Copy + Send + 'static,
) -> Result<()> {
    let next = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let mut fillers = JoinSet::new();
    for _ in 0..FILLERS {
        let (mut client, next) = (Client::connect(url).await?, Arc::clone(&next));
        fillers.spawn(async move {
            loop {
                let first = next.fetch_add(KEYS_A_TXN, std::sync::atomic::Ordering::Relaxed);
                if first >= count {
                    return Ok(());
                }
                let numbers = first..count.min(first + KEYS_A_TXN);
                client.put_all(numbers.map(put).collect()).await?;
            }
        });
    }
    fillers.join_all().await.into_iter().collect()
}
