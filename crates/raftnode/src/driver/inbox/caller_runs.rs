//! Caller-runs: the thread that adds an item to the inbox runs an iteration of the event loop itself, in place of
//! waking the node thread (O43).
//!
//! At most one caller runs the loop at a time, and only while the node thread is parked.
//!
//! The caller wakes the node thread if work is left, if a deadline has moved closer, or if the node has to stop.

use std::sync::Weak;
use std::time::Instant;

use super::input::Data;
use super::{Inbox, Queues};

/// A caller starts no iteration while more than this many items are queued. So many justify waking the node thread, and
/// would keep the caller from its own work.
const MAX_ITEMS: usize = 8;
/// The same limit for the entries in the queued messages.
const MAX_ENTRIES: usize = 64;
/// The most iterations that one caller runs in a row.
const MAX_ITERATIONS: usize = 3;

/// Whose thread adds an item, by ascending trust.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Caller {
    /// It may hold a lock that the callbacks of an iteration need.
    User,
    /// The log's writer, or a reader of the TCP transport, which hold no lock of the user's.
    Own,
}

/// The node's event loop, as callers run it.
pub(crate) trait EventLoop: Send + Sync {
    /// Takes everything from the inbox and handles it, without waiting for a disk or a peer. Returns when the node
    /// thread has to wake, or `None` if another thread holds the node.
    fn run_iteration(&self) -> Option<Instant>;
}

impl Queues {
    /// The number of items that need an iteration.
    fn len(&self) -> usize {
        self.control.len() + self.data.len() + self.held.due()
    }

    fn entries(&self) -> usize {
        let entries = |data: &Data| {
            if let Data::Message { message, .. } = data { message.entries.len() } else { 0 }
        };
        self.data.iter().map(entries).sum()
    }
}

impl Inbox {
    /// Lets callers from `least` up run the event loop from now on, whenever the node thread is [parked](Self::park).
    pub(crate) fn enable_caller_runs(&self, event_loop: Weak<dyn EventLoop>, least: Caller) {
        let _ = self.event_loop.set((event_loop, least)); // set here only
    }

    /// Sleeps until `deadline`, or until there is work that no caller runs.
    pub(crate) fn park(&self, deadline: Instant) {
        let mut queues = self.queues.lock();
        let deadline = queues.due.take().map_or(deadline, |due| due.min(deadline));
        queues.parked_until = Some(deadline);
        while queues.parked_until.is_some() && (queues.is_caller_running || queues.len() == 0) {
            if self.arrived.wait_until(&mut queues, deadline).timed_out() {
                break;
            }
        }
        queues.parked_until = None;
    }

    /// Calls `add`, and handles what it has added on this thread if the node thread is parked. The caller holds no
    /// lock.
    pub(crate) fn with_caller_runs<T>(&self, caller: Caller, add: impl FnOnce(&Self) -> T) -> T {
        let mut guard = self.enter(caller);
        let added = add(self);
        if let Some(guard) = &mut guard {
            guard.run_iterations();
        }
        added
    }

    fn enter(&self, caller: Caller) -> Option<CallerGuard<'_>> {
        let (event_loop, _) = self.event_loop.get().filter(|(_, least)| caller >= *least)?;
        let mut queues = self.queues.lock();
        let is_free = queues.parked_until.is_some() && !queues.is_caller_running;
        queues.is_caller_running |= is_free;
        is_free.then(|| CallerGuard { inbox: self, event_loop, wake: None })
    }
}

/// A caller's exclusive right to run the event loop. Arrivals wake nobody until it is dropped.
struct CallerGuard<'a> {
    inbox: &'a Inbox,
    event_loop: &'a Weak<dyn EventLoop>,
    /// When the node thread has to wake, after the last iteration.
    wake: Option<Instant>,
}

impl CallerGuard<'_> {
    fn run_iterations(&mut self) {
        let Some(event_loop) = self.event_loop.upgrade() else { return };
        for _ in 0..MAX_ITERATIONS {
            let queues = self.inbox.queues.lock();
            if queues.parked_until.is_none()
                || queues.len() == 0
                || queues.control.len() + queues.data.len() + queues.held.len() > MAX_ITEMS
                || queues.entries() > MAX_ENTRIES
            {
                return;
            }
            drop(queues);
            let Some(wake) = event_loop.run_iteration() else { return };
            self.wake = Some(wake);
        }
    }
}

