//! The queues that the host's threads serve, and the clock that they read.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use oarlock_raftnode::hosted::{Job, JobKind, LogScope};
use parking_lot::{Condvar, Mutex};

use crate::permits::{Permit, Permits};

pub(crate) type Clock = Arc<dyn Fn() -> Instant + Send + Sync>;

/// A FIFO queue. Its users bound its length.
pub(crate) struct Queue<T> {
    /// `None` once it is closed.
    items: Mutex<Option<VecDeque<T>>>,
    arrived: Condvar,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { items: Mutex::new(Some(VecDeque::new())), arrived: Condvar::new() }
    }
}

impl<T> Queue<T> {
    /// Returns `false`, and drops the item, if the queue is closed.
    pub(crate) fn push(&self, item: T) -> bool {
        let mut items = self.items.lock();
        let Some(open) = &mut *items else {
            drop(items); // before the item, whose destructor may push
            return false;
        };
        open.push_back(item);
        drop(items);
        self.arrived.notify_one();
        true
    }

    /// Pushes all items, and wakes one thread. That thread [wakes another](Self::wait) if the queue holds more than its
    /// share.
    pub(crate) fn push_all(&self, mut all: impl Iterator<Item = T>) {
        if let Some(items) = self.items.lock().as_mut() {
            items.extend(&mut all);
        }
        all.for_each(drop); // if the queue is closed
        self.arrived.notify_one();
    }

    pub(crate) fn pop(&self) -> Option<T> {
        self.items.lock().as_mut()?.pop_front()
    }

    pub(crate) fn len(&self) -> usize {
        self.items.lock().as_ref().map_or(0, VecDeque::len)
    }

    /// Takes the first item that `is_wanted`.
    pub(crate) fn pop_first(&self, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
        let mut items = self.items.lock();
        let items = items.as_mut()?;
        items.remove(items.iter().position(is_wanted)?)
    }

    /// Waits until the queue has an item, which another thread may still take first. Returns `false` once the queue is
    /// closed. If the queue holds more than the caller's `share` of items, another thread is woken.
    pub(crate) fn wait(&self, share: usize) -> bool {
        let mut items = self.items.lock();
        while items.as_ref().is_some_and(VecDeque::is_empty) {
            self.arrived.wait(&mut items);
        }
        if items.as_ref().is_some_and(|items| items.len() > share) {
            self.arrived.notify_one();
        }
        items.is_some()
    }

    /// Drops the queued items, and all items that are pushed later.
    pub(crate) fn close(&self) {
        let items = self.items.lock().take();
        self.arrived.notify_all();
        drop(items);
    }
}

/// Work that may block.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) short: Queue<Job>,
    /// Jobs that process, open or destroy a whole state.
    pub(crate) long: Queue<Job>,
}

/// Submits and counts one member's jobs. The member's files and data may be reused only when no job is left.
pub(crate) struct MemberJobs {
    jobs: Arc<Jobs>,
    /// Each job holds a permit.
    permits: Permits,
}

impl MemberJobs {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Self {
        Self { jobs: Arc::clone(jobs), permits: Permits::default() }
    }

    /// Returns `false`, and drops the job, if the host has stopped.
    pub(crate) fn spawn(&self, kind: JobKind, job: impl FnOnce() + Send + 'static) -> bool {
        let is_long = matches!(kind, JobKind::Snapshot | JobKind::Fingerprint);
        let queue = if is_long { &self.jobs.long } else { &self.jobs.short };
        let permit = self.enter();
        let scope = LogScope::current();
        queue.push(Box::new(move || {
            let _scope = scope.map(LogScope::enter);
            job();
            drop(permit);
        }))
    }

    /// Counts work on the calling thread as a job, until the result is dropped.
    pub(crate) fn enter(&self) -> Permit {
        self.permits.acquire()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.permits.in_use() == 0
    }
}
