//! Tests the API with a gRPC client over a socket, and a backend without a cluster.

mod batches;
mod catch_up;
mod checkpoints;
mod corruption;
mod counts;
mod elections;
mod fake;
mod history;
mod leases;
mod locks;
mod logins;
mod protocol;
mod quota;
mod range_stream;
mod renewals;
mod snapshot;
mod uploads;
mod users;
mod validation;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MemberUpdateRequest, MoveLeaderRequest, PutRequest, RangeRequest,
    RequestOp, StatusRequest, TxnRequest, cluster_client::ClusterClient, kv_client::KvClient,
    maintenance_client::MaintenanceClient, request_op::Request as Op,
};
use oarlock_grpc::{
    ConnectionSlots, ListenSocket, Listeners, Port, RefusalCounters, RequestBudget, Service,
};
use oarlock_kv::{Answer, Refusal, Store};
use oarlock_membership::{Change, Cluster, Member};
use oarlock_transport::Accepts;
use parking_lot::Mutex;
use tokio::{runtime::Handle, task::JoinSet};
use tonic::{Code, Request, Status, transport::Channel};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use self::fake::Fake;
use super::{Api, Error, RequestLimits, StreamShutdown};
use crate::{
    batch, gateway,
    http::{self, BrowserAccess, health},
    leases::revoke_when_due,
    metrics::ClientCounts,
    node::Backend,
    services::Backups,
    validation::Validator,
};

mod watch;

pub(crate) struct Served {
    pub(crate) fake: Fake,
    pub(crate) address: std::net::SocketAddr,
    pub(crate) channel: Channel,
    validator: Arc<Validator>,
    counts: Arc<ClientCounts>,
    requests: RequestBudget,
    /// Stops the server when it is set or dropped.
    stop: tokio::sync::watch::Sender<bool>,
    data_dir: tempfile::TempDir,
}

// The ids and the first term of the fake member.
const CLUSTER_ID: u64 = 9;
const MEMBER_ID: u64 = 1;
const TERM: u64 = 3;

const ELECTION_TIMEOUT: Duration = Duration::from_millis(20);

impl Served {
    pub(crate) async fn start(limits: RequestLimits) -> Self {
        let json = |grpc, budget| gateway::routes(grpc, budget, limits.max_message_bytes());
        Self::with_json(limits, BrowserAccess::default(), json).await
    }

    /// Serves the JSON API that `json` makes of the gRPC routes.
    pub(crate) async fn with_json(
        limits: RequestLimits,
        access: BrowserAccess,
        json: impl FnOnce(axum::Router, RequestBudget) -> axum::Router,
    ) -> Self {
        Self::of(Fake::new(), limits, access, json).await
    }

    async fn of(
        fake: Fake,
        limits: RequestLimits,
        access: BrowserAccess,
        json: impl FnOnce(axum::Router, RequestBudget) -> axum::Router,
    ) -> Self {
        let (stop, stopping) = tokio::sync::watch::channel(false);
        let stream_shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping.clone());
        let data_dir = tempfile::tempdir().expect("a directory");
        let backups = Backups::new(data_dir.path().to_owned());
        let api = Api::new(fake.clone(), limits, stream_shutdown, backups, fake.user_access());

        let grpc = api.clone().routes();
        let http = json(grpc.clone(), api.requests.clone()).merge(health::routes(fake.clone()));
        let app = http::ClientRoutes::new(grpc, http, &access).both;

        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");

        let (validator, runtime) = (Arc::clone(&api.validator), Handle::current());
        let (counts, requests) = (Arc::clone(&api.counts), api.requests.clone());
        let (queue, batch_loop) = batch::new(api, app.clone(), runtime.clone());
        tokio::spawn(batch_loop);
        let service = Service {
            app,
            calls: Some(queue),
            max_streams: None,
            requests: requests.clone(),
            shedding: tokio::sync::watch::channel(false).1,
            thread: runtime.clone(),
            workers: runtime,
        };

        let ports =
            vec![Port { listener: ListenSocket::Tcp(listener), accepts: Accepts::PlainText }];
        let listeners = Listeners { ports, tls: None, slots: ConnectionSlots::new(u64::MAX) };
        let mut tasks = JoinSet::new();
        listeners
            .serve(&[service], &RefusalCounters::default(), &stopping, &mut tasks)
            .expect("listens");
        tasks.detach_all();

        tokio::spawn(revoke_when_due(fake.clone(), usize::MAX));
        let channel = Self::connect(address).await;
        Self { fake, address, channel, validator, counts, requests, stop, data_dir }
    }

    async fn connect(address: std::net::SocketAddr) -> Channel {
        let url = Channel::from_shared(format!("http://{address}")).expect("a URL");
        url.connect().await.expect("served")
    }

    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }
}

