//! The service `Lock` over a socket.

use oarlock_etcd_proto::{
    etcdserverpb::DeleteRangeRequest,
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use tokio::{task::JoinHandle, time::timeout};

use super::{leases::without_quota, *};
use crate::wait::{BOUND, wait_until};

type Waiting = JoinHandle<Result<LockResponse, Status>>;

impl Served {
    fn locks(&self) -> LockClient<Channel> {
        LockClient::new(self.channel.clone())
    }

    async fn lock(&self, name: &'static str, lease: i64) -> Result<LockResponse, Status> {
        let mut locks = self.locks();
        let answer = locks.lock(LockRequest { name: name.into(), lease });
        Ok(timeout(BOUND, answer).await.expect("a free lock")?.into_inner())
    }

    /// Asks for the lock `l`, which another one holds, and waits until the key for it is there.
    async fn queue(&self, lease: i64) -> Waiting {
        let (mut locks, before) = (self.locks(), self.waiters());
        let waiting = tokio::spawn(async move {
            Ok(locks.lock(LockRequest { name: "l".into(), lease }).await?.into_inner())
        });
        self.has_waiters(before + 1).await;
        waiting
    }

    fn waiters(&self) -> u64 {
        self.fake.kv().with(|store| store.size().keys)
    }

    async fn has_waiters(&self, count: u64) {
        let what = format!("not {count} keys: a waiter that has gone stays");
        wait_until(&what, async || self.waiters() == count).await;
    }
}

#[tokio::test]
async fn a_lock_has_one_holder_at_a_time_in_the_order_of_asking() {
    let served = without_quota().await;
    for lease in [0xa, 0xb, 0xc] {
        served.grant(lease, 60).await.expect("a new lease");
    }
    let held = served.lock("l", 0xa).await.expect("free");
    assert_eq!(held.key, "l/a");
    assert_eq!(served.lock("l", 0xa).await.expect("its own").key, "l/a");
    assert_eq!(served.lock("other", 0xb).await.expect("free").key, "other/b");

    let second = served.queue(0xb).await;
    let third = served.queue(0xc).await;
    served.locks().unlock(UnlockRequest { key: held.key }).await.expect("served");
    let held = timeout(BOUND, second).await.expect("its turn").expect("no panic");
    assert_eq!(held.expect("the lock").key, "l/b");

    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!third.is_finished(), "T6: two hold the lock");
    let mut kv = served.kv();
    let key = DeleteRangeRequest { key: "l/b".into(), ..Default::default() };
    kv.delete_range(key).await.expect("how concurrency unlocks");
    let held = timeout(BOUND, third).await.expect("its turn").expect("no panic");
    assert_eq!(held.expect("the lock").header.expect("always").revision, 8);
}

#[tokio::test]
async fn a_waiter_whose_call_ends_is_removed() {
    let served = without_quota().await;
    for lease in [1, 2, 3] {
        served.grant(lease, 60).await.expect("a new lease");
    }
    let held = served.lock("l", 1).await.expect("free");
    let (second, third) = (served.queue(2).await, served.queue(3).await);
    second.abort(); // its client gives up
    served.has_waiters(2).await;
    served.locks().unlock(UnlockRequest { key: held.key }).await.expect("served");
    let held = timeout(BOUND, third).await.expect("its turn").expect("no panic");
    assert_eq!(held.expect("the lock").key, "l/3");
}

/// Without a leader, the key of a waiter that has gone is deleted late. Its client asks again, and gets the lock with
/// the same key.
#[tokio::test]
async fn a_waiter_that_is_removed_late_takes_no_lock_away() {
    let served = without_quota().await;
    for lease in [1, 2] {
        served.grant(lease, 60).await.expect("a new lease");
    }
    let held = served.lock("l", 1).await.expect("free");
    let second = served.queue(2).await;
    served.fake.fail(Error::NoLeader);
    second.abort();
    wait_until("its key is to be deleted", async || served.fake.0.failure.lock().is_none()).await;
    served.locks().unlock(UnlockRequest { key: held.key }).await.expect("served");
    assert_eq!(served.lock("l", 2).await.expect("its turn").key, "l/2");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(served.waiters(), 1, "T6: the holder's key was deleted");
}

#[tokio::test]
async fn a_waiter_whose_lease_ends_gets_no_lock() {
    let served = without_quota().await;
    for (lease, ttl) in [(1, 60), (2, 1)] {
        served.grant(lease, ttl).await.expect("a new lease");
    }
    let held = served.lock("l", 1).await.expect("free");
    let second = served.queue(2).await;
    served.age_leases(Duration::from_secs(1)).await;
    served.has_waiters(1).await;
    served.locks().unlock(UnlockRequest { key: held.key }).await.expect("served");
    let second = timeout(BOUND, second).await.expect("an answer").expect("no panic");
    assert_status(second, Code::Unknown, "mutex: session is expired");
}

#[tokio::test]
async fn errors_of_locks_have_no_code_of_their_own() {
    let served = without_quota().await;
    let unknown = "etcdserver: requested lease not found";
    assert_status(served.lock("l", 5).await, Code::Unknown, unknown);
    let own = served.lock("l", 0).await.expect("with a lease of its own");
    let id = std::str::from_utf8(&own.key[2..]).expect("a number");
    let id = i64::from_str_radix(id, 16).expect("the lease's id");
    let lease = served.fake.kv().with(|store| store.lease(id)).expect("granted");
    assert_eq!(lease.ttl, 60);
    served.locks().unlock(UnlockRequest { key: "none".into() }).await.expect("nothing to do");
    served.grant(-31, 60).await.expect("a negative id");
    assert_eq!(served.lock("m", -31).await.expect("free").key, "m/-1f", "as Go prints it");
}
