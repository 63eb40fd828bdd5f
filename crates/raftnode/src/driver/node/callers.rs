//! The requests that wait on the node thread, other than proposals.

use std::sync::Arc;
use std::time::Instant;

use crate::driver::requests::backup::BackupRequest;
use crate::driver::requests::conditions::ConditionWaiters;
use crate::driver::requests::reads::{Reads, Transfers};

pub(super) struct Callers {
    pub(super) reads: Reads,
    pub(super) transfers: Transfers,
    pub(super) conditions: ConditionWaiters,
    pub(super) backups: Vec<Arc<BackupRequest>>,
}

impl Callers {
    /// At most `max` reads may wait, and as many transfers.
    pub(super) fn new(max: usize) -> Self {
        Self {
            reads: Reads::new(max),
            transfers: Transfers::new(max),
            conditions: ConditionWaiters::default(),
            backups: Vec::new(),
        }
    }

    /// Whether a caller waits for the applied index, or for another condition.
    pub(super) fn await_progress(&self) -> bool {
        !self.reads.is_empty() || self.conditions.len() > 0
    }

    /// When to check the deadlines again.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let backups = self.backups.iter().map(|request| request.deadline).min();
        let reads = self.reads.next_deadline(now);
        let transfers = self.transfers.next_deadline();
        [reads, transfers, self.conditions.next_check(), backups].into_iter().flatten().min()
    }

    /// Ends the waits, backups and transfers whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) {
        self.conditions.expire(now);
        self.backups.retain(|request| request.waits_at(now));
        self.transfers.expire(now);
    }
}
