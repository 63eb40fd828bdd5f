//! The service `Lease` over a socket. Which leases are due is tested in `oarlock-kv`.

use oarlock_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    lease_client::LeaseClient,
};
use oarlock_kv::pb::{Grant, command};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Streaming, codegen::tokio_stream::wrappers::ReceiverStream};

use super::{fake::LEASE_CLOCK, *};
use crate::wait::{BOUND, wait_until};

pub(super) async fn without_quota() -> Served {
    Served::start(RequestLimits { quota_bytes: None, ..LIMITS }).await
}

impl Served {
    fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    pub(super) async fn grant(&self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
        Ok(self.lease().lease_grant(LeaseGrantRequest { id, ttl }).await?.into_inner())
    }

    async fn left(&self, id: i64) -> LeaseTimeToLiveResponse {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        self.lease().lease_time_to_live(request).await.expect("served").into_inner()
    }

    async fn attach(&self, key: &str, lease: i64) {
        let put = PutRequest { lease, ..put(key, "v") };
        self.kv().put(put).await.expect("the lease is there");
    }

    /// Lets the leases age, once the leader has begun to time them.
    pub(super) async fn age_leases(&self, time: Duration) {
        wait_until("the leader times its leases", async || {
            self.fake.leases().has_begun(self.fake.vitals().term)
        })
        .await;
        LEASE_CLOCK.set(LEASE_CLOCK.get() + time);
    }

    async fn wait_for_revocation(&self) {
        let has_begun = |_: &Store| self.fake.0.revoking.load(Ordering::Relaxed) > 0;
        self.until_store("a revocation begins", has_begun).await;
    }

    fn revision(&self) -> i64 {
        self.fake.kv().with(Store::revision)
    }

    async fn until_store(&self, what: &str, is_so: impl Fn(&Store) -> bool) {
        wait_until(what, async || self.fake.kv().with(&is_so)).await;
    }
}

/// A stream of renewals.
struct Renewals {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

impl Renewals {
    async fn open(served: &Served) -> Self {
        let (requests, receiver) = mpsc::channel(10);
        let requested = ReceiverStream::new(receiver);
        let answers = served.lease().lease_keep_alive(requested).await.expect("served");
        Self { requests, answers: answers.into_inner() }
    }

