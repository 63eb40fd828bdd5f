//! The deadlines of leases, which this member tracks while it leads.
//!
//! [`Lessor`] has the rules. This module adds a clock, the applied commands, and waiting callers. It knows nothing of
//! gRPC streams.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_kv::{Lessor, Level, Renewal, Shared, Store, pb::command::Op};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The deadlines of all leases, while this member leads. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct LeaseDeadlines(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The time that has passed since a fixed moment.
    clock: fn() -> Duration,
    state: Mutex<State>,
    counts: Counts,
    /// Whether this member records the remaining time of leases while it leads.
    records: AtomicBool,
    /// Wakes the task that writes checkpoints.
    checkpoint_awaited: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The latest term that has begun or is over.
    term: u64,
    /// The lessor of `term`. `None` while another member leads.
    lessor: Option<Lessor>,
    /// The renewals that wait for the outcome of a revocation, by lease.
    waiting: BTreeMap<i64, Vec<oneshot::Sender<()>>>,
    /// The revocations in flight, by lease, each with the callers that wait until it can no longer enter the log.
    revoking: BTreeMap<i64, Vec<oneshot::Sender<()>>>,
    /// The renewals that wait for the next checkpoint to be applied.
    clearing: Vec<oneshot::Sender<()>>,
}

/// The counts since the start, for the metrics.
#[derive(Debug, Default)]
struct Counts {
    granted: AtomicU64,
    revoked: AtomicU64,
    renewed: AtomicU64,
    expired: AtomicU64,
}

/// Numbers for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseStats {
    /// Grants and revocations that this member applied. Those that a snapshot contains do not count.
    pub(crate) granted: u64,
    pub(crate) revoked: u64,
    /// Renewals and expiries while this member was the leader.
    pub(crate) renewed: u64,
    pub(crate) expired: u64,
}

/// The outcome of a renewal.
#[derive(Debug)]
pub(crate) enum RenewalResult {
    /// The lease has this many seconds again; 0 if there is no such lease.
    For(i64),
    /// The lease has expired, or has a checkpoint. The receiver resolves when the entry that revokes or clears it may
    /// have an outcome, or this member no longer leads: then ask again.
    Pending(oneshot::Receiver<()>),
}

impl Default for LeaseDeadlines {
    fn default() -> Self {
        static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
        Self::with_clock(|| BEGUN.elapsed())
    }
}

impl LeaseDeadlines {
    /// Measures time by `clock`.
    pub(crate) fn with_clock(clock: fn() -> Duration) -> Self {
        Self(Arc::new(Inner {
            clock,
            state: Mutex::default(),
            counts: Counts::default(),
            records: AtomicBool::new(false),
            checkpoint_awaited: Notify::new(),
        }))
    }

    pub(crate) fn now(&self) -> Duration {
        (self.0.clock)()
    }

    /// Notices a command that was applied and had an effect.
    pub(crate) fn applied(&self, op: &Op) {
        let Inner { state, counts, .. } = &*self.0;
        match op {
            Op::Grant(grant) => {
                counts.granted.fetch_add(1, Ordering::Relaxed);
                if let Some(lessor) = &mut state.lock().lessor {
                    lessor.grant(grant, self.now());
                }
            }
            Op::Revoke(revoke) => {
                counts.revoked.fetch_add(1, Ordering::Relaxed);
                let mut state = state.lock();
                if let Some(lessor) = &mut state.lessor {
                    lessor.end(revoke.id);
                }
                if !state.lessor.as_ref().is_some_and(Lessor::is_checkpoint_awaited) {
                    state.clearing.clear(); // no checkpoint may follow that would wake these renewals
                }
                state.waiting.remove(&revoke.id); // dropping the senders wakes the callers
            }
            _ => {}
        }
    }

    /// Starts the time of every lease, unless `term` has begun before (T2). The caller has made sure that this
    /// member leads in `term`, and that `store` contains the first entry of that term. Returns whether `term` is still
    /// the latest.
    pub(crate) fn begin(&self, term: u64, store: &Shared) -> bool {
        let mut state = self.0.state.lock(); // grants and revocations that are applied meanwhile wait, and then count
        if state.term < term {
            let leases = store.with(Store::leases);
            let lessor = Some(Lessor::new(term, leases, self.now()));
            *state = State { term, lessor, ..State::default() };
        }
        state.lessor.as_ref().is_some_and(|lessor| lessor.term() == term)
    }

    /// Forgets the deadlines of terms before `term`, because another member has led since.
    pub(crate) fn close_before(&self, term: u64) {
        let mut state = self.0.state.lock();
        if state.term < term {
            *state = State { term: term - 1, ..State::default() };
        }
    }

    /// Whether this member tracks the deadlines for `term`.
    pub(crate) fn has_begun(&self, term: u64) -> bool {
        self.0.state.lock().in_term(term).is_some()
    }

    /// Keeps the leases `ids` from ending while their renewal, which has just arrived, waits for its round (T7).
    pub(crate) fn prolong(&self, ids: &[i64]) {
        if let Some(lessor) = &mut self.0.state.lock().lessor {
            for id in ids {
                lessor.prolong(*id, self.now());
            }
            if lessor.is_checkpoint_awaited() {
                self.0.checkpoint_awaited.notify_one();
            }
        }
    }

