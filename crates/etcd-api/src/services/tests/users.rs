//! Rights that change while a request is under way. The binary's tests have the rights of each method.

use std::pin::pin;

use oarlock_etcd_proto::{
    etcdserverpb::{
        AuthUserAddRequest, AuthenticateRequest, LeaseKeepAliveRequest, WatchRequest,
        auth_client::AuthClient, lease_client::LeaseClient, watch_client::WatchClient,
    },
    v3lockpb::{LockRequest, lock_client::LockClient},
};
use oarlock_kv::{
    Level,
    auth::{self, Access, Identity, Permission, ROOT},
    command::{Action, Entry},
    pb::{Grant, WatchCreateRequest, command, watch_request::RequestUnion},
};
use tokio::time::timeout;
use tonic::codegen::tokio_stream::{self, StreamExt};

use super::*;
use crate::wait::wait_until;
use crate::{replica::own_command, validation::Caller};

const USER: &str = "user";
const LEASE: i64 = 7;
const DENIED: &str = "etcdserver: permission denied";

/// A member with enabled users, and the token of one that may read and write from `a` to `b`.
struct Guarded {
    served: Served,
    token: String,
}

impl Guarded {
    async fn start() -> Self {
        let served = Served::start(RequestLimits { quota_bytes: None, ..LIMITS }).await;
        served.fake.kv().raise(Level::Users);
        let mut client = AuthClient::new(served.channel.clone());
        for name in [ROOT, USER] {
            let user = AuthUserAddRequest {
                name: name.into(),
                password: "secret".into(),
                ..Default::default()
            };
            client.user_add(user).await.expect("users are not enabled yet");
        }
        let mut guarded = Self { served, token: String::new() };
        guarded.change(auth::Change::GrantRole { user: ROOT.into(), role: ROOT.into() }).await;
        guarded.change(auth::Change::AddRole { role: USER.into() }).await;
        guarded.change(auth::Change::GrantRole { user: USER.into(), role: USER.into() }).await;
        guarded.grant().await;
        guarded.change(auth::Change::Enable).await;
        let login = AuthenticateRequest { name: USER.into(), password: "secret".into() };
        guarded.token = client.authenticate(login).await.expect("it is right").into_inner().token;
        guarded.write(command::Op::Grant(Grant { id: LEASE, ttl: 600 })).await;
        guarded.put("a", LEASE).await;
        guarded
    }

    /// Applies a change at once: no task of the server runs meanwhile.
    async fn change(&self, change: auth::Change) {
        let entry = Entry { caller: Identity::Server, action: Action::Users(change) };
        self.served.fake.propose(entry.encode().expect("a change")).await.expect("it is valid");
    }

    async fn write(&self, op: command::Op) {
        self.served.fake.propose(own_command(op).expect("a command")).await.expect("U6");
    }

    async fn put(&self, key: &'static str, lease: i64) {
        self.write(command::Op::Put(PutRequest { key: key.into(), lease, ..Default::default() }))
            .await;
    }

    async fn grant(&self) {
        let permission = Permission::new(Access::ReadWrite, "a", "b");
        self.change(auth::Change::GrantPermission { role: USER.into(), permission }).await;
    }

    async fn revoke(&self) {
        let (key, range_end) = ("a".into(), "b".into());
        self.change(auth::Change::RevokePermission { role: USER.into(), key, range_end }).await;
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.token.parse().expect("it is text"));
        request
    }

    /// The result of `call`, during whose round of reads `meanwhile` happens.
    async fn during_round<T>(
        &self,
        call: impl Future<Output = T>,
        meanwhile: impl Future<Output = ()>,
    ) -> T {
        let fake = &self.served.fake.0;
        let (held, before) = (fake.reading.lock().await, fake.reads.load(Ordering::Relaxed));
        let meanwhile = async {
            wait_until("a read", async || fake.reads.load(Ordering::Relaxed) > before).await;
            meanwhile.await;
            drop(held);
        };
        tokio::join!(call, meanwhile).0
    }

    fn keys_below(&self, key: &'static str, range_end: &'static str) -> usize {
        let range =
            RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
        self.served.fake.kv().range(&range).expect("the latest revision").kvs.len()
    }
}