    /// Renews a lease, and returns the answer's TTL.
    async fn renew(&mut self, id: i64) -> i64 {
        self.requests.send(LeaseKeepAliveRequest { id }).await.expect("the stream is open");
        let answer = timeout(BOUND, self.answers.message()).await.expect("an answer in time");
        let answer = answer.expect("no error").expect("one answer for each request");
        assert_eq!(answer.id, id);
        answer.ttl
    }
}

#[tokio::test]
async fn leases_are_granted_and_revoked_with_their_keys() {
    let served = without_quota().await;
    let granted = served.grant(0, 60).await.expect("an id of the server's choice");
    assert!(granted.id > 0 && granted.ttl == 60, "{granted:?}");
    assert_eq!(granted.header.expect("always").revision, 1, "a grant makes no revision");
    let short = served.grant(7, -3).await.expect("the shortest");
    assert_eq!((short.id, short.ttl), (7, 1));
    let exists = "etcdserver: lease already exists";
    assert_status(served.grant(7, 60).await, Code::FailedPrecondition, exists);
    let long = served.grant(8, 9_000_000_001).await;
    assert_status(long, Code::OutOfRange, "etcdserver: too large lease TTL");

    for key in ["b", "a"] {
        served.attach(key, granted.id).await;
    }
    served.age_leases(Duration::from_millis(1)).await;
    let left = served.left(granted.id).await;
    assert_eq!((left.ttl, left.granted_ttl), (59, 60));
    assert_eq!(left.keys, ["a", "b"]);
    let all = served.lease().lease_leases(LeaseLeasesRequest {}).await.expect("served");
    assert_eq!(all.into_inner().leases.iter().filter(|lease| lease.id == granted.id).count(), 1);

    let revoke = LeaseRevokeRequest { id: granted.id };
    let revoked = served.lease().lease_revoke(revoke).await.expect("served").into_inner();
    assert_eq!(revoked.header.expect("always").revision, 4, "one revision for both keys");
    assert!(served.kv().range(get("a")).await.expect("served").into_inner().kvs.is_empty());
    let again = served.lease().lease_revoke(revoke).await;
    assert_status(again, Code::NotFound, "etcdserver: requested lease not found");
    let left = served.left(granted.id).await;
    assert_eq!((left.ttl, left.granted_ttl, left.keys.len()), (-1, 0, 0));
}

#[tokio::test]
async fn a_lease_ends_unless_it_is_kept_alive() {
    let served = without_quota().await;
    for (id, key) in [(1, "kept"), (2, "lost"), (3, "lost too")] {
        served.grant(id, 2).await.expect("a new lease");
        served.attach(key, id).await;
    }
    let mut renewals = Renewals::open(&served).await;
    assert_eq!(renewals.renew(99).await, 0, "an answer, not an error");

    for _ in 0..4 {
        assert_eq!(renewals.renew(1).await, 2);
        served.age_leases(Duration::from_secs(1)).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    served.until_store("two leases end", |store| store.lease_count() == 1).await;
    assert_eq!(served.revision(), 6, "T5: each lease ends in a revision of its own");
    assert_eq!(renewals.renew(2).await, 0);

    let Renewals { requests, mut answers } = renewals;
    drop(requests);
    assert!(answers.message().await.expect("no error").is_none(), "the client has said all");
    assert_eq!(served.fake.leases().stats().expired, 2);
}

/// The keys of a lock's waiters end with their lease ids, and lists should show the waiters in the order of their
/// turns.
#[tokio::test]
async fn ids_ascend_from_grant_to_grant() {
    let served = without_quota().await;
    let mut ids = Vec::new();
    for _ in 0..50 {
        ids.push(served.grant(0, 60).await.expect("a new lease").id);
    }
    assert!(ids[0] > 0 && ids.is_sorted_by(|a, b| a < b), "{ids:x?}");
    let width = |id: &i64| format!("{id:x}").len();
    assert!(ids.iter().all(|id| width(id) == 16), "as text they are in another order: {ids:x?}");
}

/// The lease's time is over, and the log takes its revocation late.
#[tokio::test]
async fn a_renewal_waits_for_the_revocation_under_way() {
    let served = without_quota().await;
    served.grant(1, 1).await.expect("a new lease");
    served.attach("k", 1).await;
    let held = served.fake.0.revocations.lock().await;
    served.age_leases(Duration::from_millis(1500)).await;
    served.wait_for_revocation().await;
    let mut renewals = Renewals::open(&served).await;
    let early = timeout(Duration::from_millis(500), renewals.renew(1)).await;
    assert!(early.is_err(), "T4: answered before the outcome was known: {early:?}");
    drop(held);
    let answer = timeout(BOUND, renewals.answers.message()).await.expect("in time");
    assert_eq!(answer.expect("no error").expect("an answer").ttl, 0);
    assert!(served.kv().range(get("k")).await.expect("served").into_inner().kvs.is_empty());
}

/// Behind a revocation by the owner the grant would succeed, and the leader's revocation of the former lease could
/// follow it.
#[tokio::test]
async fn the_id_of_a_lease_that_exists_is_refused_without_an_entry() {
    let served = without_quota().await;
    served.grant(1, 600).await.expect("granted");
    let exists = "etcdserver: lease already exists";
    assert_status(served.grant(1, 600).await, Code::FailedPrecondition, exists);
    assert_eq!(served.fake.proposals(), 1, "T4: the second grant got into the log");
}

/// The owner revokes the lease and reuses its id, while the leader's own revocation is on its way to the log.
#[tokio::test]
async fn a_lease_with_an_id_of_before_has_its_full_length() {
    let served = without_quota().await;
    served.grant(1, 1).await.expect("a new lease");
    served.left(1).await; // so that its end is held
    let held = served.fake.0.revocations.lock().await;
    served.age_leases(Duration::from_secs(1)).await;
    served.wait_for_revocation().await;
    served.lease().lease_revoke(LeaseRevokeRequest { id: 1 }).await.expect("it is still there");
    let release = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop(held);
    };
    let (granted, ()) = tokio::join!(served.grant(1, 60), release);
    granted.expect("the id is free");
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(served.fake.kv().with(Store::lease_count), 1, "T4: the new lease was revoked");
}

/// The member leads again, in a later term. Others may have renewed the lease meanwhile.
#[tokio::test]
async fn a_new_term_gives_leases_their_full_length() {
    let served = without_quota().await;
    served.grant(1, 5).await.expect("a new lease");
    served.age_leases(Duration::from_secs(3)).await;
    assert_eq!(served.left(1).await.ttl, 2);
    served.fake.lead(TERM + 1);
    assert_eq!(served.left(1).await.ttl, 5, "T2");
    served.age_leases(Duration::from_secs(3)).await;
    tokio::time::sleep(Duration::from_millis(500)).await; // time for a wrong revocation
    assert_eq!(served.fake.kv().with(Store::lease_count), 1, "T2: it had its full length");
    served.age_leases(Duration::from_secs(2)).await;
    served.until_store("the lease ends", |store| store.lease_count() == 0).await;
}

/// A deposed leader finds a lease expired by its own clock, and its revocation reaches the next leader's log.
#[tokio::test]
async fn a_deposed_leader_ends_no_lease() {
    let served = without_quota().await;
    served.grant(1, 2).await.expect("a new lease");
    served.left(1).await; // so that its end is held in term 3
    let held = served.fake.0.revocations.lock().await;
    served.age_leases(Duration::from_millis(2500)).await;
    served.wait_for_revocation().await;
    served.fake.lead(TERM + 1);
    assert_eq!(Renewals::open(&served).await.renew(1).await, 2);
    drop(held); // the revocation of term 3 is appended in term 4
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(served.fake.kv().with(Store::lease_count), 1, "T1: it was renewed in term 4");
}

/// The member believes that it leads, but no majority confirms that.
#[tokio::test]
async fn a_leader_that_cannot_confirm_it_renews_nothing() {
    let served =
        Served::start(RequestLimits { request_timeout: Duration::from_millis(300), ..LIMITS })
            .await;
    served.grant(1, 60).await.expect("a new lease");
    served.left(1).await;
    served.fake.0.is_cut_off.store(true, Ordering::Relaxed);
    let mut renewals = Renewals::open(&served).await;
    renewals.requests.send(LeaseKeepAliveRequest { id: 1 }).await.expect("the stream is open");
    let answer = timeout(BOUND, renewals.answers.message()).await.expect("an end in time");
    let status = answer.expect_err("T3: renewed by one that may be deposed");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "etcdserver: leader changed")
    );
}

