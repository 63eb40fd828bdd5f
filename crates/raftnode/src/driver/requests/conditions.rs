//! Callers that wait for the node to reach a state. Knows nothing about how a state is reached.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_core::WaitError;

use crate::waiter::Resolver;

/// The interval at which deadlines are checked. A wait may end this much after its deadline.
const DEADLINE_GRAIN: Duration = Duration::from_millis(50);

/// What a caller waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Leader,
    /// The member with this id is a voter.
    Voter(u64),
    /// A member holds the log up to `index`.
    CaughtUp {
        id: u64,
        index: u64,
    },
    /// A snapshot covers this index.
    Snapshot(u64),
    /// The log begins after this index.
    Compacted(u64),
    /// This index is applied. Sorted last, so that a search ends at the first index that is not.
    Applied(u64),
}

#[derive(Debug)]
pub(crate) struct ConditionWaiter {
    pub(crate) resolver: Resolver<u64, WaitError>,
    pub(crate) deadline: Instant,
}

impl ConditionWaiter {
    /// Whether the deadline has passed, or the caller has gone.
    fn is_over(&self, now: Instant) -> bool {
        self.deadline <= now || !self.resolver.is_awaited()
    }
}

/// The waiting callers, by their condition. Dropping this tells them that the node has stopped.
#[derive(Debug, Default)]
pub(crate) struct ConditionWaiters {
    waiting: BTreeMap<Condition, Vec<ConditionWaiter>>,
    len: usize,
    next_check: Option<Instant>,
}

impl ConditionWaiters {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn add(&mut self, condition: Condition, waiter: ConditionWaiter, now: Instant) {
        self.len += 1;
        self.next_check.get_or_insert(now + DEADLINE_GRAIN);
        self.waiting.entry(condition).or_default().push(waiter);
    }

    /// Answers the callers for whose condition there is an `outcome`.
    pub(crate) fn answer(
        &mut self,
        mut outcome: impl FnMut(Condition) -> Option<Result<u64, WaitError>>,
    ) {
        let mut decided = Vec::new();
        for &condition in self.waiting.keys() {
            match outcome(condition) {
                Some(result) => decided.push((condition, result)),
                None if matches!(condition, Condition::Applied(_)) => break,
                None => {}
            }
        }

        for (condition, result) in decided {
            for waiter in self.waiting.remove(&condition).unwrap_or_default() {
                self.len -= 1;
                waiter.resolver.resolve(result.clone());
            }
        }
    }

    /// Ends the waits whose deadline has passed, or whose caller has gone.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.next_check.is_none_or(|at| now < at) {
            return;
        }

        self.waiting.retain(|_, waiters| {
            for waiter in waiters.extract_if(.., |waiter| waiter.is_over(now)) {
                self.len -= 1;
                waiter.resolver.resolve(Err(WaitError::TimedOut));
            }
            !waiters.is_empty()
        });
        self.next_check = (self.len > 0).then_some(now + DEADLINE_GRAIN);
    }

    pub(crate) const fn next_check(&self) -> Option<Instant> {
        self.next_check
    }
}