#[track_caller]
fn assert_denied<T>(result: Result<T, Status>, rule: &str) {
    assert_eq!(result.err().as_ref().map(Status::message), Some(DENIED), "{rule}");
}

/// U4. The sorted range takes the way of long lists.
#[tokio::test]
async fn a_read_is_refused_if_its_right_is_revoked_while_it_waits() {
    let guarded = Guarded::start().await;
    let few = RangeRequest { key: "a".into(), ..Default::default() };
    let sorted = RangeRequest { range_end: "b".into(), sort_order: 1, limit: 5, ..few.clone() };
    let success = vec![RequestOp { request: Some(Op::RequestRange(few.clone())) }];
    let mut kv = guarded.served.kv();
    for range in [few, sorted] {
        kv.range(guarded.request(range.clone())).await.expect("it is allowed");
        assert_denied(
            guarded.during_round(kv.range(guarded.request(range)), guarded.revoke()).await,
            "U4",
        );
        guarded.grant().await;
    }
    let txn = kv.txn(guarded.request(TxnRequest { success, ..Default::default() }));
    assert_denied(guarded.during_round(txn, guarded.revoke()).await, "U4");
}

/// A read is judged by a state at least as new as its answer (U4).
#[tokio::test]
async fn an_anonymous_read_or_change_of_members_is_refused_if_users_were_enabled_elsewhere() {
    let guarded = Guarded::start().await;
    let enable = || guarded.change(auth::Change::Enable);
    guarded.change(auth::Change::Disable).await;
    let (mut kv, mut cluster) = (guarded.served.kv(), guarded.served.cluster());
    let read = kv.range(RangeRequest { key: "a".into(), ..Default::default() });
    let read = guarded.during_round(read, enable()).await.expect_err("U4");
    guarded.change(auth::Change::Disable).await;
    let add = MemberAddRequest { peer_ur_ls: vec!["http://h2:1".into()], is_learner: true };
    let added = guarded.during_round(cluster.member_add(add), enable()).await.expect_err("U4");
    assert_eq!([read.message(), added.message()], ["etcdserver: user name is empty"; 2]);
}

/// A read is judged by a state at least as new as its answer (U4).
#[tokio::test]
async fn a_member_serves_nothing_from_the_middle_of_its_replay() {
    let fake = Fake::new();
    fake.0.vitals.lock().committed = 5;
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let api =
        Api::new(fake.clone(), LIMITS, shutdown, Backups::new("unused".into()), fake.user_access());
    let caller = Caller::default();
    let mut read = pin!(api.validate(&caller, RangeRequest { serializable: true, ..get("a") }));
    assert!(timeout(Duration::from_millis(20), &mut read).await.is_err(), "U4");
    fake.0.vitals.lock().applied = 5;
    assert!(read.await.is_ok());
}

#[tokio::test]
async fn a_member_catches_up_before_it_refuses_a_caller() {
    let guarded = Guarded::start().await;
    let put = || guarded.request(PutRequest { key: "a".into(), ..Default::default() });
    let (mut kv, proposals) = (guarded.served.kv(), guarded.served.fake.proposals());
    guarded.revoke().await;
    assert_denied(kv.put(put()).await, "it has no right");
    assert_eq!(guarded.served.fake.proposals(), proposals + 1, "U3: the refused put was proposed");
    guarded.during_round(kv.put(put()), guarded.grant()).await.expect("the grant was acknowledged");
}

