//! The thread `oarlock-wait`, which completes the calls that wait for the state, for leadership, or for a fenced
//! command. It starts with the first of them, sleeps until something changes, and then looks at all of them.
//! A new one alone is looked at by itself.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Instant;

use oarlock_raftnode::error::WaitError;
use oarlock_raftnode::status::{NodeEvent, Subscription};
use oarlock_raftnode::{NodeEnd, NodeHandle, Pending};
use parking_lot::Mutex;

use crate::findings::Difference;
use crate::{Call, Error};

/// What a task knows when it is polled.
pub(crate) struct Turn<'a> {
    /// Wakes the thread.
    pub(crate) context: Context<'a>,
    /// The term in which this member leads, with all earlier commands applied, unless its state differs (V13).
    pub(crate) leads_in: Option<u64>,
    pub(crate) end: Option<NodeEnd>,
    pub(crate) now: Instant,
    /// Set by a task that has yet to act, so that it outlives its dropped call.
    pub(crate) has_work_left: bool,
}

impl<'a> Turn<'a> {
    fn new(waker: &'a Waker) -> Self {
        let context = Context::from_waker(waker);
        Self { context, leads_in: None, end: None, now: Instant::now(), has_work_left: false }
    }
}

struct Task {
    /// Returns true when the task is over.
    poll: Box<dyn FnMut(&mut Turn<'_>) -> bool + Send>,
    deadline: Option<Instant>,
}

pub(crate) struct Waits(Arc<Inbox>);

struct Inbox {
    difference: Arc<Difference>,
    /// The tasks that the thread has yet to take, and the member's end once the thread has seen it.
    new: Mutex<(Vec<Task>, Option<NodeEnd>)>,
    thread: OnceLock<Thread>,
    /// Set before a task first reads the state. So a later change of the state sees it, through the state's lock.
    has_tasks: AtomicBool,
    /// Whether anything but the arrival of a task has happened since the thread last looked at all.
    has_changed: AtomicBool,
}

impl Inbox {
    fn unpark(&self) {
        self.thread.get().inspect(|thread| thread.unpark());
    }

    fn note_change(&self) {
        self.has_changed.store(true, Ordering::SeqCst);
        self.unpark();
    }
}

impl Wake for Inbox {
    fn wake(self: Arc<Self>) {
        self.note_change();
    }
}

impl Waits {
    pub(crate) fn new(difference: Arc<Difference>) -> Self {
        Self(Arc::new(Inbox {
            difference,
            new: Mutex::default(),
            thread: OnceLock::new(),
            has_tasks: false.into(),
            has_changed: false.into(),
        }))
    }

    /// The state or its version has changed.
    pub(crate) fn wake(&self) {
        if self.0.has_tasks.load(Ordering::SeqCst) {
            self.0.note_change();
        }
    }

