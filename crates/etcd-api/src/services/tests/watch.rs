//! Watch streams over a socket. What is sent on them, and when, is tested in `oarlock-kv`.

use oarlock_etcd_proto::etcdserverpb::{
    DeleteRangeRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Streaming, codegen::tokio_stream::wrappers::ReceiverStream};

use super::*;
use crate::wait::{BOUND, wait_until};

pub(super) struct Watcher {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watcher {
    pub(super) async fn open(served: &Served, requires_leader: bool) -> Result<Self, Status> {
        let (requests, receiver) = mpsc::channel(10);
        let mut request = Request::new(ReceiverStream::new(receiver));
        if requires_leader {
            request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
        }
        let responses = WatchClient::new(served.channel.clone()).watch(request).await?.into_inner();
        Ok(Self { requests, responses })
    }

    pub(super) async fn ask(&self, request: RequestUnion) {
        self.requests.send(request.into()).await.expect("the stream is open");
    }

    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        let response =
            timeout(BOUND, self.responses.message()).await.expect("a response in time")?;
        Ok(response.expect("a stream ends with a status"))
    }

    /// Begins a watch of all keys.
    async fn create(&mut self, options: WatchCreateRequest) -> WatchResponse {
        let (key, range_end) = ("\0".into(), "\0".into());
        self.ask(RequestUnion::CreateRequest(WatchCreateRequest { key, range_end, ..options }))
            .await;
        self.next().await.expect("the answer")
    }

    /// The keys of the next response.
    async fn keys(&mut self) -> Vec<Bytes> {
        let events = self.next().await.expect("events").events;
        events.into_iter().map(|event| event.kv.expect("every event has one").key).collect()
    }
}

#[tokio::test]
async fn a_watch_goes_on_after_its_client_has_said_all_and_ends_with_it() {
    let served = Served::start(LIMITS).await;
    let owners = || Arc::strong_count(&served.fake.0);
    let before = owners();
    let mut watcher = Watcher::open(&served, true).await.expect("served");
    let created = watcher.create(WatchCreateRequest::default()).await;
    let header = created.header.expect("always");
    assert!(created.created && !created.canceled, "{created:?}");
    assert_eq!(
        (header.cluster_id, header.member_id, header.revision, header.raft_term),
        (CLUSTER_ID, MEMBER_ID, 1, TERM)
    );
    served.kv().put(put("a", "1")).await.expect("served");
    assert_eq!(watcher.keys().await, ["a"]);

    let Watcher { requests, responses } = watcher;
    drop(requests); // etcd's JSON gateway, and curl, close their sending side at once
    served.kv().put(put("b", "1")).await.expect("served");
    let mut watcher = Watcher { requests: mpsc::channel(1).0, responses };
    assert_eq!(watcher.keys().await, ["b"]);

    assert!(owners() > before);
    drop(watcher);
    wait_until("nothing is left of a client that is gone", async || owners() <= before).await;
}

#[tokio::test]
async fn a_busy_watch_can_be_canceled() {
    let served = Served::start(LIMITS).await;
    let mut watcher = Watcher::open(&served, false).await.expect("served");
    watcher.create(WatchCreateRequest::default()).await;
    let mut kv = served.kv();
    let writer = tokio::spawn(async move {
        loop {
            kv.put(put("a", "1")).await.expect("served");
        }
    });
    watcher.keys().await;
    watcher.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 })).await;
    while !watcher.next().await.expect("open").canceled {}
    writer.abort();
}

#[tokio::test]
async fn a_watch_from_the_past_learns_where_it_can_begin() {
    let served = Served::start(LIMITS).await;
    for value in ["1", "2", "3"] {
        served.kv().put(put("a", value)).await.expect("served"); // the last makes revision 4
    }
    let compaction =
        oarlock_etcd_proto::etcdserverpb::CompactionRequest { revision: 4, physical: true };
    served.kv().compact(compaction).await.expect("served");

    let mut watcher = Watcher::open(&served, false).await.expect("served");
    let from = |start_revision| WatchCreateRequest { start_revision, ..Default::default() };
    assert!(watcher.create(from(3)).await.created);
    let end = watcher.next().await.expect("open");
    assert_eq!((end.canceled, end.compact_revision), (true, 4));
    assert!(watcher.create(from(4)).await.created);
    assert_eq!(watcher.keys().await, ["a"]);
}

#[tokio::test]
async fn streams_that_need_a_leader_end_without_one() {
    let served = Served::start(LIMITS).await;
    let mut patient = Watcher::open(&served, false).await.expect("served");
    patient.create(WatchCreateRequest::default()).await;
    let mut watcher = Watcher::open(&served, true).await.expect("served");
    watcher.create(WatchCreateRequest::default()).await;

    served.fake.0.vitals.lock().leader = 2; // an election changes nothing
    served.kv().put(put("a", "1")).await.expect("served");
    assert_eq!(watcher.keys().await, ["a"]);

    served.fake.0.vitals.lock().leader = 0;
    let lost = Instant::now();
    assert_status(watcher.next().await, Code::Unavailable, "etcdserver: no leader");
    assert!(lost.elapsed() >= 2 * ELECTION_TIMEOUT, "after {:?}", lost.elapsed());
    let refused = Watcher::open(&served, true).await.map(|_| ());
    assert_status(refused, Code::Unavailable, "etcdserver: no leader");
    assert_eq!(patient.keys().await, ["a"]);

    served.fake.0.vitals.lock().leader = 1;
    served.kv().put(put("b", "1")).await.expect("served");
    assert_eq!(patient.keys().await, ["b"]);
}