pub(crate) const LIMITS: RequestLimits = RequestLimits {
    max_request_bytes: 1000,
    max_txn_ops: 3,
    quota_bytes: Some(2000),
    strict_reconfig_check: true,
    members_use_tls: false,
    watch_progress_interval: Duration::from_mins(10),
    min_lease_ttl_secs: 1,
    request_timeout: Duration::from_secs(5),
};

fn put(key: &str, value: impl Into<Vec<u8>>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into().into(), ..Default::default() }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

#[track_caller]
fn assert_status<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, message: &str) {
    let status = answer.expect_err(message);
    assert_eq!((status.code(), status.message()), (code, message));
}

#[tokio::test]
async fn answers_have_whole_headers() {
    let served = Served::start(LIMITS).await;
    let header =
        served.kv().put(put("k", "v")).await.expect("served").into_inner().header.expect("always");
    assert_eq!(
        (header.cluster_id, header.member_id, header.revision, header.raft_term),
        (CLUSTER_ID, MEMBER_ID, 2, TERM)
    );
    let response = served.kv().range(get("k")).await.expect("served").into_inner();
    assert_eq!(
        (response.kvs[0].value.as_ref(), response.header.expect("always").member_id),
        (&b"v"[..], 1)
    );
}

#[tokio::test]
async fn only_serializable_reads_spare_the_leader() {
    let served = Served::start(LIMITS).await;
    let read = |serializable| RangeRequest { serializable, ..get("k") };
    let txn = |serializable| TxnRequest {
        success: vec![RequestOp { request: Some(Op::RequestRange(read(serializable))) }],
        ..Default::default()
    };
    served.kv().range(read(true)).await.expect("served");
    served.kv().txn(txn(true)).await.expect("served");
    assert_eq!(served.fake.0.reads.load(Ordering::Relaxed), 0);

    served.kv().range(read(false)).await.expect("served");
    served.kv().txn(txn(false)).await.expect("served");
    assert_eq!(served.fake.0.reads.load(Ordering::Relaxed), 2);

    // A transaction with comparisons only, nested or not, must not be answered from a stale state.
    served.kv().txn(TxnRequest::default()).await.expect("served");
    let nested =
        RequestOp { request: Some(Op::RequestTxn(TxnRequest { ..TxnRequest::default() })) };
    let nested = TxnRequest { success: vec![nested], ..TxnRequest::default() };
    served.kv().txn(nested).await.expect("served");
    assert_eq!(served.fake.0.reads.load(Ordering::Relaxed), 4);
    assert_eq!(
        served.fake.0.proposals.load(Ordering::Relaxed),
        0,
        "a transaction that only reads writes no entry"
    );
}

#[tokio::test]
async fn errors_have_etcds_words_and_codes() {
    let served = Served::start(LIMITS).await;
    let failures = [
        (Error::TooManyRequests, Code::ResourceExhausted, "etcdserver: too many requests"),
        (Error::NoLeader, Code::Unavailable, "etcdserver: no leader"),
        (Error::TimedOut, Code::Unavailable, "etcdserver: request timed out"),
        (Error::Stopped, Code::Unavailable, "etcdserver: server stopped"),
        (Error::Corrupt, Code::DataLoss, "etcdserver: corrupt cluster"),
        (
            Error::Rejected(Refusal::LeaseNotFound),
            Code::NotFound,
            "etcdserver: requested lease not found",
        ),
    ];
    for (error, code, message) in failures {
        served.fake.fail(error);
        assert_status(served.kv().put(put("k", "v")).await, code, message);
    }

    // A put would be proposed again.
    assert_status(
        Err::<(), _>(Error::LeaderChanged.into()),
        Code::Unavailable,
        "etcdserver: leader changed",
    );

    let compacted = "etcdserver: mvcc: required revision has been compacted";
    served.kv().put(put("k", "v")).await.expect("served");
    served.kv().put(put("k", "v")).await.expect("served");
    let compaction =
        oarlock_etcd_proto::etcdserverpb::CompactionRequest { revision: 3, physical: true };
    served.kv().compact(compaction).await.expect("served");
    let past = served.kv().range(RangeRequest { revision: 2, ..get("k") }).await;
    assert_status(past, Code::OutOfRange, compacted);
    let future = served.kv().range(RangeRequest { revision: 9, ..get("k") }).await;
    assert_status(
        future,
        Code::OutOfRange,
        "etcdserver: mvcc: required revision is a future revision",
    );

    assert_status(
        served.kv().put(put("", "v")).await,
        Code::InvalidArgument,
        "etcdserver: key is not provided",
    );
    let ops = vec![RequestOp { request: Some(Op::RequestRange(get("k"))) }; 4];
    let many = served.kv().txn(TxnRequest { success: ops, ..Default::default() }).await;
    assert_status(many, Code::InvalidArgument, "etcdserver: too many operations in txn request");
}