#[tokio::test]
async fn a_member_that_cannot_catch_up_denies_no_write_and_no_linearizable_read() {
    let guarded = Guarded::start().await;
    let mut kv = guarded.served.kv();
    let fake = &guarded.served.fake;
    guarded.revoke().await;
    let proposals = fake.proposals();
    let _never_confirmed = fake.0.reading.lock().await;

    for has_leader in [true, false] {
        if !has_leader {
            fake.0.vitals.lock().leader = 0;
        }
        let read = |serializable| {
            guarded.request(RangeRequest { key: "a".into(), serializable, ..Default::default() })
        };
        let put = guarded.request(PutRequest { key: "a".into(), ..Default::default() });

        let code = |status: tonic::Status| status.code();
        assert_eq!(kv.put(put).await.map(drop).map_err(code), Err(Code::Unavailable), "U12");
        assert_eq!(
            kv.range(read(false)).await.map(drop).map_err(code),
            Err(Code::Unavailable),
            "U12"
        );
        assert_denied(kv.range(read(true)).await, "a serializable read is judged by this member");
    }
    assert_eq!(fake.proposals(), proposals);
}

/// No request is open by default (U3).
#[tokio::test]
async fn the_leader_judges_a_renewal_that_a_follower_has_admitted() {
    let guarded = Guarded::start().await;
    let leader = guarded.served.fake.follow(TERM + 1);
    let renew = async || {
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id: LEASE }]);
        let mut client = LeaseClient::new(guarded.served.channel.clone());
        client.lease_keep_alive(guarded.request(requests)).await?.into_inner().message().await
    };
    assert_eq!(renew().await.expect("it is allowed").map(|it| it.ttl), Some(600));
    let (held, before) =
        (leader.0.confirming.lock().await, leader.0.rounds.load(Ordering::Relaxed));
    let attach_another_key = async {
        wait_until("a round", async || leader.0.rounds.load(Ordering::Relaxed) > before).await;
        guarded.put("z", LEASE).await;
        drop(held);
    };
    assert_denied(tokio::join!(renew(), attach_another_key).0, "U3");
}

/// A watch gets no change from after its revocation (U5).
#[tokio::test]
async fn a_watch_gets_no_change_from_after_the_revocation_of_its_right() {
    let guarded = Guarded::start().await;
    let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
    let requests = tokio_stream::iter([WatchRequest::from(RequestUnion::CreateRequest(create))]);
    let requests = guarded.request(requests.chain(tokio_stream::pending()));
    let mut client = WatchClient::new(guarded.served.channel.clone());
    let mut stream = client.watch(requests).await.expect("it is opened").into_inner();
    let mut next = async || stream.message().await.expect("it stays open").expect("a response");
    assert!(next().await.created);
    let password = auth::PasswordHash::new(b"another");
    guarded.change(auth::Change::ChangePassword { user: USER.into(), password }).await;
    guarded.put("a", 0).await;
    assert_eq!(next().await.events.len(), 1, "it outlives its token");

    guarded.revoke().await;
    guarded.put("a", 0).await;
    let ended = next().await;
    assert!(ended.canceled && ended.events.is_empty(), "U5: {ended:?}");
    assert_eq!(ended.cancel_reason, format!("rpc error: code = PermissionDenied desc = {DENIED}"));
}

/// The server's own work needs no user (U6).
#[tokio::test]
async fn a_waiter_whose_right_is_revoked_leaves_the_queue() {
    let guarded = Guarded::start().await;
    guarded.put("a/holder", 0).await;
    let mut client = LockClient::new(guarded.served.channel.clone());
    let lock = client.lock(guarded.request(LockRequest { name: "a".into(), lease: LEASE }));
    let revoke = async {
        wait_until("the keys of the lock", async || guarded.keys_below("a/", "a0") == 2).await;
        guarded.revoke().await;
    };
    assert_denied(tokio::join!(lock, revoke).0, "U5");
    wait_until("the keys of the lock", async || guarded.keys_below("a/", "a0") == 1).await;
}