impl Drop for CallerGuard<'_> {
    fn drop(&mut self) {
        let mut queues = self.inbox.queues.lock();
        queues.is_caller_running = false;
        if queues.parked_until.is_none() {
            // The node thread may have chosen its next deadline before this caller's iteration.
            queues.due = queues.due.into_iter().chain(self.wake).min();
        }
        let is_earlier =
            self.wake.zip(queues.parked_until).is_some_and(|(wake, until)| wake < until);
        if is_earlier || queues.len() > 0 {
            queues.parked_until = None;
            self.inbox.arrived.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::sync::Arc;
    use std::thread::{self, JoinHandle};
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;
    use crate::driver::inbox::Bursts;

    const HOUR: Duration = Duration::from_hours(1);

    /// A node whose thread sleeps for an hour, and whose iterations call `in_iteration`.
    struct ParkedNode {
        inbox: Inbox,
        /// The number of items of each iteration.
        iterations: Mutex<Vec<usize>>,
        in_iteration: fn(&Inbox) -> Option<Instant>,
    }

    impl EventLoop for ParkedNode {
        fn run_iteration(&self) -> Option<Instant> {
            let mut data = VecDeque::new();
            self.inbox.take(&mut Bursts::default(), &mut VecDeque::new(), &mut data);
            self.iterations.lock().push(data.len());
            (self.in_iteration)(&self.inbox)
        }
    }

    fn park(in_iteration: fn(&Inbox) -> Option<Instant>) -> (Arc<ParkedNode>, JoinHandle<()>) {
        let node = Arc::new(ParkedNode {
            inbox: Inbox::new(100, None),
            iterations: Mutex::default(),
            in_iteration,
        });
        node.inbox.enable_caller_runs(Arc::downgrade(&node) as Weak<dyn EventLoop>, Caller::User);
        let sleeper = Arc::clone(&node);
        let thread = thread::spawn(move || sleeper.inbox.park(Instant::now() + HOUR));
        while node.inbox.queues.lock().parked_until.is_none() {
            thread::yield_now();
        }
        (node, thread)
    }

    fn bring(inbox: &Inbox, items: usize) {
        inbox.with_caller_runs(Caller::User, |inbox| {
            inbox.requests((0..items).map(|_| Data::Campaign))
        });
    }

    fn assert_wakes(thread: &JoinHandle<()>, why: &str) {
        let seconds = if option_env!("OARLOCK_PLANTED").is_some() { 5 } else { 20 };
        let end = Instant::now() + Duration::from_secs(seconds);
        while !thread.is_finished() {
            assert!(Instant::now() < end, "the node thread sleeps on: {why}");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_caller_does_little_work_itself_and_only_while_the_node_thread_sleeps() {
        let (node, thread) = park(|_| Some(Instant::now() + HOUR));
        bring(&node.inbox, 1);
        bring(&node.inbox, MAX_ITEMS);
        assert!(node.inbox.queues.lock().parked_until.is_some());
        assert!(!thread.is_finished());
        bring(&node.inbox, MAX_ITEMS + 1);
        assert_wakes(&thread, "there is much to do");
        node.inbox.take(&mut Bursts::default(), &mut VecDeque::new(), &mut VecDeque::new());
        bring(&node.inbox, 1);
        assert_eq!(*node.iterations.lock(), [1, MAX_ITEMS]);
    }

    #[test]
    fn work_that_a_caller_leaves_wakes_the_node_thread() {
        let (node, thread) = park(|inbox| {
            bring(inbox, 1); // as another thread or a callback would; there is no second running caller
            Some(Instant::now() + HOUR)
        });
        bring(&node.inbox, 1);
        assert_eq!(*node.iterations.lock(), [1; MAX_ITERATIONS]);
        assert_wakes(&thread, "an item is left");
    }

    #[test]
    fn an_earlier_deadline_from_a_caller_wakes_the_node_thread() {
        let (node, thread) = park(|_| Some(Instant::now() + HOUR / 2));
        bring(&node.inbox, 1);
        assert_wakes(&thread, "a deadline would be missed");
    }

    #[test]
    fn a_pass_that_ends_just_before_the_node_thread_sleeps_shortens_the_sleep() {
        let (node, thread) = park(|inbox| {
            inbox.queues.lock().parked_until = None; // as if that thread had woken and run an iteration before this one
            inbox.arrived.notify_one();
            Some(Instant::now())
        });
        bring(&node.inbox, 1);
        assert_wakes(&thread, "it was told to");
        let thread = thread::spawn(move || node.inbox.park(Instant::now() + HOUR));
        assert_wakes(&thread, "the deadline of the pass is forgotten");
    }
}
