//! The API from the state machine's level 1 on: earlier revisions, compaction, hashes and lasting alarms.

use oarlock_etcd_proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, HashKvRequest, HashRequest,
    alarm_request::AlarmAction,
};
use oarlock_kv::Level;

use super::*;

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
pub(super) const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn compact(revision: i64) -> CompactionRequest {
    CompactionRequest { revision, physical: true }
}

#[tokio::test]
async fn earlier_revisions_are_read_until_they_are_compacted() {
    let served = Served::start(LIMITS).await;
    let mut kv = served.kv();
    for value in ["first", "second", "third"] {
        kv.put(put("k", value)).await.expect("served"); // revisions 2 to 4
    }
    let at = |revision| RangeRequest { revision, ..get("k") };
    for (revision, value) in [(2, "first"), (3, "second"), (0, "third")] {
        let found = kv.range(at(revision)).await.expect("served").into_inner();
        assert_eq!(found.kvs[0].value, value);
        assert_eq!(found.header.expect("always").revision, 4);
    }
    let header = kv.compact(compact(3)).await.expect("served").into_inner().header;
    assert_eq!(header.expect("always").revision, 4, "the latest, not the compacted one");
    assert_status(kv.range(at(2)).await, Code::OutOfRange, COMPACTED);
    assert_eq!(kv.range(at(3)).await.expect("still there").into_inner().kvs[0].value, "second");
    assert_status(kv.compact(compact(3)).await, Code::OutOfRange, COMPACTED);
    assert_status(kv.compact(compact(5)).await, Code::OutOfRange, FUTURE);
}

#[tokio::test]
async fn hashes_tell_states_apart_and_defragmentation_has_nothing_to_do() {
    let [one, other] = [Served::start(LIMITS).await, Served::start(LIMITS).await];
    let (mut hashes, mut pasts) = (Vec::new(), Vec::new());
    for (served, last) in [(&one, "same"), (&other, "different")] {
        served.kv().put(put("k", "v")).await.expect("served");
        served.kv().put(put("k", last)).await.expect("served");
        let mut maintenance = served.maintenance();
        maintenance.defragment(DefragmentRequest {}).await.expect("served");

        let whole = maintenance.hash(HashRequest {}).await.expect("served").into_inner().hash;
        let mut at = async |revision| {
            let request = HashKvRequest { revision };
            let answer = maintenance.hash_kv(request).await.expect("served").into_inner();
            assert_eq!(answer.compact_revision, -1);
            assert_eq!(answer.hash_revision, if revision == 0 { 3 } else { revision });
            answer.hash
        };
        let found = (at(2).await, at(3).await, at(0).await, whole);

        served.kv().put(put("k", "equal again")).await.expect("served");
        let request = HashKvRequest { revision: 0 };
        let past = maintenance.hash_kv(request).await.expect("served").into_inner();
        hashes.push(found);
        pasts.push((past.hash, past.hash_revision));
    }

    assert!(
        pasts[0].0 != pasts[1].0 && pasts[0].1 == pasts[1].1,
        "only the past differs: {pasts:?}"
    );
    let [one, other] = hashes[..] else { unreachable!("two servers") };
    assert_eq!((one.0, one.1), (other.0, one.2), "equal at revision 2; 0 is the latest");
    assert_ne!(one.1, other.1);
    assert_ne!(one.3, other.3);
}

