//! The callers that wait for a sync, and how long the next sync is delayed for more of them.
//!
//! When a sync ends, every caller that it covered wakes up, and most of them soon append again. If the first one synced
//! at once, all others would have to wait for the sync after it: two groups would take turns, each half as large as it
//! could be. So the next sync begins when as many callers wait as at the last one, or after a delay. The delay halves
//! each time callers do not come in time, and is reset every `RESET_DELAY_EVERY` syncs. A lone caller never waits,
//! because the last group had one member.
//!
//! Measured with sixteen callers of 1 KiB: waiting for all of them beats waiting for half or for none, and is no worse
//! than waiting for three quarters. The rest of the time goes into waking sixteen threads. Threads that wake each
//! other, in a chain or a tree, took longer than one thread that wakes them all.
//!
//! The queue knows no files, and its caller passes the time in.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

use crate::Lsn;

/// The longest delay of a sync. Waking and appending take the same time on a slow disk as on a fast one.
const MAX_DELAY: Duration = Duration::from_micros(500);

/// The number of syncs after which the delay is reset to [`MAX_DELAY`].
const RESET_DELAY_EVERY: u32 = 64;

/// A thread that is parked until the log is durable up to `lsn`.
#[derive(Debug)]
pub(super) struct Waiter {
    lsn: Lsn,
    thread: Thread,
    wake: AtomicU8,
}

/// Why a parked thread was woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Wake {
    /// No other thread woke it: its deadline has passed.
    None,
    /// The position that the thread waits for is durable.
    Durable,
    /// Ask for a role again: this thread may have to sync, or the log is poisoned.
    AskAgain,
}

impl Waiter {
    pub(super) fn new(lsn: Lsn) -> Arc<Self> {
        let thread = std::thread::current();
        Arc::new(Self { lsn, thread, wake: AtomicU8::new(Wake::None as u8) })
    }

    pub(super) fn wake(&self, reason: Wake) {
        self.wake.store(reason as u8, Ordering::Release);
        self.thread.unpark();
    }

    fn reason(&self) -> Wake {
        match self.wake.load(Ordering::Acquire) {
            1 => Wake::Durable,
            2 => Wake::AskAgain,
            _ => Wake::None,
        }
    }

    /// Sleeps until another thread calls [`wake`](Self::wake), or until the deadline. Only the thread that made the
    /// waiter may call it.
    pub(super) fn park(&self, deadline: Option<Instant>) -> Wake {
        loop {
            let reason = self.reason();
            if reason != Wake::None {
                return reason;
            }
            match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
                None => std::thread::park(),
                Some(Duration::ZERO) => return Wake::None,
                Some(left) => std::thread::park_timeout(left),
            }
        }
    }
}

/// What an arriving caller has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Sync at once.
    Lead,
    /// Wait until woken.
    Follow,
    /// Wait until woken, but ask again at this time, because no other caller will.
    Watch(Instant),
}

/// The callers that wait for the next sync.
#[derive(Debug)]
pub(super) struct SyncQueue {
    waiting: Vec<Arc<Waiter>>,
    syncing: bool,
    /// How many callers waited when the last sync ended, whether it covered them or not.
    expected: usize,
    /// The time until which the next sync is delayed for the expected callers.
    until: Option<Instant>,
    /// Whether a caller already has the role [`Role::Watch`].
    has_watcher: bool,
    /// The present limit of the delay; the duration of a sync limits it too.
    delay: Duration,
    /// The smoothed duration of a sync.
    sync_time: Duration,
    syncs: u32,
}

impl SyncQueue {
    pub(super) fn new() -> Self {
        Self {
            waiting: Vec::new(),
            syncing: false,
            expected: 1,
            until: None,
            has_watcher: false,
            delay: MAX_DELAY,
            sync_time: Duration::ZERO,
            syncs: 0,
        }
    }

    /// The role of a caller that arrives, or that was woken to ask again.
    pub(super) fn role(&mut self, now: impl FnOnce() -> Instant) -> Role {
        if self.syncing {
            return Role::Follow;
        }

        let expects_more = self.waiting.len() + 1 < self.expected;
        let Some(until) = self.until.filter(|until| expects_more && now() < *until) else {
            return Role::Lead;
        };

        if self.has_watcher {
            return Role::Follow;
        }
        self.has_watcher = true;
        Role::Watch(until)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.syncing || !self.waiting.is_empty()
    }

    pub(super) fn join(&mut self, waiter: Arc<Waiter>) {
        self.waiting.push(waiter);
    }

    /// Removes a caller that woke up to ask again.
    pub(super) fn leave(&mut self, waiter: &Arc<Waiter>) {
        self.waiting.retain(|other| !Arc::ptr_eq(other, waiter));
    }

    /// A sync begins. The caller that runs it is not among the waiting ones.
    pub(super) fn begin(&mut self) {
        if self.waiting.len() + 1 >= self.expected {
            self.delay = (self.delay * 2).min(MAX_DELAY);
        } else {
            self.delay /= 2;
        }
        self.syncing = true;
        self.has_watcher = false;
    }

