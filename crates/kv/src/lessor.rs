//! When leases end: the deadlines that the leader of a log holds.
//!
//! Lease deadlines are not in the log, or every renewal would cost an entry. A new leader gives each lease its full
//! length (T2), unless checkpoints have recorded its remaining time (T8). Leases that expire together are not spread
//! out over time. Instead, a limit on the revocations in flight lets other writes through (T5).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use oarlock_auth::Identity;

use self::checkpoints::{Checkpoints, MAX_EXTENSION};
use crate::{
    Lease, command,
    pb::{Envelope, Grant, Revoke, command::Op},
};

mod checkpoints;

/// The deadlines of all leases, as the leader of one term of the log holds them.
///
/// Every copy of the store has the leases, but only the leader has their deadlines, by its own clock. A lease is
/// revoked by a command in the log, like any other change. A `Lessor` reads no clock: the caller passes times, as
/// durations since any fixed moment.
///
/// ```
/// use std::time::Duration;
/// use oarlock_kv::{Answer, Lessor, Renewal, Store, command, pb::{Grant, command::Op}};
///
/// let mut store = Store::default();
/// store.apply(&Op::Grant(Grant { id: 7, ttl: 10 }), Answer::Unwanted)?;
///
/// // This process leads in term 3, and has applied the first entry of that term.
/// let at = Duration::from_secs;
/// let mut lessor = Lessor::new(3, store.leases(), at(100));
/// assert_eq!(lessor.renew(7, at(105)), Renewal::Renewed(10));
/// assert_eq!(lessor.next_due(at(114)), None);
///
/// // Nobody has renewed it since. The revocation goes into the log, and is applied there.
/// let id = lessor.next_due(at(115)).expect("its time is over");
/// let entry = lessor.revocation(id);
/// let op = command::decode(entry, store.level(), 3)??; // the term in which the entry was appended
/// store.apply(&op, Answer::Unwanted)?;
/// lessor.end(id);
/// assert_eq!(store.lease(7), None);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Rules for the owner of the log
/// With these rules, a lease that is renewed in time is never lost, whichever members fail:
///
/// 1. Create a new lessor in each term, once the term's first entry is applied. Every lease then gets its full TTL.
/// 2. Tell the lessor of each grant and each revocation that is applied: [`grant`](Self::grant), [`end`](Self::end).
/// 3. Before a renewal, make sure that this process still leads in the lessor's term, by a round of heartbeats, or
///    similar messages, that begins after the renewal was requested. One round serves all renewals that wait.
/// 4. Revoke only by [`revocation`](Self::revocation), whose entry has no effect in another term. Wait for its outcome
///    as long as the term lasts. [Postpone the revocation](Self::put_off) only if it certainly had no effect, because
///    the log did not accept it or the store refused it ([`Refusal::Corrupt`](crate::Refusal::Corrupt)).
///
/// The example `key_value` of `oarlock-raftnode` does all of this.
///
/// If clients choose the ids of their leases, grant an id again only when no revocation of a former lease with that id
/// is in flight. Ask the leader about that, once it has applied all acknowledged entries.
///
/// # Checkpoints
/// With [`enable_checkpoints`](Self::enable_checkpoints), the log records the remaining time of leases that are not
/// renewed. A new lessor then adds at most 30 s to a lease, instead of giving it its full TTL. Once any leader has
/// enabled checkpoints, every leader has to write the entries of [`next_checkpoint`](Self::next_checkpoint).
#[derive(Debug)]
pub struct Lessor {
    term: u64,
    leases: BTreeMap<i64, Deadline>,
    /// The deadline and id of each lease whose revocation has not begun.
    ends: BTreeSet<(Duration, i64)>,
    checkpoints: Checkpoints,
}

/// A lease that the store has.
#[derive(Debug)]
struct Deadline {
    /// The lease's full length in seconds.
    ttl: i64,
    end: Duration,
    /// Whether the lease's revocation has begun.
    is_ending: bool,
    /// Whether the log has the lease's end, or may get it by the checkpoint in flight.
    is_recorded: bool,
}