/// The client counts the lease from the answer, and another member may lead by then.
#[tokio::test]
async fn a_leader_that_was_paused_asks_again_whether_it_leads() {
    let served = without_quota().await;
    served.grant(1, 60).await.expect("a new lease");
    served.left(1).await;
    let rounds = || served.fake.0.rounds.load(Ordering::Relaxed);
    let mut renewals = Renewals::open(&served).await;
    let before = rounds();
    assert_eq!(renewals.renew(1).await, 60);
    assert_eq!(rounds(), before + 1);

    let paused = served.fake.0.confirming.lock().await;
    let resume = async {
        tokio::time::sleep(Duration::from_millis(1200)).await;
        drop(paused);
    };
    let (ttl, ()) = tokio::join!(renewals.renew(1), resume);
    assert_eq!(
        (ttl, rounds()),
        (60, before + 3),
        "T3: the answer rests on a round of before the pause"
    );
}

/// Proposing all revocations at once would fill the node's queue, and clients' writes would be refused.
#[tokio::test]
async fn many_leases_that_end_together_let_writes_pass() {
    let served = without_quota().await;
    let held = served.fake.0.revocations.lock().await;
    for id in 1..=10_000 {
        let grant = command::Op::Grant(Grant { id, ttl: 0 });
        served.fake.kv().apply(&grant, Answer::Unwanted).expect("a new lease");
    }

    served.fake.lead(TERM + 1); // finds them in the store
    let under_way = || served.fake.0.revoking.load(Ordering::Relaxed);
    wait_until("revocations begin", async || under_way() > 0).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    served.kv().put(put("k", "v")).await.expect("served");
    assert_eq!(under_way(), 4000, "T5: revocations under way at once");
    drop(held);
    served.until_store("all leases end", |store| store.lease_count() == 0).await;
}

