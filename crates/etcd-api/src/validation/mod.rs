//! The validation of requests: [`Validator::validate`] checks every request, and knows its [`Caller`].
//!
//! The batch loop and the gRPC routes call it, and the JSON gateway goes through those routes. So do each message of a
//! stream, and the reads and writes that a lock or an election makes for its caller. A handler takes a [`Validated`]
//! request, which no other module can make. [`rules`] has the checks for each kind of request.
//!
//! Rights are checked here by this member's state, which may be behind. So a write carries its caller, and is judged
//! again when it is applied; a read, after it was made; and a renewal, by the leader.
//!
//! The quota is checked afterwards, because that may wait for memory to be freed, and propose an alarm. Probes of
//! health do not come here.

mod caller;
pub(crate) use caller::{Caller, Token, requires_leader};

mod rights;
use rights::UsersCache;
pub(crate) use rights::{KnownUsers, Principal, is_about_caller};

mod rules;
pub(crate) use rules::{Rules, StreamOf, is_serializable};

mod watch_limits;
pub(crate) use watch_limits::{ConnectionWatches, WatchShare};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use oarlock_grpc::LimitWarning;
use oarlock_kv::{Level, Shared, Store};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{
    error::Error,
    limits::RequestLimits,
    node::{Backend, Vitals},
    users::UserAccess,
};

/// The limit for the operations of all large transactions in progress. A single one may have more.
const MAX_OPERATIONS: usize = 256 << 10;

/// A transaction is large if it has more operations than this, and than it could have without nesting.
const UNCOUNTED_OPERATIONS: usize = 1000;

pub(crate) static TOO_MANY_OPERATIONS: LimitWarning = LimitWarning::new();

/// Decides which requests this member serves.
pub(crate) struct Validator {
    limits: RequestLimits,
    store: Shared,
    users: UsersCache,
    access: UserAccess,
    /// The commit index at the start.
    replay_end: u64,
    /// Whether the store was seen at machine level 1 or above. Levels never fall, so requests need not lock it again.
    has_floor: AtomicBool,
    /// The operations that large transactions may still have.
    operations: Semaphore,
    /// The type and the remote address of each request so far.
    #[cfg(test)]
    pub(crate) seen: parking_lot::Mutex<Vec<(&'static str, Option<std::net::SocketAddr>)>>,
}

/// A request that has passed [`Validator::validate`].
pub(crate) struct Validated<'a, R> {
    pub(crate) caller: &'a Caller,
    pub(crate) request: R,
    /// The generation of the users that have allowed it.
    pub(crate) generation: u64,
    /// Counts the operations of a large transaction until this is dropped.
    _operations: Option<SemaphorePermit<'a>>,
}

/// The state of this member, read once for all requests that are validated together.
pub(crate) struct MemberState {
    pub(crate) vitals: Vitals,
    pub(crate) is_learner: bool,
    /// Whether the state is older than before the member's start, and so may be from before users were enabled.
    pub(crate) is_replaying: bool,
    /// Whether the member has yet to catch up after its start, with the same risk.
    pub(crate) is_behind: bool,
    pub(crate) users: Arc<KnownUsers>,
}

impl Validator {
    pub(crate) fn new(limits: RequestLimits, backend: &impl Backend, access: UserAccess) -> Self {
        let store = backend.kv().clone();
        Self {
            limits,
            users: UsersCache::new(&store),
            access,
            replay_end: backend.vitals().committed,
            has_floor: AtomicBool::new(false),
            store,
            operations: Semaphore::new(MAX_OPERATIONS),
            #[cfg(test)]
            seen: parking_lot::Mutex::default(),
        }
    }