    /// The sync has succeeded up to `durable`. Returns the callers that it covered, and one of the others, which has to
    /// ask again on behalf of the rest.
    pub(super) fn end(
        &mut self,
        durable: Lsn,
        took: Duration,
        now: Instant,
    ) -> (Vec<Arc<Waiter>>, Option<Arc<Waiter>>) {
        self.syncing = false;
        self.expected = self.waiting.len() + 1;

        self.sync_time =
            if self.sync_time.is_zero() { took } else { (self.sync_time * 7 + took) / 8 };
        self.syncs = self.syncs.wrapping_add(1);
        if self.syncs.is_multiple_of(RESET_DELAY_EVERY) {
            self.delay = MAX_DELAY;
        }
        self.until = Some(now + self.delay.min(self.sync_time));

        let mut covered = Vec::new();
        self.waiting.retain(|waiter| {
            let stays = waiter.lsn > durable;
            if !stays {
                covered.push(waiter.clone());
            }
            stays
        });
        (covered, self.pop_oldest())
    }

    /// The sync has failed: every caller has to ask again.
    pub(super) fn fail(&mut self) -> Vec<Arc<Waiter>> {
        self.syncing = false;
        self.has_watcher = false;
        std::mem::take(&mut self.waiting)
    }

    /// Removes the caller that has waited longest; it has to ask again.
    fn pop_oldest(&mut self) -> Option<Arc<Waiter>> {
        if self.waiting.is_empty() { None } else { Some(self.waiting.remove(0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SegmentId;

    fn lsn(offset: u32) -> Lsn {
        Lsn::new(SegmentId(1), offset)
    }

    const SYNC_TIME: Duration = Duration::from_micros(100);

    /// A sync that covers every caller, after `followers` have joined.
    fn sync(queue: &mut SyncQueue, followers: usize, now: Instant) {
        for _ in 0..followers {
            queue.join(Waiter::new(lsn(1)));
        }
        queue.begin();
        let (covered, next) = queue.end(lsn(1), SYNC_TIME, now);
        assert_eq!((covered.len(), next.is_none()), (followers, true));
    }

    #[test]
    fn a_lone_caller_syncs_at_once() {
        let (mut queue, now) = (SyncQueue::new(), Instant::now());
        for _ in 0..3 {
            assert_eq!(queue.role(|| unreachable!("does not look at the clock")), Role::Lead);
            sync(&mut queue, 0, now);
        }
    }

    #[test]
    fn the_last_caller_that_comes_back_leads() {
        let (mut queue, now) = (SyncQueue::new(), Instant::now());
        sync(&mut queue, 3, now);
        assert_eq!(queue.role(|| now), Role::Watch(now + SYNC_TIME));
        queue.join(Waiter::new(lsn(2)));
        for _ in 0..2 {
            assert_eq!(queue.role(|| now), Role::Follow);
            queue.join(Waiter::new(lsn(2)));
        }
        assert_eq!(queue.role(|| now), Role::Lead);
        queue.begin();
        assert_eq!(queue.role(|| now), Role::Follow, "while the disk works");
    }

    #[test]
    fn no_caller_waits_for_others_that_do_not_come_back() {
        let (mut queue, now) = (SyncQueue::new(), Instant::now());
        sync(&mut queue, 3, now);
        assert_eq!(queue.role(|| now + SYNC_TIME), Role::Lead);
        sync(&mut queue, 0, now);
        assert_eq!(queue.role(|| now), Role::Lead);
    }

    #[test]
    fn the_delay_shrinks_when_callers_stay_away_and_is_reset() {
        let (mut queue, now) = (SyncQueue::new(), Instant::now());
        sync(&mut queue, 3, now);
        for _ in 0..8 {
            queue.join(Waiter::new(lsn(2))); // two callers that came back; the others come during the sync
            queue.begin();
            for _ in 0..2 {
                queue.join(Waiter::new(lsn(2)));
            }
            queue.end(lsn(2), SYNC_TIME, now);
        }
        let Role::Watch(until) = queue.role(|| now) else { panic!("some delay is left") };
        assert!(until < now + SYNC_TIME / 8, "{:?}", until - now);
        queue.has_watcher = false;
        while !queue.syncs.is_multiple_of(RESET_DELAY_EVERY) {
            sync(&mut queue, 1, now);
        }
        assert_eq!(queue.role(|| now), Role::Watch(now + SYNC_TIME));
    }

    #[test]
    fn one_of_the_callers_that_were_not_covered_asks_again() {
        let (mut queue, now) = (SyncQueue::new(), Instant::now());
        queue.begin();
        for at in [2, 3, 1] {
            queue.join(Waiter::new(lsn(at)));
        }
        let (covered, next) = queue.end(lsn(1), SYNC_TIME, now);
        assert_eq!(covered.len(), 1);
        let next = next.expect("two are left");
        assert_eq!((next.lsn, queue.waiting.len()), (lsn(2), 1));
        assert!(matches!(queue.role(|| now), Role::Watch(_)), "the next one, which asks again");
    }
}
