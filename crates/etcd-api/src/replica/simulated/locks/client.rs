//! A client that takes a lock with a lease, and writes what the lock protects.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use oarlock_etcd_proto::{
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, kv_server::Kv, lease_server::Lease},
    v3lockpb::{LockRequest, UnlockRequest, lock_server::Lock},
};
use oarlock_kv::pb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::{CompareTarget, TargetUnion},
    request_op::Request as Change,
};
use tokio::{sync::oneshot, task::AbortHandle};
use tonic::{Request, Status};

use super::{
    Counts, count,
    server::{Server, WAIT_TIMEOUT},
};
use crate::leases::{LeaseQuestion, ask};

/// The length of every lease, in seconds: a few election timeouts.
const TTL: i64 = 4;
/// The part of the TTL that a client relies on, by its own clock. The leader's clock may be a third faster.
const COUNTED: Duration = Duration::from_millis(2900);
/// The key that the lock protects.
pub(super) const GUARDED: &[u8] = b"guarded";
/// The distance between successive lease ids of one client.
const LEASE_ID_STEP: i64 = 100;

/// A request whose answer has not arrived. Dropping it ends the call, as when a connection is lost.
struct Call<T> {
    asked: Duration,
    answer: oneshot::Receiver<Result<T, Status>>,
    task: AbortHandle,
}

impl<T> Drop for Call<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<T: Send + 'static> Call<T> {
    fn new(
        server: &Server,
        now: Duration,
        call: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Option<Self> {
        let (sender, answer) = oneshot::channel();
        let task = server.spawn(async { drop(sender.send(call.await)) }).abort_handle();
        Some(Self { asked: now, answer, task })
    }

    /// Takes the time of the request and its answer, once there is one. An error means that the outcome is unknown.
    fn take(
        call: &mut Option<Self>,
        now: Duration,
        timeout: Duration,
    ) -> Option<(Duration, Result<T, Status>)> {
        let Self { asked, answer, .. } = call.as_mut()?;
        let answer = match answer.try_recv() {
            Ok(answer) => answer,
            Err(oneshot::error::TryRecvError::Empty) if now < *asked + timeout => return None,
            Err(_) => Err(Status::unavailable("no answer")),
        };
        let asked = *asked;
        *call = None;
        Some((asked, answer))
    }
}

/// A client and its lease.
pub(super) struct Client {
    pub(super) lease: i64,
    pub(super) has_lease: bool,
    /// An index of the log at which the lease was there.
    pub(super) granted: u64,
    /// An index of the log that covers all entries before the last successful grant or renewal.
    pub(super) confirmed: u64,
    /// The seconds of a lease that pass in a simulated second.
    pace: u32,
    /// Until when the client knows its lease to be alive, in simulated time.
    alive: Duration,
    /// The time of the last jump of a leader's clock. Earlier requests prove nothing.
    doubted: Duration,
    pub(super) holds: bool,
    /// The key with which the client last got the lock, and the key's create revision.
    turn: Option<(Bytes, i64)>,
    /// The client does nothing until this time.
    silent: Duration,
    grant: Option<Call<()>>,
    renewal: Option<Call<i64>>,
    lock: Option<Call<i64>>,
    /// An unlock or a revocation. If it fails, the client takes another lease id.
    end: Option<Call<()>>,
    counts: Rc<Counts>,
}

impl Client {
    pub(super) fn new(number: i64, pace: u32, counts: Rc<Counts>) -> Self {
        Self {
            lease: number,
            has_lease: false,
            granted: 0,
            confirmed: 0,
            pace,
            alive: Duration::ZERO,
            doubted: Duration::ZERO,
            holds: false,
            turn: None,
            silent: Duration::ZERO,
            grant: None,
            renewal: None,
            lock: None,
            end: None,
            counts,
        }
    }

    /// Whether the client knows its lease to be alive.
    pub(super) fn is_sure(&self, now: Duration) -> bool {
        self.has_lease && now < self.alive
    }

    /// Stops relying on the answers so far.
    pub(super) fn doubt(&mut self, now: Duration) {
        (self.alive, self.doubted) = (Duration::ZERO, now);
    }

    /// The lease is alive for its length since it was asked for.
    fn count_from(&mut self, asked: Duration) {
        if asked > self.doubted {
            self.alive = self.alive.max(asked + COUNTED);
        }
    }

    /// Stops relying on the lease.
    fn lose(&mut self) {
        (self.has_lease, self.holds) = (false, false);
        (self.renewal, self.lock) = (None, None);
    }

    /// Takes another id for the next lease, because the fate of the present lease is unknown.
    fn take_another_id(&mut self) {
        self.lose();
        self.lease += LEASE_ID_STEP;
    }