#[tokio::test]
async fn a_stop_sends_clients_to_other_members() {
    let served = Served::start(LIMITS).await;
    let mut watcher = Watcher::open(&served, false).await.expect("served");
    watcher.create(WatchCreateRequest::default()).await;
    served.stop.send_replace(true);
    assert_status(watcher.next().await, Code::Unavailable, "etcdserver: server stopped");
}

#[tokio::test]
async fn large_responses_come_in_parts_if_the_client_wants_them() {
    let served = Served::start(RequestLimits { quota_bytes: None, ..LIMITS }).await;
    const KEYS: usize = 700;
    for number in 0..KEYS {
        served.kv().put(put(&format!("{number:03}"), vec![0; 900])).await.expect("served");
    }
    let mut watcher = Watcher::open(&served, false).await.expect("served");
    let options = WatchCreateRequest { prev_kv: true, fragment: true, ..Default::default() };
    watcher.create(options).await;
    let (key, range_end) = ("\0".into(), "\0".into());
    let all = DeleteRangeRequest { key, range_end, prev_kv: false };
    served.kv().delete_range(all).await.expect("served");

    let (mut events, mut parts) = (Vec::new(), 0);
    loop {
        let part = watcher.next().await.expect("open");
        assert!(prost::Message::encoded_len(&part) <= LIMITS.max_message_bytes());
        parts += 1;
        events.extend(part.events);
        if !part.fragment {
            break;
        }
    }
    assert_eq!((events.len(), parts), (KEYS, 2));
    assert!(
        events.iter().all(|event| event.prev_kv.as_ref().is_some_and(|kv| kv.value.len() == 900))
    );
}

#[tokio::test]
async fn idle_watches_are_told_how_far_they_are() {
    let interval = Duration::from_millis(100);
    let served = Served::start(RequestLimits { watch_progress_interval: interval, ..LIMITS }).await;
    let mut watcher = Watcher::open(&served, false).await.expect("served");
    watcher.create(WatchCreateRequest { progress_notify: true, ..Default::default() }).await;
    let begun = Instant::now();
    for _ in 0..2 {
        let progress = watcher.next().await.expect("open");
        assert_eq!((progress.watch_id, progress.events.len()), (0, 0));
        assert_eq!(progress.header.expect("always").revision, 1);
    }
    assert!(begun.elapsed() >= Duration::from_millis(150), "after {:?}", begun.elapsed());
}

#[tokio::test]
async fn learners_serve_no_watches() {
    let served = Served::start(LIMITS).await;
    served
        .fake
        .change(|cluster| {
            let learner = Member { id: 2, is_learner: true, ..Member::default() };
            cluster.apply(&Change::AddLearner(learner)).map(|_| ())
        })
        .expect("allowed");
    served.fake.0.vitals.lock().member_id = 2;
    let refused = Watcher::open(&served, false).await.map(|_| ());
    assert_status(refused, Code::Unavailable, "etcdserver: rpc not supported for learner");
}

#[tokio::test(start_paused = true)]
async fn an_event_waits_for_no_timer() {
    const ROUNDS: u32 = 100;
    let fake = Fake::new();
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let stream_shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let api =
        Api::new(fake, LIMITS, stream_shutdown, Backups::new("unused".into()), Default::default());
    let caller = crate::validation::Caller::default();
    let mut session = api.session(&caller);
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    session.receive(RequestUnion::CreateRequest(create).into()).await.expect("admitted");
    assert!(session.next().await.expect("the answer").created);

    let begun = tokio::time::Instant::now();
    for _ in 0..ROUNDS {
        // The stream is waiting when the key changes.
        let write = api.write(&caller, oarlock_kv::pb::command::Op::Put(put("k", "v")));
        let (response, written) = tokio::join!(biased; session.next(), write);
        written.expect("a put");
        assert_eq!(response.expect("the change").events.len(), 1);
    }
    assert_eq!(begun.elapsed(), Duration::ZERO, "the paused clock advances only for timers");
}

#[tokio::test]
async fn every_watcher_gets_long_values_whole() {
    let served = Served::start(super::batches::ROOMY).await;
    let mut watchers = Vec::new();
    for _ in 0..3 {
        let mut watcher = Watcher::open(&served, false).await.expect("served");
        watcher.create(WatchCreateRequest { prev_kv: true, ..Default::default() }).await;
        watchers.push(watcher);
    }

    let mut previous = None;
    for len in [100_000, 70_000, 10, 200_000] {
        let value = Bytes::from(vec![len as u8; len]);
        served.kv().put(put("k", value.clone())).await.expect("served");
        for watcher in &mut watchers {
            let event = watcher.next().await.expect("open").events.remove(0);
            assert!(event.kv.is_some_and(|kv| kv.value == value), "{len} bytes");
            assert!(event.prev_kv.map(|kv| kv.value) == previous, "before {len} bytes");
        }
        previous = Some(value);
    }
}
