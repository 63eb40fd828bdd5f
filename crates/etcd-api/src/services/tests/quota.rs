//! Writes that would exceed the quota, which is 2000 bytes here.

use oarlock_etcd_proto::authpb::Permission;
use oarlock_etcd_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest, DeleteRangeRequest,
    LeaseGrantRequest, auth_client::AuthClient, lease_client::LeaseClient,
};
use oarlock_kv::Level;

use super::{history::NO_SPACE, *};
use crate::replica::quota::used_bytes;

async fn start() -> Served {
    Served::start(RequestLimits { max_request_bytes: 1 << 20, max_txn_ops: 9, ..LIMITS }).await
}

fn put_op(key: &str, bytes: usize) -> Op {
    Op::RequestPut(put(key, vec![7; bytes]))
}

fn txn(success: Vec<Op>, failure: Vec<Op>) -> TxnRequest {
    let branch = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { compare: Vec::new(), success: branch(success), failure: branch(failure) }
}

fn keys_and_alarms(served: &Served) -> (u64, usize) {
    served.fake.kv().with(|store| (store.size().keys, store.alarms().count()))
}

#[tokio::test]
async fn the_put_that_would_exceed_the_quota_is_refused() {
    // The batch loop gets the first, and only the service the second.
    for bytes in [1900, 100_000] {
        let served = start().await;
        let refused = served.kv().put(put("k", vec![7; bytes])).await;
        assert_status(refused, Code::ResourceExhausted, NO_SPACE);
        assert_eq!(keys_and_alarms(&served), (0, 1));
    }
}

#[tokio::test]
async fn a_transaction_needs_quota_for_its_larger_branch() {
    let served = start().await;
    let either = txn(vec![put_op("a", 1000)], vec![put_op("b", 1000)]);
    served.kv().txn(either).await.expect("each branch fits");
    let nested = Op::RequestTxn(txn(vec![put_op("c", 400)], vec![]));
    let refused = served.kv().txn(txn(vec![], vec![put_op("b", 400), nested])).await;
    assert_status(refused, Code::ResourceExhausted, NO_SPACE);
    assert_eq!(keys_and_alarms(&served), (1, 1));
    let delete = DeleteRangeRequest { key: "a".into(), ..Default::default() };
    served
        .kv()
        .txn(txn(vec![Op::RequestDeleteRange(delete)], vec![]))
        .await
        .expect("it has no put");
}

#[tokio::test]
async fn the_lease_that_would_exceed_the_quota_is_refused() {
    let served = start().await;
    served.kv().put(put("k", vec![7; 1780])).await.expect("it leaves 91 bytes");
    let mut leases = LeaseClient::new(served.channel.clone());
    let grant = LeaseGrantRequest { id: 0, ttl: 60 };
    leases.lease_grant(grant).await.expect("it takes 64 bytes");
    assert_status(leases.lease_grant(grant).await, Code::ResourceExhausted, NO_SPACE);
    assert_eq!(keys_and_alarms(&served), (1, 1));
}

#[tokio::test]
async fn concurrent_puts_do_not_exceed_the_quota_together() {
    let served = start().await;
    let mut puts = JoinSet::new();
    for number in 0..50 {
        let mut kv = served.kv();
        puts.spawn(async move { kv.put(put(&format!("k{number}"), [7; 400])).await });
    }
    let answers = puts.join_all().await;
    let used = served.fake.kv().with(used_bytes);
    assert!(used <= 2000, "the puts have exceeded the quota: {used} bytes");
    assert_eq!(keys_and_alarms(&served), (3, 1));
    for refused in answers.into_iter().filter(Result::is_err) {
        assert_status(refused, Code::ResourceExhausted, NO_SPACE);
    }
}

#[tokio::test]
async fn writes_in_flight_that_add_nothing_raise_no_alarm() {
    let served = start().await;
    let mut txns = JoinSet::new();
    for _ in 0..50 {
        let mut kv = served.kv();
        txns.spawn(async move { kv.txn(txn(vec![], vec![put_op("k", 1000)])).await });
    }
    for answer in txns.join_all().await {
        answer.expect("the branch with the put is never taken");
    }
    assert_eq!(keys_and_alarms(&served), (0, 0));
}

#[tokio::test]
async fn roles_count_towards_the_quota_and_a_full_store_lets_rights_be_taken_away() {
    let served = start().await;
    served.fake.kv().raise(Level::Users);
    let mut auth = AuthClient::new(served.channel.clone());
    let name = "r".repeat(1700);
    let grant = |perm_type, key: &'static str| AuthRoleGrantPermissionRequest {
        name: name.clone(),
        perm: Some(Permission { perm_type, key: key.into(), ..Default::default() }),
    };
    auth.role_add(AuthRoleAddRequest { name: name.clone() }).await.expect("it fits");
    auth.role_grant_permission(grant(2, "a")).await.expect("it fits");
    assert_eq!(served.fake.kv().with(used_bytes), 1700 + 1 + 2 * 128);

    let refused = auth.role_grant_permission(grant(2, "b")).await;
    assert_status(refused, Code::ResourceExhausted, NO_SPACE);

    auth.role_grant_permission(grant(0, "a")).await.expect("K4: it takes the right to write");
    auth.role_delete(AuthRoleDeleteRequest { role: name.clone() }).await.expect("K4");
    assert_eq!(served.fake.kv().with(used_bytes), 0);
}