/// History fills the quota. Then nothing may be added until somebody makes room and clears the alarm.
#[tokio::test]
async fn a_full_quota_raises_an_alarm_that_stays_until_it_is_cleared() {
    let served = Served::start(LIMITS).await;
    let (mut kv, mut maintenance) = (served.kv(), served.maintenance());
    let mut puts = 0;
    let refused = loop {
        match kv.put(put("k", [7; 500])).await {
            Ok(_) => puts += 1,
            Err(status) => break status,
        }
        assert!(puts < 10, "the quota is 2000 bytes");
    };
    assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, NO_SPACE));
    let list = AlarmRequest::default();
    let alarms = maintenance.alarm(list).await.expect("served").into_inner().alarms;
    assert_eq!(alarms.len(), 1);
    assert_eq!((alarms[0].member_id, alarms[0].alarm()), (1, AlarmType::Nospace));
    let status = maintenance.status(StatusRequest {}).await.expect("served").into_inner();
    assert_eq!(status.errors, ["memberID:1 alarm:NOSPACE "]);

    kv.compact(compact(1 + puts)).await.expect("allowed without space");
    let delete = DeleteRangeRequest { key: "k".into(), ..Default::default() };
    kv.delete_range(delete).await.expect("allowed without space");
    kv.compact(compact(2 + puts)).await.expect("allowed without space");
    assert_status(kv.put(put("k", "v")).await, Code::ResourceExhausted, NO_SPACE);

    let clear = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: 1,
        alarm: AlarmType::Nospace.into(),
    };
    let cleared = maintenance.alarm(clear).await.expect("served").into_inner().alarms;
    assert_eq!(cleared, alarms);
    assert!(maintenance.alarm(clear).await.expect("served").into_inner().alarms.is_empty());
    kv.put(put("k", "v")).await.expect("there is room again");
}

/// Members free what was compacted at different times, and an operator's next put may go to any of them.
#[tokio::test]
async fn what_was_compacted_does_not_count_towards_the_quota() {
    let limits = RequestLimits { max_request_bytes: 1 << 20, max_txn_ops: 100, ..LIMITS };
    let served = Served::start(RequestLimits { quota_bytes: Some(70_000), ..limits }).await;
    let mut kv = served.kv();
    let puts = (0..100).map(|number| put(&format!("k{number}"), [7; 500]));
    let success = puts.map(|put| RequestOp { request: Some(Op::RequestPut(put)) }).collect();
    kv.txn(TxnRequest { success, ..Default::default() }).await.expect("it just fits");
    let (key, range_end) = ("k".into(), "l".into());
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    kv.delete_range(delete).await.expect("allowed without space");
    let compact = |revision| CompactionRequest { revision, physical: false };
    kv.compact(compact(3)).await.expect("allowed without space");
    kv.put(put("k", vec![7; 67_000])).await.expect("nothing but deletions is left");
}

/// One thread does everything here, as when every thread of a server has a long list to answer.
#[tokio::test]
async fn a_long_list_lets_other_requests_pass() {
    let fake = Fake::new();
    let (store, (_stop, stopping)) = (fake.kv(), tokio::sync::watch::channel(false));
    let stream_shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let api = Api::new(
        fake.clone(),
        LIMITS,
        stream_shutdown,
        Backups::new("unused".into()),
        Default::default(),
    );

    for number in 0..20_000 {
        let put = oarlock_kv::pb::command::Op::Put(put(&format!("k{number}"), []));
        store.apply(&put, Answer::Unwanted).expect("a put");
    }

    let turns = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&turns);
    let others = tokio::spawn(async move {
        loop {
            count.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().await;
        }
    });

    let list = RangeRequest { range_end: "l".into(), ..get("k") };
    let (answer, _) = api.read_range(list, None).await.expect("the latest");
    let turns = turns.load(Ordering::Relaxed);
    others.abort();

    assert_eq!(answer.kvs.len(), 20_000);
    assert!(turns >= 10, "others had {turns} turns while 20,000 keys were read");
}

#[tokio::test]
async fn nothing_is_served_until_the_leader_has_raised_the_machine_level_to_1() {
    let old = Fake::with(Arc::default());
    let served =
        Served::of(old, LIMITS, BrowserAccess::default(), |_, _| axum::Router::new()).await;
    let answer = served.kv().put(put("k", "v")).await;
    assert_status(answer, Code::Unavailable, "etcdserver: request timed out");
    assert_eq!(served.fake.0.proposals.load(Ordering::Relaxed), 0);

    served.fake.kv().raise(Level::History);
    served.kv().put(put("k", "v")).await.expect("served");
}

#[test]
fn a_compaction_is_told_from_other_commands() {
    use oarlock_kv::pb::{Compaction, PutRequest, command::Op};

    let is_one = |op| crate::is_compaction(&oarlock_kv::command::encode(op).expect("a command"));
    assert!(is_one(Op::Compaction(Compaction::default())));
    assert!(!is_one(Op::Put(PutRequest::default())));
}