#[tokio::test]
async fn other_members_ask_the_leader() {
    let served = without_quota().await;
    served.grant(1, 60).await.expect("a new lease");
    served.fake.follow(TERM + 2);
    let mut renewals = Renewals::open(&served).await;
    assert_eq!((renewals.renew(1).await, renewals.renew(2).await), (60, 0));
    LEASE_CLOCK.set(Duration::from_millis(1));
    assert_eq!(served.left(1).await.ttl, 59);
    assert_eq!(served.left(2).await.ttl, -1);
    *served.fake.0.other.lock() = None;
    let request = LeaseTimeToLiveRequest { id: 1, keys: false };
    let mut client = served.lease();
    let waits = client.lease_time_to_live(request);
    let (unserved, ()) = tokio::join!(waits, async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        served.fake.lead(TERM + 3); // within the time that a request may wait for a leader
    });
    assert_eq!(unserved.expect("there is a leader again").into_inner().ttl, 60);
}

#[tokio::test]
async fn without_space_leases_are_renewed_and_revoked_but_not_granted() {
    let served = Served::start(LIMITS).await;
    served.grant(1, 60).await.expect("a new lease");
    while served.kv().put(put("k", vec![0; 500])).await.is_ok() {}
    let full = "etcdserver: mvcc: database space exceeded";
    assert_status(served.grant(2, 60).await, Code::ResourceExhausted, full);
    assert_eq!(Renewals::open(&served).await.renew(1).await, 60);
    served.lease().lease_revoke(LeaseRevokeRequest { id: 1 }).await.expect("served");
}

/// Kubernetes keeps events by leases that hundreds of keys share.
#[tokio::test]
async fn a_transaction_attaches_a_key_to_its_lease() {
    let served = without_quota().await;
    served.grant(1, 60).await.expect("a new lease");
    let put = |lease| PutRequest { lease, ..put("k", "v") };
    let txn = |lease| TxnRequest {
        success: vec![RequestOp { request: Some(Op::RequestPut(put(lease))) }],
        ..Default::default()
    };
    served.kv().txn(txn(1)).await.expect("served");
    assert_eq!(served.left(1).await.keys, ["k"]);
    let unknown = "etcdserver: requested lease not found";
    assert_status(served.kv().txn(txn(2)).await, Code::NotFound, unknown);
    served.kv().put(put(0)).await.expect("served");
    assert!(served.left(1).await.keys.is_empty(), "a put without a lease detaches the key");
}

#[tokio::test]
async fn a_lease_does_not_end_while_its_renewal_waits_for_a_slow_apply() {
    let served = without_quota().await;
    // The renewal of the second lease waits on the stream, behind that of the first.
    let mut renewals = Renewals::open(&served).await;
    let slow = served.fake.0.confirming.lock().await;
    served.fake.0.vitals.lock().committed = 1;
    let rounds = || served.fake.0.rounds.load(Ordering::Relaxed);
    served.fake.leases().begin(TERM, served.fake.kv());

    for id in [1, 2, 3] {
        let grant = oarlock_kv::command::encode(command::Op::Grant(Grant { id, ttl: 1 }));
        served.fake.propose(grant.expect("a command")).await.expect("a new lease");
    }

    let before = rounds();
    renewals.requests.send(LeaseKeepAliveRequest { id: 1 }).await.expect("the stream is open");
    served.until_store("a round begins", |_| rounds() > before).await;
    renewals.requests.send(LeaseKeepAliveRequest { id: 2 }).await.expect("the stream is open");
    served.age_leases(Duration::from_millis(1500)).await;
    tokio::time::sleep(Duration::from_millis(1500)).await;
    served.fake.0.vitals.lock().applied = 1;
    drop(slow);

    for id in [1, 2] {
        let answer = timeout(BOUND, renewals.answers.message()).await.expect("an answer in time");
        let answer = answer.expect("no error").expect("one answer for each request");
        assert_eq!((answer.id, answer.ttl), (id, 1), "T7");
    }
    served.until_store("the lease that nobody renews ends", |store| store.lease(3).is_none()).await;
}
