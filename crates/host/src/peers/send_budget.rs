//! The budget of unsent appends to one host, and the turns that groups take when it is used up (H28).
//!
//! A message counts until it leaves the transport's queue, whether it is sent or dropped. The budget does not wait for
//! acknowledgements, so a follower that never answers holds none of it, and a long round trip needs no larger one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use oarlock_host_core::members::host_of;
use parking_lot::Mutex;

use super::endpoint::{Endpoint, Owner};

/// The largest budget. It only has to keep a connection busy until the next groups have read their entries. A larger
/// one would delay the forwards that queue behind it.
pub(super) const MAX_BYTES: usize = 4 << 20;
/// Each turn reserves this much, which is one message by default.
const TURN_BYTES: usize = 256 << 10;

pub(super) struct SendBudget {
    /// The smaller of these two limits applies.
    queue_limit: AtomicUsize,
    rate_limit: AtomicUsize,
    used: AtomicUsize,
    turns: Mutex<Turns>,
}

/// The references are weak, so a member gives up its place or its turn by dropping its ticket.
#[derive(Default)]
struct Turns {
    waiting: VecDeque<Weak<Ticket>>,
    /// Each with the time of the first tick after it was granted.
    granted: Vec<(Weak<Ticket>, Option<Instant>)>,
}

/// A leader's place in the queue for a turn to send to one follower.
pub(super) struct Ticket {
    follower: u64,
    owner: Weak<dyn Owner>,
    /// The bytes that the leader may send in its turn; 0 while it waits.
    allowance: AtomicUsize,
    /// Whether a pass has begun with that allowance.
    is_used: AtomicBool,
}

/// Bytes that count against the budget until this is dropped.
pub(super) struct Charge {
    budget: Arc<SendBudget>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

impl Default for SendBudget {
    fn default() -> Self {
        Self {
            queue_limit: MAX_BYTES.into(),
            rate_limit: MAX_BYTES.into(),
            used: 0.into(),
            turns: Mutex::default(),
        }
    }
}

impl SendBudget {
    /// Leaves at least half of a queue of this size to forwards and questions.
    pub(super) fn fit_queue(&self, max_bytes: usize) {
        self.queue_limit.store((max_bytes / 2).clamp(1, MAX_BYTES), Relaxed);
    }

    /// Keeps forwards and questions from waiting long in a queue that drains slowly.
    pub(super) fn fit_rate(&self, bytes: usize) {
        self.rate_limit.store(bytes, Relaxed);
    }

    /// Whether any leader has a turn, or waits for one.
    pub(super) fn has_turns(&self) -> bool {
        let turns = self.turns.lock();
        !turns.waiting.is_empty() || !turns.granted.is_empty()
    }

    pub(super) fn spend(&self, bytes: usize) {
        self.used.fetch_add(bytes, Relaxed);
    }

    pub(super) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Relaxed);
    }

    /// Counts a message that a job is about to read.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.spend(bytes);
        Charge { budget: Arc::clone(self), bytes }
    }

    fn free(&self) -> usize {
        let limit = self.queue_limit.load(Relaxed).min(self.rate_limit.load(Relaxed));
        limit.saturating_sub(self.used.load(Relaxed))
    }

    /// Grants as many turns as the free budget allows, and adds their members to `woken`.
    pub(super) fn grant_turns(&self, woken: &mut Vec<Weak<dyn Owner>>) {
        let Turns { waiting, granted } = &mut *self.turns.lock();
        granted.retain(|(ticket, _)| ticket.strong_count() > 0);

        let free = self.free();
        let leaders = waiting.len() + granted.len();
        // The largest budget allows 16 turns at a time. They go to the leaders that have waited longest (H28).
        while granted.len() * TURN_BYTES < free
            && let Some(next) = waiting.pop_front()
        {
            if let Some(ticket) = next.upgrade() {
                ticket.allowance.store(free.div_ceil(leaders), SeqCst);
                woken.push(Weak::clone(&ticket.owner));
                granted.push((next, None));
            }
        }
    }

    /// Ends the turns that have lasted for `timeout`, so that a read that hangs does not block other groups.
    pub(super) fn expire_turns(&self, now: Instant, timeout: Duration) {
        let granted = &mut self.turns.lock().granted;
        granted.retain_mut(|(_, since)| now < *since.get_or_insert(now) + timeout);
    }
}

impl Endpoint {
    /// The bytes of entries that this leader may send to `follower` in the pass that begins.
    ///
    /// A leader without a ticket uses free budget even while others wait. If it queued behind them, busy groups would
    /// keep each other waiting long after the link has recovered.
    pub(crate) fn append_allowance(&self, follower: u64) -> usize {
        let free = self.links.read(host_of(follower), |link| link.budget.free());
        let free = free.unwrap_or(usize::MAX);
        let mut tickets = self.tickets.lock();
        // The budget forgets a ticket when its turn expires, or when its host is removed.
        tickets.retain(|ticket| Arc::weak_count(ticket) > 0);

        let Some(ticket) = tickets.iter().find(|ticket| ticket.follower == follower) else {
            return free;
        };
        let allowance = ticket.allowance.load(SeqCst);
        ticket.is_used.store(allowance > 0, Relaxed);
        allowance.min(free.max(1)) // a turn is good for one message, even if others have used up the budget
    }

    /// Queues for a turn for each `paused` follower, keeps the turns of those whose entries are being read, and gives
    /// up all other tickets. The flush after the pass grants the next turns.
    pub(crate) fn update_tickets(&self, paused: &[u64], reading: &[u64]) {
        let mut tickets = self.tickets.lock();
        tickets.retain(|ticket| {
            let needed = if ticket.is_used.load(Relaxed) { reading } else { paused };
            needed.contains(&ticket.follower)
        });

        for &follower in paused {
            if tickets.iter().all(|ticket| ticket.follower != follower) {
                let ticket = Arc::new(Ticket {
                    follower,
                    owner: Weak::clone(&self.owner),
                    allowance: AtomicUsize::new(0),
                    is_used: AtomicBool::new(false),
                });
                self.links.read(host_of(follower), |link| {
                    link.budget.turns.lock().waiting.push_back(Arc::downgrade(&ticket));
                });
                tickets.push(ticket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::Replica;

    #[test]
    fn a_turn_passes_on_when_it_is_given_up_or_has_lasted_too_long() {
        let budget = Arc::new(SendBudget::default());
        budget.fit_queue(2 * TURN_BYTES);
        let [first, second, third] = [1, 2, 3].map(|follower| {
            let (owner, (allowance, is_used)) = (Weak::<Replica>::new(), Default::default());
            let ticket = Arc::new(Ticket { follower, owner, allowance, is_used });
            budget.turns.lock().waiting.push_back(Arc::downgrade(&ticket));
            ticket
        });
        let has_turn = |ticket: &Ticket| {
            budget.grant_turns(&mut Vec::new());
            ticket.allowance.load(SeqCst) > 0
        };
        let charge = budget.charge(TURN_BYTES);
        assert!(!has_turn(&first));

        drop(charge);
        assert!(has_turn(&first));
        assert!(!has_turn(&second));

        drop(first);
        assert!(has_turn(&second));
        let (now, timeout) = (Instant::now(), Duration::from_secs(1));
        budget.expire_turns(now, timeout);
        assert!(!has_turn(&third));
        budget.expire_turns(now + timeout, timeout);
        assert!(has_turn(&third));
    }
}