    /// Renews the lease `id` in `term`. The caller has made sure, after the request arrived, that this member leads in
    /// it (T3). `None` if the term is over.
    pub(crate) fn renew(&self, term: u64, id: i64) -> Option<RenewalResult> {
        let mut state = self.0.state.lock();
        let lessor = state.in_term(term)?;
        let now = self.now();
        lessor.prolong(id, now); // the round may have taken longer than the lease

        Some(match lessor.renew(id, now) {
            Renewal::Renewed(ttl) => {
                self.0.counts.renewed.fetch_add(1, Ordering::Relaxed);
                RenewalResult::For(ttl)
            }
            Renewal::Ending => {
                let (sender, receiver) = oneshot::channel();
                state.waiting.entry(id).or_default().push(sender);
                RenewalResult::Pending(receiver)
            }
            Renewal::Checkpointed => {
                let (sender, receiver) = oneshot::channel();
                state.clearing.push(sender);
                self.0.checkpoint_awaited.notify_one();
                RenewalResult::Pending(receiver)
            }
            _ => RenewalResult::For(0),
        })
    }

    /// How much longer the lease `id` lasts; a negative number of seconds if there is no such lease. `None` if the term
    /// is over.
    pub(crate) fn seconds_left(&self, term: u64, id: i64) -> Option<i64> {
        let left = self.0.state.lock().in_term(term)?.left(id, self.now());
        Some(left.map_or(-1, |left| i64::try_from(left.as_secs()).unwrap_or(i64::MAX)))
    }

    /// Whether the time of the lease `id` is over, and the lease is still there.
    pub(crate) fn is_over(&self, term: u64, id: i64) -> bool {
        let mut state = self.0.state.lock();
        let left = state.in_term(term).and_then(|lessor| lessor.left(id, self.now()));
        left == Some(Duration::ZERO)
    }

    /// Resolves when no revocation of the lease `id` is on its way to the log. `None` if none is now.
    pub(crate) fn revocation(&self, term: u64, id: i64) -> Option<oneshot::Receiver<()>> {
        let mut state = self.0.state.lock();
        state.in_term(term)?;
        let (sender, receiver) = oneshot::channel();
        state.revoking.get_mut(&id)?.push(sender);
        Some(receiver)
    }

    /// Records that the revocation of the lease `id` is no longer in flight: it is in the log, or never will be.
    pub(crate) fn revoked(&self, term: u64, id: i64) {
        let mut state = self.0.state.lock();
        if state.in_term(term).is_some() {
            state.revoking.remove(&id); // dropping the senders wakes the callers
        }
    }

    /// At most `most` leases that had expired at `now`, each with the entry that revokes it in `term`. The revocations
    /// count as in flight until [`revoked`](Self::revoked).
    pub(crate) fn next_due(&self, term: u64, now: Duration, most: usize) -> Vec<(i64, Bytes)> {
        let mut state = self.0.state.lock();
        let mut due = Vec::new();
        while due.len() < most
            && let Some(lessor) = state.in_term(term)
            && let Some(id) = lessor.next_due(now)
        {
            due.push((id, lessor.revocation(id)));
            state.revoking.entry(id).or_default();
        }
        self.0.counts.expired.fetch_add(due.len() as u64, Ordering::Relaxed);
        due
    }

    /// Lets the lease `id` go on for `time`, since its revocation was refused.
    pub(crate) fn put_off(&self, term: u64, id: i64, time: Duration) {
        let mut state = self.0.state.lock();
        if let Some(lessor) = state.in_term(term) {
            lessor.put_off(id, self.now().saturating_add(time));
            state.waiting.remove(&id);
        }
    }

    /// Makes this member record the remaining time of leases whenever it leads, and the level allows it.
    pub(crate) fn enable_checkpoints(&self) {
        self.0.records.store(true, Ordering::Relaxed);
    }

    /// Resolves when a renewal needs a checkpoint.
    pub(crate) async fn checkpoint_awaited(&self) {
        self.0.checkpoint_awaited.notified().await;
    }

    /// The checkpoint that is due in `term`. No other follows before [`checkpoint_applied`](Self::checkpoint_applied).
    pub(crate) fn next_checkpoint(
        &self,
        term: u64,
        store: &Shared,
        max_bytes: usize,
    ) -> Option<Bytes> {
        // The store is read first: if it has counted a grant, the lessor has forgotten the former lease with that id.
        let (level, clock) = store.with(|store| (store.level(), store.lease_clock()));
        let mut state = self.0.state.lock();
        let lessor = state.in_term(term)?;
        if level >= Level::LeaseCheckpoints && self.0.records.load(Ordering::Relaxed) {
            lessor.enable_checkpoints();
        }
        lessor.next_checkpoint(clock, self.now(), max_bytes)
    }

    /// Records that the checkpoint of `term` is applied.
    pub(crate) fn checkpoint_applied(&self, term: u64) {
        let mut state = self.0.state.lock();
        if let Some(lessor) = state.in_term(term) {
            lessor.checkpoint_applied();
            state.clearing.clear(); // dropping the senders wakes the callers
        }
    }

    /// The counts since the start, for the metrics.
    pub(crate) fn stats(&self) -> LeaseStats {
        let Counts { granted, revoked, renewed, expired } = &self.0.counts;
        let [granted, revoked, renewed, expired] =
            [granted, revoked, renewed, expired].map(|count| count.load(Ordering::Relaxed));
        LeaseStats { granted, revoked, renewed, expired }
    }
}

impl State {
    fn in_term(&mut self, term: u64) -> Option<&mut Lessor> {
        self.lessor.as_mut().filter(|lessor| lessor.term() == term)
    }
}
