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
pub(super) struct Upkeep<R> {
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

impl<R> Upkeep<R> {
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
        (self.engine.scheduler.clock)() + timeout.min(Duration::from_secs(100 * 365 * 24 * 3600))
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
        engine.links.beat(now, Health { is_stuck, round, last_round, is_slow: self.is_slow(now) });
        engine.router.wake_affected(&engine.links, wakes);
        engine.router.wake_dormant(
            engine.scheduler.warm_up_window(),
            now,
            now + 2 * timing.election_timeout(),
        );
        engine.scheduler.elections.tick(now, timing.election_timeout());

        if !engine.guard.poll_probes(now) {
            self.take_invitations();
        }
        self.take_notes();
        self.poll_calls(now);
        self.queue_rescue_jobs();

        // Release the lock during the work, because a caller's waker may call the host.
        let due =
            self.upkeep.lock().as_mut().map(|upkeep| std::mem::replace(upkeep, Upkeep::new(now)));
        let Some(mut due) = due else { return };
        self.advance_upkeep(&mut due, now);
        if let Some(upkeep) = &mut *self.upkeep.lock() {
            due.moves.append(&mut upkeep.moves);
            due.hand_overs.append(&mut upkeep.hand_overs);
            due.drains.append(&mut upkeep.drains);
            due.balances.append(&mut upkeep.balances);
            std::mem::swap(upkeep, &mut due);
        }
    }

    fn advance_upkeep(self: &Arc<Self>, upkeep: &mut Upkeep<Output<M>>, now: Instant) {
        let hand_overs = std::mem::take(&mut upkeep.hand_overs).into_iter();
        upkeep.hand_overs =
            hand_overs.filter_map(|call| self.advance_hand_over(call, now)).collect();
        self.engine.scheduler.elections.is_draining.store(!upkeep.hand_overs.is_empty(), Relaxed);
        self.take_transfer_requests();

        if now >= upkeep.next_moves {
            upkeep.next_moves = now + self.engine.links.timing.retry();
            let moves = std::mem::take(&mut upkeep.moves).into_iter();
            upkeep.moves = moves.filter_map(|call| self.advance_move(call, now)).collect();
            self.remove_replaced(&mut upkeep.removals);
            self.advance_drains(&mut upkeep.drains, now);
            let balances = std::mem::take(&mut upkeep.balances).into_iter();
            upkeep.balances = balances.filter_map(|call| self.advance_balance(call, now)).collect();
        }

        if now >= upkeep.next_visit {
            upkeep.next_visit = now + VISIT_INTERVAL;
            self.visit(&mut upkeep.log_space);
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