    /// Checks a request: first the member's role, then the leader, the load, the request's content, and the caller's
    /// rights. Runs on the threads of the connections too, so it never waits.
    ///
    /// # Errors
    /// The error for the client. The request has no effect.
    pub(crate) fn validate<'a, R: Rules>(
        &'a self,
        member: &MemberState,
        caller: &'a Caller,
        request: R,
    ) -> Result<Validated<'a, R>, Error> {
        #[cfg(test)]
        self.seen
            .lock()
            .push((std::any::type_name::<R>(), caller.peer().map(|peer| peer.address())));

        let needs = request.needs();
        let needs_healthy_member = needs.voter || needs.own_state;
        if member.vitals.is_quarantined && needs_healthy_member {
            return Err(Error::CannotFollow); // a member in quarantine serves nothing (M20)
        }
        if needs.voter && member.is_learner {
            return Err(Error::NotSupportedForLearner);
        }
        if needs.leader_if_asked && caller.requires_leader && member.vitals.leader == 0 {
            return Err(Error::NoLeader);
        }
        if member.is_replaying {
            return Err(Error::TimedOut); // the users may be outdated (U4)
        }
        if needs.own_state && member.is_behind {
            // The state may be from before the users were enabled (U10).
            return Err(request.refusal_before_catch_up(member));
        }

        // A member that is behind may only have yet to apply the level.
        if needs_healthy_member && !member.is_behind && self.is_below_floor() {
            return Err(Error::TimedOut);
        }

        // A malformed request is reported first, as in etcd, unless it is costly to check.
        let authorized = self.authorize(&member.users.users, caller, &request);
        if self.is_large(request.operations()) {
            authorized.clone()?;
        }
        let operations = self.reserve_operations(request.operations())?;
        request.check(self)?;
        authorized?;
        request.check_cost(&self.store)?;

        Ok(Validated {
            caller,
            request,
            generation: member.users.generation,
            _operations: operations,
        })
    }

    /// Counts the operations of a large transaction until the permit is dropped. Each takes about 500 bytes while it
    /// waits, a hundred times its size in the request.
    pub(crate) fn reserve_operations(
        &self,
        count: usize,
    ) -> Result<Option<SemaphorePermit<'_>>, Error> {
        if !self.is_large(count) {
            return Ok(None);
        }

        let permit = self.operations.try_acquire_many(count.min(MAX_OPERATIONS) as u32);
        if permit.is_err() {
            TOO_MANY_OPERATIONS.log(format_args!(
                "refused a transaction beyond the limit of {MAX_OPERATIONS} operations in all large transactions"
            ));
        }
        permit.map(Some).map_err(|_| Error::TooManyRequests)
    }

    /// Whether a transaction with `count` operations is too large for a thread that serves connections.
    pub(crate) fn is_large(&self, count: usize) -> bool {
        count > UNCOUNTED_OPERATIONS.max(self.limits.max_txn_ops.saturating_mul(2))
    }

    /// Resolves once the member has caught up after its start.
    pub(crate) async fn caught_up(&self) {
        self.access.caught_up.wait().await;
    }

    /// Whether the data is still at machine level 0, from which its next leader raises it (L10).
    fn is_below_floor(&self) -> bool {
        if self.has_floor.load(Ordering::Relaxed) {
            return false;
        }
        let has_floor = self.store.with(Store::level) >= Level::History;
        self.has_floor.fetch_or(has_floor, Ordering::Relaxed);
        !has_floor
    }
}

impl MemberState {
    pub(crate) fn of(backend: &impl Backend, validator: &Validator) -> Self {
        let is_behind = !validator.access.caught_up.initialized(); // first: what follows is at least as new
        let vitals = backend.vitals();
        let is_learner =
            backend.cluster().member(vitals.member_id).is_some_and(|own| own.is_learner);
        let is_replaying = vitals.applied < validator.replay_end;
        Self { vitals, is_learner, is_replaying, is_behind, users: validator.users() }
    }

    /// Whether a request has to wait for a newer state, and is not refused anyway.
    pub(crate) fn must_wait(&self, caller: &Caller, request: &impl Rules) -> bool {
        if self.is_replaying {
            return true;
        }

        let needs = request.needs();
        let lacks_leader =
            needs.leader_if_asked && caller.requires_leader && self.vitals.leader == 0;
        let lacks_vote = needs.voter && self.is_learner;
        let is_refused = lacks_leader || lacks_vote || self.vitals.is_quarantined;
        self.is_behind && needs.own_state && !is_refused
    }
}
