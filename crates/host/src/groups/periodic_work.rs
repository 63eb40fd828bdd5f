//! The host's periodic work. It never blocks: anything that may block runs in a job.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::balance::Balance;
use super::drain::Drain;
use super::hand_over::HandOver;
use super::log_space::LogSpace;
use super::moves::{Move, PendingChange};
use super::table::Groups;
use crate::machines::Output;
use crate::peers::Health;
use crate::record::RECORD_GROUP;
use crate::{Error, Machines};

/// The interval between two *visits*. A visit advances removals, forks and deletions, and checks the log's budget.
pub(super) const VISIT_INTERVAL: Duration = Duration::from_secs(1);

/// The operations in progress, which each tick advances.
pub(super) struct PeriodicWork<R> {
    next_visit: Instant,
    next_moves: Instant,
    pub(super) moves: Vec<Move<R>>,
    pub(super) hand_overs: Vec<HandOver>,
    pub(super) drains: Vec<Drain>,
    pub(super) balances: Vec<Balance>,
    /// The pending proposals with which local successors remove their predecessors, by group.
    removals: BTreeMap<u64, Option<PendingChange>>,
    log_space: LogSpace,
}

impl<R> PeriodicWork<R> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            next_visit: now,
            next_moves: now,
            moves: Vec::new(),
            hand_overs: Vec::new(),
            drains: Vec::new(),
            balances: Vec::new(),
            removals: BTreeMap::new(),
            log_space: LogSpace::default(),
        }
    }
}

impl<M: Machines> Groups<M> {
    /// The deadline after `timeout` on the host's clock. It is capped at a century, so that the `Instant` cannot
    /// overflow.
    pub(super) fn after(&self, timeout: Duration) -> Instant {
        (self.engine.scheduler.clock)() + timeout.min(Duration::from_hours(876_000))
    }

    /// Wakes the nodes whose deadline has come, and begins the host's own work that is due.
    pub(crate) fn tick(self: &Arc<Self>) {
        let engine = &self.engine;
        let timing = self.engine.links.timing;
        let _scope = engine.log_scope(0).enter();
        let now = (engine.scheduler.clock)();
        let wakes = engine.scheduler.spare_wakes();
        engine.scheduler.fire_timers(now, wakes);

        if self.check_running().is_err() {
            return self.stop_nodes(false);
        }
        if let Err(error) = self.engine.log.check() {
            return self.engine.guard.fail(error.into()); // a sync outside the rounds has failed (H3)
        }

        let (round, last_round) = engine.scheduler.rounds.times(now);
        let is_stuck = engine.watchdog.detect_stall(now, timing.tick);
        let health = Health { is_stuck, round, last_round, is_slow: self.is_slow(now) };
        engine.links.heartbeat(now, health);
        engine.router.wake_affected(&engine.links, wakes);
        let window = engine.scheduler.warm_up_window();
        engine.router.wake_dormant(window, now, now + 2 * timing.election_timeout());
        engine.scheduler.elections.tick(now, timing.election_timeout());

        if !engine.guard.poll_probes(now) {
            self.take_invitations();
        }
        self.take_lifecycle_messages();
        self.poll_calls(now);
        self.queue_rescue_jobs();

        // Release the lock during the work, because a caller's waker may call the host.
        let due = self
            .periodic_work
            .lock()
            .as_mut()
            .map(|periodic_work| std::mem::replace(periodic_work, PeriodicWork::new(now)));
        let Some(mut due) = due else { return };
        self.advance_periodic_work(&mut due, now);
        if let Some(periodic_work) = &mut *self.periodic_work.lock() {
            due.moves.append(&mut periodic_work.moves);
            due.hand_overs.append(&mut periodic_work.hand_overs);
            due.drains.append(&mut periodic_work.drains);
            due.balances.append(&mut periodic_work.balances);
            std::mem::swap(periodic_work, &mut due);
        }
    }

    fn advance_periodic_work(
        self: &Arc<Self>,
        periodic_work: &mut PeriodicWork<Output<M>>,
        now: Instant,
    ) {
        let hand_overs = std::mem::take(&mut periodic_work.hand_overs).into_iter();
        periodic_work.hand_overs =
            hand_overs.filter_map(|call| self.advance_hand_over(call, now)).collect();
        let is_draining = !periodic_work.hand_overs.is_empty();
        self.engine.scheduler.elections.is_draining.store(is_draining, Relaxed);
        self.take_transfer_requests();

        if now >= periodic_work.next_moves {
            periodic_work.next_moves = now + self.engine.links.timing.retry();
            let moves = std::mem::take(&mut periodic_work.moves).into_iter();
            periodic_work.moves = moves.filter_map(|call| self.advance_move(call, now)).collect();
            self.remove_replaced(&mut periodic_work.removals);
            self.advance_drains(&mut periodic_work.drains, now);
            let balances = std::mem::take(&mut periodic_work.balances).into_iter();
            periodic_work.balances =
                balances.filter_map(|call| self.advance_balance(call, now)).collect();
        }

        if now >= periodic_work.next_visit {
            periodic_work.next_visit = now + VISIT_INTERVAL;
            self.visit(&mut periodic_work.log_space);
        }
    }

    fn visit(self: &Arc<Self>, log_space: &mut LogSpace) {
        let unsettled = std::mem::take(&mut *self.engine.scheduler.unsettled.lock());
        self.queue_removal_steps(&unsettled);
        self.restart_without_space(log_space, &unsettled);

        for child in unsettled.into_iter().filter(|id| !self.table.read().contains_key(id)) {
            let groups = Arc::clone(self);
            // The job waits for the claim, because an invitation may hold it without settling the fork.
            self.engine.jobs.long.push(Box::new(move || {
                if let Ok(claim) = groups.claim(child) {
                    claim.settle_fork();
                }
            }));
        }

        self.end_passed_pauses();
        self.advance_leavers();
        self.resend_deletions();
        self.end_reservations();
        self.limit_log(log_space);
    }

    fn take_invitations(self: &Arc<Self>) {
        let invitations = std::mem::take(&mut *self.engine.router.invitations.lock());
        for (id, invitation) in invitations.into_iter().filter(|(id, _)| *id != RECORD_GROUP) {
            match self.node(id) {
                // The predecessor must be removed first, and its removal needs the group's only job slot.
                Err(Error::Removed { .. }) => self.defer(id, invitation.from, invitation.member),
                _ => self.take_invitation(id, invitation),
            }
        }
    }
}