    /// Takes the answers of a member that has applied the log up to `applied`, and others up to `latest`. Returns
    /// whether the client has got the lock.
    pub(super) fn handle_answers(&mut self, now: Duration, applied: u64, latest: u64) -> bool {
        if let Some((asked, granted)) = Call::take(&mut self.grant, now, WAIT_TIMEOUT * 2) {
            match granted {
                Ok(()) => {
                    (self.has_lease, self.alive) = (true, Duration::ZERO);
                    (self.granted, self.confirmed) = (applied, latest);
                    self.count_from(asked);
                }
                Err(_) => self.take_another_id(),
            }
        }

        if let Some((asked, renewed)) = Call::take(&mut self.renewal, now, WAIT_TIMEOUT * 2) {
            match renewed {
                Ok(0) => self.lose(),
                Ok(_) => {
                    self.confirmed = latest;
                    self.count_from(asked);
                    count(&self.counts.renewed);
                }
                Err(_) => {}
            }
        }

        if let Some((_, Err(_))) = Call::take(&mut self.end, now, WAIT_TIMEOUT * 2) {
            self.take_another_id();
        }

        let locked = Call::take(&mut self.lock, now, WAIT_TIMEOUT * 3);
        match locked {
            Some((_, Ok(turn))) if turn > 0 && self.is_sure(now) => {
                (self.turn, self.holds) = (Some((key(self.lease), turn)), true);
                true
            }
            _ => false,
        }
    }

    /// Makes the client's next call to the server `at`.
    pub(super) fn act(&mut self, rng: &mut Rng, at: &Server, now: Duration) {
        if now < self.silent {
            return;
        }

        if let Some(turn) = self.turn.clone().filter(|_| rng.u8(..4) == 0) {
            // The client may have been paused since it got the lock, and still believe that it holds the lock.
            drop(at.spawn(write(at, turn)));
        }

        if self.grant.is_some() || self.end.is_some() {
            return;
        }
        let lease = self.lease;
        if self.has_lease && !self.is_sure(now) {
            self.lose();
            // Its revocation may be under way. The owner may want to end the lease, and begin again with the same id.
            return if rng.bool() { self.revoke(at, now) } else { self.take_another_id() };
        }

        let api = at.api.clone();
        if !self.has_lease {
            let request = LeaseGrantRequest { id: lease, ttl: TTL * i64::from(self.pace) };
            let grant = async move { api.lease_grant(Request::new(request)).await.map(drop) };
            self.grant = Call::new(at, now, grant);
            return;
        }

        if rng.u8(..50) == 0 {
            self.silent = now + Duration::from_secs(rng.u64(1..8));
            return self.take_another_id();
        }

        if self.holds && rng.u8(..15) == 0 {
            if rng.bool() {
                return self.revoke(at, now);
            }
            self.holds = false;
            self.end = Call::new(at, now, unlock(at, lease));
            return;
        }

        if self.renewal.is_none() && rng.u8(..4) == 0 {
            let node = at.node.clone();
            let renew = async move {
                let question = LeaseQuestion { renew: vec![lease], ..LeaseQuestion::default() };
                let answer = ask(&node, &question, WAIT_TIMEOUT).await?;
                Ok(answer.renewed.first().copied().unwrap_or_default())
            };
            self.renewal = Call::new(at, now, renew);
        }

        if !self.holds && self.lock.is_none() {
            let lock = async move {
                let request = LockRequest { name: "lock".into(), lease };
                let key = api.lock(Request::new(request)).await?.into_inner().key;
                let own = RangeRequest { key, ..Default::default() };
                let own = api.range(Request::new(own)).await?.into_inner();
                Ok(own.kvs.first().map_or(0, |own| own.create_revision))
            };
            self.lock = Call::new(at, now, lock);
        }
    }

    fn revoke(&mut self, at: &Server, now: Duration) {
        self.lose();
        let (api, id) = (at.api.clone(), self.lease);
        let revoke = async move {
            match api.lease_revoke(Request::new(LeaseRevokeRequest { id })).await {
                Err(status) if status.code() != tonic::Code::NotFound => Err(status),
                _ => Ok(()),
            }
        };
        self.end = Call::new(at, now, revoke);
    }
}

/// The key of a lease in the lock's queue.
fn key(lease: i64) -> Bytes {
    format!("lock/{lease:x}").into()
}

fn unlock(at: &Server, lease: i64) -> impl Future<Output = Result<(), Status>> + use<> {
    let api = at.api.clone();
    async move { api.unlock(Request::new(UnlockRequest { key: key(lease) })).await.map(drop) }
}

/// Writes the protected key, if the key that got the lock still exists.
fn write(at: &Server, (key, created): (Bytes, i64)) -> impl Future<Output = ()> + use<> {
    let api = at.api.clone();
    let is_held = Compare {
        key,
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(created)),
        ..Default::default()
    };
    let put =
        PutRequest { key: GUARDED.into(), value: created.to_string().into(), ..Default::default() };
    let put = RequestOp { request: Some(Change::RequestPut(put)) };
    let txn = TxnRequest { compare: vec![is_held], success: vec![put], ..Default::default() };
    async move { drop(api.txn(Request::new(txn)).await) }
}
