//! The threads of a transport: it names and counts them, and stops them together.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::log;

const PAUSE_AFTER_PANIC: Duration = Duration::from_millis(200);

/// The threads that work for one transport, and other threads while they call its handler.
#[derive(Default)]
pub(crate) struct Threads {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    next: u64,
    working: BTreeMap<u64, (String, ThreadId)>,
    stopping: bool,
}

impl Threads {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Starts a thread for one connection, query or snapshot. Fails if the system cannot create one, or if the
    /// transport is stopping.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let threads = Arc::clone(self);
        let label = name.clone();
        // The new thread registers itself. Until then, the entry of the calling thread keeps `stop` waiting.
        let Some(parent) = self.enter(&name) else { return Err(io::ErrorKind::Interrupted.into()) };

        let (ready, registered) = std::sync::mpsc::sync_channel::<()>(1);
        thread::Builder::new().name(name).spawn(move || {
            let guard = threads.enter(&label);
            let _ = ready.send(());
            if guard.is_some() && catch_unwind(AssertUnwindSafe(work)).is_err() {
                log::error!(
                    "the transport's thread {label} has panicked, and only its connection, query or snapshot has ended"
                );
            }
        })?;

        let _ = registered.recv(); // an error means that the thread has ended already
        drop(parent);
        Ok(())
    }

    /// As [`spawn`](Self::spawn), for work that no other thread takes up. After a panic, it begins again (O62).
    pub(crate) fn spawn_lasting(
        self: &Arc<Self>,
        name: String,
        work: impl Fn() + Send + 'static,
    ) -> io::Result<()> {
        let threads = Arc::clone(self);
        let label = name.clone();
        self.spawn(name, move || {
            while catch_unwind(AssertUnwindSafe(&work)).is_err() {
                log::error!("the transport's thread {label} has panicked, and begins again");
                if threads.sleep(PAUSE_AFTER_PANIC) {
                    return;
                }
            }
        })
    }

    /// Registers the current thread until the guard is dropped. `None` if the transport is stopping.
    pub(crate) fn enter(self: &Arc<Self>, name: &str) -> Option<ThreadGuard> {
        let mut state = self.state.lock();
        if state.stopping {
            return None;
        }
        let number = state.next;
        state.next += 1;
        state.working.insert(number, (name.to_owned(), thread::current().id()));
        Some(ThreadGuard { threads: Arc::clone(self), number })
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.state.lock().stopping
    }

    /// Sleeps for `time`, or until the transport stops. Returns whether it is stopping.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let mut state = self.state.lock();
        while !state.stopping && !self.changed.wait_until(&mut state, end).timed_out() {}
        state.stopping
    }

    /// Refuses new threads from now on, and wakes the sleeping ones. Returns `false` if this was called before.
    pub(crate) fn begin_stop(&self) -> bool {
        let first = !std::mem::replace(&mut self.state.lock().stopping, true);
        self.changed.notify_all();
        first
    }

    /// Waits until all other threads have ended, or until `end`. Returns the names of those that have not.
    pub(crate) fn wait(&self, end: Instant) -> Vec<String> {
        let me = thread::current().id();
        let mut state = self.state.lock();
        loop {
            let others = state.working.values().filter(|(_, id)| *id != me);
            let names: Vec<String> = others.map(|(name, _)| name.clone()).collect();
            if names.is_empty() || self.changed.wait_until(&mut state, end).timed_out() {
                return names;
            }
        }
    }
}

/// Keeps a thread registered until it is dropped.
pub(crate) struct ThreadGuard {
    threads: Arc<Threads>,
    number: u64,
}

impl Drop for ThreadGuard {
    fn drop(&mut self) {
        self.threads.state.lock().working.remove(&self.number);
        self.threads.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_wakes_sleepers_and_waits_for_them() {
        let threads = Threads::new();
        let sleeper = Arc::clone(&threads);
        threads
            .spawn("sleeper".into(), move || assert!(sleeper.sleep(Duration::from_mins(1))))
            .expect("a thread");
        assert!(threads.begin_stop());
        assert!(!threads.begin_stop(), "the second stop is not the first");
        assert_eq!(threads.wait(Instant::now() + Duration::from_secs(10)), Vec::<String>::new());
        assert!(threads.spawn("late".into(), || ()).is_err());
        assert!(threads.enter("late").is_none());
    }

    #[test]
    fn lasting_work_begins_again_after_a_panic() {
        let threads = Threads::new();
        let (began, beginnings) = std::sync::mpsc::channel();
        let work = move || {
            began.send(()).expect("awaited");
            panic!("a callback");
        };
        threads.spawn_lasting("fragile".into(), work).expect("a thread");

        for _ in 0..2 {
            beginnings.recv_timeout(Duration::from_secs(10)).expect("it begins");
        }
        threads.begin_stop();
        assert!(threads.wait(Instant::now() + Duration::from_secs(10)).is_empty());
    }

    #[test]
    fn a_thread_that_does_not_end_is_named() {
        let threads = Threads::new();
        let (release, held) = std::sync::mpsc::channel::<()>();
        threads
            .spawn("stubborn".into(), move || {
                let _ = held.recv();
            })
            .expect("a thread");
        threads.begin_stop();
        assert_eq!(threads.wait(Instant::now() + Duration::from_millis(20)), ["stubborn"]);
        drop(release);
        assert!(threads.wait(Instant::now() + Duration::from_secs(10)).is_empty());
    }

    #[test]
    fn stopping_from_within_does_not_wait_for_itself() {
        let threads = Threads::new();
        let inner = Arc::clone(&threads);
        let (told, tell) = std::sync::mpsc::channel();
        threads
            .spawn("self".into(), move || {
                inner.begin_stop();
                let _ = told.send(inner.wait(Instant::now() + Duration::from_secs(10)));
            })
            .expect("a thread");
        assert!(tell.recv().expect("it ends").is_empty());
    }
}