    /// Calls `poll` after each change, until it has a result, the member ends, `deadline` passes, or the call is
    /// dropped.
    pub(crate) fn add<R: Send + 'static, T: Send + 'static>(
        &self,
        node: &NodeHandle<R>,
        deadline: Option<Instant>,
        mut poll: impl FnMut(&mut Turn<'_>) -> Option<Result<T, Error>> + Send + 'static,
    ) -> Call<T> {
        let (resolver, call) = Call::new();
        let mut resolver = Some(resolver);
        let mut poll = Box::new(move |turn: &mut Turn<'_>| {
            let is_late = deadline.is_some_and(|deadline| deadline <= turn.now);
            let result = poll(turn)
                .or_else(|| Some(Err(Error::ended(turn.end.clone()?))))
                .or_else(|| is_late.then_some(Err(Error::Wait(WaitError::TimedOut))));
            match (result, resolver.take()) {
                (Some(result), Some(resolver)) => resolver.resolve(result),
                (_, waiting) => {
                    resolver =
                        waiting.filter(|resolver| resolver.is_awaited() || turn.has_work_left);
                }
            }
            turn.has_work_left = false;
            resolver.is_none()
        });

        let mut new = self.0.new.lock();
        if let Some(end) = new.1.clone() {
            drop(new);
            (*poll)(&mut Turn { end: Some(end), ..Turn::new(Waker::noop()) });
            return call;
        }

        if self.0.thread.get().is_none() {
            let inbox = Arc::clone(&self.0);
            let events = node.subscribe();
            let end = node.until_end();
            let thread = thread::Builder::new().name("oarlock-wait".into());
            match thread.spawn(move || run(&inbox, events, end)) {
                Ok(thread) => self.0.thread.get_or_init(|| thread.thread().clone()),
                Err(error) => return Call::failed(Error::Thread(error)),
            };
        }

        new.0.push(Task { poll, deadline });
        drop(new);
        self.0.unpark();
        call
    }
}

fn run(inbox: &Arc<Inbox>, mut events: Subscription, mut end: Pending<NodeEnd, WaitError>) {
    let waker = Waker::from(Arc::clone(inbox));
    let mut turn = Turn::new(&waker);
    let mut tasks = Tasks::default();
    let mut leads_in = None;
    while turn.end.is_none() {
        // Taken first, so that a later change causes another turn.
        let has_changed = inbox.has_changed.swap(false, Ordering::SeqCst);
        while let Poll::Ready(Some(event)) = pin!(events.recv()).poll(&mut turn.context) {
            match event {
                NodeEvent::LeadershipGained { term } => leads_in = Some(term),
                NodeEvent::LeadershipLost { .. } => leads_in = None,
                _ => {}
            }
        }
        if let Poll::Ready(end) = Pin::new(&mut end).poll(&mut turn.context) {
            leads_in = None;
            turn.end = Some(end.unwrap_or(NodeEnd::Stopped));
        }

        let mut new = inbox.new.lock();
        let arrived = std::mem::take(&mut new.0);
        new.1.clone_from(&turn.end);
        drop(new);

        turn.now = Instant::now();
        inbox.has_tasks.store(!tasks.waiting.is_empty() || !arrived.is_empty(), Ordering::SeqCst);
        turn.leads_in = leads_in.filter(|_| !inbox.difference.is_found());
        tasks.poll(arrived, has_changed || turn.end.is_some(), &mut turn);

        match tasks.next_deadline {
            Some(next) => thread::park_timeout(next.saturating_duration_since(Instant::now())),
            None if turn.end.is_none() => thread::park(),
            None => {}
        }
    }
}

/// The tasks of the thread.
#[derive(Default)]
struct Tasks {
    waiting: Vec<Task>,
    next_deadline: Option<Instant>,
    /// How many were left when all were last polled. Once there are twice as many, those of dropped calls are freed.
    last_left: usize,
}

impl Tasks {
    /// Polls the tasks that have `arrived`, and the others if there is a reason.
    fn poll(&mut self, mut arrived: Vec<Task>, has_changed: bool, turn: &mut Turn<'_>) {
        let is_due = self.next_deadline.is_some_and(|next| next <= turn.now);
        if has_changed || is_due || self.waiting.len() > 2 * self.last_left {
            self.next_deadline = poll_each(&mut self.waiting, turn);
            self.last_left = self.waiting.len();
        }

        let next = poll_each(&mut arrived, turn);
        self.next_deadline = self.next_deadline.into_iter().chain(next).min();
        self.waiting.append(&mut arrived);
    }
}

/// Removes the tasks that are over. Returns the first deadline of the others.
fn poll_each(tasks: &mut Vec<Task>, turn: &mut Turn<'_>) -> Option<Instant> {
    // A condition that panics fails its own call, when its task is dropped.
    tasks.retain_mut(|task| !catch_unwind(AssertUnwindSafe(|| (task.poll)(turn))).unwrap_or(true));
    tasks.iter().filter_map(|task| task.deadline).min()
}