/// Transactions that cannot be applied never reach the log. Those that cannot be decoded get the same error.
#[tokio::test]
async fn transactions_that_are_nested_too_deep_are_refused() {
    let served = Served::start(RequestLimits { max_txn_ops: 128, ..LIMITS }).await;
    let within = |request| TxnRequest {
        success: vec![RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let nested = |levels| {
        (0..levels)
            .fold(within(Op::RequestPut(put("k", "v"))), |inner, _| within(Op::RequestTxn(inner)))
    };
    served.kv().txn(nested(48)).await.expect("as deep as can be applied");
    for levels in [49, 60] {
        let deep = served.kv().txn(nested(levels)).await;
        let words = "oarlock: transactions are nested too deep";
        assert_status(deep, Code::InvalidArgument, words);
    }
    assert_eq!(served.fake.0.proposals.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn large_requests_are_refused() {
    let served = Served::start(LIMITS).await;
    let large = served.kv().put(put("k", vec![0; 1000])).await;
    assert_status(large, Code::InvalidArgument, "etcdserver: request is too large");
    let huge = served.kv().put(put("k", vec![0; 600 << 10])).await;
    assert_status(
        huge,
        Code::ResourceExhausted,
        "grpc: received message larger than max (614407 vs. 525288)",
    );
}

#[tokio::test]
async fn members_are_listed_added_promoted_updated_and_removed() {
    let served = Served::start(LIMITS).await;
    let mut cluster = served.cluster();
    let add =
        |url: &str, is_learner| MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner };

    for url in ["h2:1", "https://h2:1", &format!("http://h2:{:01000}", 1)] {
        let bad = cluster.member_add(add(url, true)).await;
        assert_status(bad, Code::InvalidArgument, "etcdserver: given member URLs are invalid");
    }
    let peer_ur_ls = Vec::from_iter((1..=101).map(|port| format!("http://h2:{port}")));
    let many = cluster.member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await;
    assert!(many.is_err_and(|status| status.message().contains("at most 100 peer URLs")));
    let same = cluster.member_add(add("http://h1:1", true)).await;
    assert_status(same, Code::FailedPrecondition, "etcdserver: Peer URLs already exists");

    let added =
        cluster.member_add(add("http://h2:1", true)).await.expect("the first learner").into_inner();
    let learner = added.member.expect("the new one");
    assert!(learner.is_learner, "{learner:?}");
    assert_eq!(added.members.len(), 2);
    let second = cluster.member_add(add("http://h3:1", true)).await;
    assert_status(
        second,
        Code::FailedPrecondition,
        "etcdserver: too many learner members in cluster",
    );

    let id = learner.id;
    served.fake.fail(Error::LearnerNotReady); // only the leader knows this
    let promote = cluster.member_promote(MemberPromoteRequest { id }).await;
    let behind = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_status(promote, Code::FailedPrecondition, behind);
    let unknown = cluster.member_promote(MemberPromoteRequest { id: 77 }).await;
    assert_status(unknown, Code::NotFound, "etcdserver: member not found");
    let voter = cluster.member_promote(MemberPromoteRequest { id: 1 }).await;
    assert_status(voter, Code::FailedPrecondition, "etcdserver: can only promote a learner member");

    let update = MemberUpdateRequest { id, peer_ur_ls: vec!["http://h2:2".into()] };
    let members = cluster.member_update(update).await.expect("a free URL").into_inner().members;
    assert!(members.iter().any(|member| member.peer_ur_ls == ["http://h2:2"] && member.is_learner));

    cluster.member_remove(MemberRemoveRequest { id }).await.expect("a learner");
    let again = cluster.member_remove(MemberRemoveRequest { id }).await;
    assert_status(again, Code::NotFound, "etcdserver: member not found");
    let last = cluster.member_remove(MemberRemoveRequest { id: 1 }).await;
    let not_started = "etcdserver: re-configuration failed due to not enough started members";
    assert_status(last, Code::FailedPrecondition, not_started);

    served.fake.fail(Error::NoLeader);
    let list = cluster.member_list(MemberListRequest { linearizable: true }).await;
    assert_status(list, Code::Unavailable, "etcdserver: no leader");
    let list = cluster.member_list(MemberListRequest { linearizable: false }).await.expect("local");
    let list = list.into_inner();
    assert_eq!(list.members.len(), 1);
    assert_eq!(list.header.expect("always").revision, 0, "the members have none");
}

#[tokio::test]
async fn learners_serve_serializable_reads_and_their_status_alone() {
    let served = Served::start(LIMITS).await;
    let mut cluster = Cluster::new(CLUSTER_ID);
    let voter = served.fake.0.cluster.lock().member(1).cloned().expect("listed");
    let own = Member { is_learner: true, ..voter };
    cluster.apply(&Change::AddLearner(own)).expect("the first");
    *served.fake.0.cluster.lock() = Arc::new(cluster);
    let message = "etcdserver: rpc not supported for learner";
    let refused = Code::FailedPrecondition;
    assert_status(served.kv().range(get("k")).await, Code::Unavailable, message);
    assert_status(served.kv().put(put("k", "v")).await, refused, message);
    assert_status(served.kv().txn(TxnRequest::default()).await, refused, message);
    let alarms = served.maintenance().alarm(AlarmRequest::default()).await;
    assert_status(alarms, Code::Unavailable, message);

    served.kv().range(RangeRequest { serializable: true, ..get("k") }).await.expect("served");
    assert!(
        served
            .maintenance()
            .status(StatusRequest {})
            .await
            .expect("served")
            .into_inner()
            .is_learner
    );
}

#[tokio::test]
async fn leadership_moves_from_the_leader_to_a_voter() {
    let served = Served::start(LIMITS).await;
    let to = |target_id| MoveLeaderRequest { target_id };
    let mut client = served.maintenance();
    assert_status(
        client.move_leader(to(5)).await,
        Code::FailedPrecondition,
        "etcdserver: bad leader transferee",
    );
    served.fake.0.vitals.lock().leader = 2;
    assert_status(
        client.move_leader(to(1)).await,
        Code::FailedPrecondition,
        "etcdserver: not leader",
    );
    served.fake.0.vitals.lock().leader = 1;
    let moved = client.move_leader(to(1)).await.expect("to a voter").into_inner();
    assert_eq!(moved.header, None, "etcd sends none, and a client's own tests look for that");
}

#[tokio::test]
async fn status_says_what_is_wrong() {
    let served = Served::start(LIMITS).await;
    let mut client = served.maintenance();
    let status = client.status(StatusRequest {}).await.expect("served").into_inner();
    assert_eq!(status.version, "3.5.30", "Kubernetes asks for it, and Patroni reads three numbers");
    assert!(status.errors.is_empty());
    served.fake.0.vitals.lock().leader = 0;
    let status = client.status(StatusRequest {}).await.expect("served").into_inner();
    assert_eq!(status.errors, ["etcdserver: no leader"]);
    assert!(
        client.alarm(AlarmRequest::default()).await.expect("served").into_inner().alarms.is_empty()
    );
}

/// The check reports the server process only, whether there is a leader or not, and no single service.
#[tokio::test]
async fn grpcs_own_health_check_is_answered() {
    let served = Served::start(LIMITS).await;
    served.fake.0.vitals.lock().leader = 0;
    let mut client = HealthClient::new(served.channel.clone());
    let check = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let answer = client.check(check("")).await.expect("served").into_inner();
    assert_eq!(answer.status(), ServingStatus::Serving);
    assert_eq!(client.check(check("another")).await.expect_err("none").code(), Code::NotFound);
}

#[tokio::test]
async fn clients_can_insist_on_a_leader() {
    let served = Served::start(LIMITS).await;
    served.fake.0.vitals.lock().leader = 0;
    let mut request = Request::new(RangeRequest { serializable: true, ..get("k") });
    served
        .kv()
        .range(RangeRequest { serializable: true, ..get("k") })
        .await
        .expect("does not insist");
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    assert_status(served.kv().range(request).await, Code::Unavailable, "etcdserver: no leader");
}

#[tokio::test]
async fn what_is_not_served_says_so_in_a_sentence() {
    let served = Served::start(LIMITS).await;
    let unimplemented = |path, sentence| (path, Code::Unimplemented, sentence);

    for (path, code, sentence) in [
        (
            "/etcdserverpb.Auth/Authenticate",
            Code::FailedPrecondition,
            "etcdserver: authentication is not enabled",
        ),
        unimplemented(
            "/etcdserverpb.Maintenance/Downgrade",
            "oarlock: going back is not prepared by a request, but by --max-levels before the upgrade",
        ),
        unimplemented("/nobody.Knows/It", "oarlock: there is no such method"),
    ] {
        let mut client = tonic::client::Grpc::new(served.channel.clone());
        client.ready().await.expect("connected");
        let codec = tonic_prost::ProstCodec::<StatusRequest, StatusRequest>::default();
        let path_and_query = axum::http::uri::PathAndQuery::from_static(path);

        let answer = client.unary(Request::new(StatusRequest {}), path_and_query, codec).await;
        assert_status(answer, code, sentence);
    }
}