impl Deadline {
    /// The deadline that a leader gives `lease` when its term begins at `now`.
    fn at_start_of_term(lease: &Lease, now: Duration) -> Self {
        let left = lease.remaining.map_or(Duration::MAX, |left| left.max(MAX_EXTENSION));
        let end = now.saturating_add(left.min(length(lease.ttl)));
        Self { ttl: lease.ttl, end, is_ending: false, is_recorded: lease.remaining.is_some() }
    }
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Renewal {
    /// The lease is renewed to its full TTL, which is given in seconds.
    Renewed(i64),
    /// The lease has expired, and its revocation is under way or about to begin: wait for its outcome.
    Ending,
    /// There is no such lease.
    Unknown,
    /// A checkpoint records the lease's previous expiry time, at which a new leader would revoke it. Retry the renewal
    /// after [`Lessor::checkpoint_applied`].
    Checkpointed,
}

impl Lessor {
    /// Tracks the deadlines of `leases` for the leader of `term`. From `now` on, each lease has its full TTL, or its
    /// [remaining time](Lease::remaining) but at least 30 s.
    pub fn new(term: u64, leases: impl IntoIterator<Item = Lease>, now: Duration) -> Self {
        let leases: BTreeMap<_, _> = leases
            .into_iter()
            .map(|lease| (lease.id, Deadline::at_start_of_term(&lease, now)))
            .collect();
        let ends = leases.iter().map(|(id, lease)| (lease.end, *id)).collect();
        let recorded = leases.values().filter(|lease| lease.is_recorded).count();
        Self { term, leases, ends, checkpoints: Checkpoints::new(now, recorded) }
    }

    /// The term of the leader that holds this lessor. Its revocations have no effect in another term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Adds the lease of a grant that was applied. The lease has its full TTL from `now` on.
    pub fn grant(&mut self, grant: &Grant, now: Duration) {
        let Grant { id, ttl } = *grant;
        self.end(id);
        let lease = Deadline { ttl, end: end(ttl, now), is_ending: false, is_recorded: false };
        self.ends.insert((lease.end, id));
        self.checkpoints.insert(id, &lease);
        self.leases.insert(id, lease);
    }

    /// Renews the lease `id` to its full TTL, unless it has expired.
    pub fn renew(&mut self, id: i64, now: Duration) -> Renewal {
        let Some(lease) = self.leases.get(&id) else { return Renewal::Unknown };
        if lease.is_ending || lease.end <= now {
            return Renewal::Ending;
        }
        let Deadline { ttl, is_recorded, .. } = *lease;
        self.prolong(id, now);
        if is_recorded { Renewal::Checkpointed } else { Renewal::Renewed(ttl) }
    }

    /// Gives the lease `id` its full TTL again, even if it has expired, unless its revocation has begun. Call it when a
    /// renewal arrives, so that the lease does not expire while the renewal waits for the leadership to be confirmed.
    /// It promises the client nothing: only [`renew`](Self::renew) does.
    pub fn prolong(&mut self, id: i64, now: Duration) {
        let Some(lease) = self.leases.get_mut(&id).filter(|lease| !lease.is_ending) else { return };
        self.ends.remove(&(lease.end, id));
        self.checkpoints.remove(id, lease);

        lease.end = end(lease.ttl, now);
        self.ends.insert((lease.end, id));
        self.checkpoints.insert(id, lease);
        if lease.is_recorded {
            self.checkpoints.outdate(id);
        }
    }

    /// Forgets the lease `id`, which has ended in the store.
    pub fn end(&mut self, id: i64) {
        if let Some(lease) = self.leases.remove(&id) {
            self.ends.remove(&(lease.end, id));
            self.forget_checkpoint(id, &lease);
        }
    }

    /// Returns the lease that expired first, among those whose revocation has not begun. Its revocation begins with
    /// this call, so the lease can no longer be renewed. The call does not scan the leases.
    pub fn next_due(&mut self, now: Duration) -> Option<i64> {
        let (end, id) = *self.ends.first()?;
        if end > now {
            return None;
        }
        self.ends.pop_first();
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.is_ending = true;
        }
        Some(id)
    }

    /// The entry that ends the lease `id`. It has no effect if it is appended in another term. Its caller is
    /// [`Identity::Server`].
    #[must_use]
    pub fn revocation(&self, id: i64) -> Bytes {
        command::join(Op::Revoke(Revoke { id }), &self.envelope())
    }

    fn envelope(&self) -> Envelope {
        Envelope { only_in_term: self.term, ..command::envelope_of(&Identity::Server) }
    }

    /// Extends the lease `id` to `until`, since its revocation had no effect: [`next_due`](Self::next_due)
    /// returns it again then, unless it is renewed. Leases that are not ending stay as they are.
    pub fn put_off(&mut self, id: i64, until: Duration) {
        if let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.is_ending) {
            self.checkpoints.remove(id, lease);
            lease.end = until;
            lease.is_ending = false;
            self.checkpoints.insert(id, lease);
            self.ends.insert((until, id));
        }
    }

    /// The remaining time of the lease `id` without a renewal; zero once it has expired. `None` if there is no such
    /// lease.
    #[must_use]
    pub fn left(&self, id: i64, now: Duration) -> Option<Duration> {
        self.leases.get(&id).map(|lease| lease.end.saturating_sub(now))
    }
}

/// The deadline of a lease of `ttl` seconds that begins `now`.
fn end(ttl: i64, now: Duration) -> Duration {
    now.saturating_add(length(ttl))
}

fn length(ttl: i64) -> Duration {
    Duration::from_secs(ttl.max(0).unsigned_abs())
}

#[cfg(test)]
mod tests;
