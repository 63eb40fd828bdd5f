//! A oneshot channel for results, for which a thread can wait, and which any executor can await.
//!
//! It consists of one lock, one condition variable and one waker, and needs no runtime. A waiter always resolves (O29),
//! because dropping a [`Resolver`] resolves its [`Pending`] with [`Abandoned::abandoned`].

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::{io, thread};

use oarlock_core::driver::after;
use parking_lot::{Condvar, Mutex};

/// How long after its deadline a waiting thread gives up.
const GRACE: Duration = Duration::from_secs(1);

mod abandoned;
pub use abandoned::Abandoned;

/// The pending result of a request. Block on it with [`wait`](Self::wait), or `.await` it.
///
/// It always resolves: with the result, a refusal, or an error that says that the outcome is unknown. Dropping it
/// discards the answer, but does not cancel the request.
///
/// [`wait`](Self::wait) also returns when the node thread itself is blocked, which can happen in a cluster of one,
/// where it writes to disk. A future has no clock, so use the executor's timeout in that situation.
#[derive(Debug)]
#[must_use = "the request continues, but its result is lost"]
pub struct Pending<T, E> {
    slot: Arc<Slot<Result<T, E>>>,
    deadline: Option<Instant>,
}

#[derive(Debug)]
struct Slot<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

#[derive(Debug)]
struct State<T> {
    value: Option<T>,
    waker: Option<Waker>,
}

/// The sending side of a [`Pending`]. Dropped without an answer, it resolves with [`Abandoned::abandoned`].
#[derive(Debug)]
#[must_use = "dropping it abandons the request"]
pub struct Resolver<T, E: Abandoned> {
    slot: Option<Arc<Slot<Result<T, E>>>>,
}

/// A resolver and its pending result, for requests that the owner of nodes answers itself.
pub fn pending<T, E: Abandoned>() -> (Resolver<T, E>, Pending<T, E>) {
    let slot = Arc::new(Slot {
        state: Mutex::new(State { value: None, waker: None }),
        filled: Condvar::new(),
    });
    (Resolver { slot: Some(Arc::clone(&slot)) }, Pending { slot, deadline: None })
}

/// Runs a rare call that blocks on a thread of its own. `no_thread` makes the error if the system refuses that.
pub fn spawn<T: Send + 'static, E: Abandoned + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
    no_thread: impl FnOnce(io::Error) -> E,
) -> Pending<T, E> {
    let (resolver, pending) = pending();
    let thread = thread::Builder::new().name("oarlock-call".into());
    match thread.spawn(move || resolver.resolve(work())) {
        Ok(_) => pending,
        Err(error) => Pending::ready(Err(no_thread(error))),
    }
}

impl<T, E: Abandoned> Pending<T, E> {
    /// A result that is already known.
    pub(crate) fn ready(result: Result<T, E>) -> Self {
        let (resolver, pending) = pending();
        resolver.resolve(result);
        pending
    }

    /// Sets the deadline for the node's answer.
    pub(crate) fn by(self, deadline: Instant) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// Blocks until there is a result. Every request has a deadline, so this returns. If the node is blocked, for
    /// example in a disk write, it returns a second after the deadline.
    ///
    /// # Errors
    /// The error of the request.
    pub fn wait(self) -> Result<T, E> {
        let give_up = self.deadline.and_then(|deadline| deadline.checked_add(GRACE));
        let mut state = self.slot.state.lock();
        loop {
            if let Some(value) = state.value.take() {
                return value;
            }
            match give_up {
                None => self.slot.filled.wait(&mut state),
                Some(give_up) => {
                    let waited = self.slot.filled.wait_until(&mut state, give_up);
                    if waited.timed_out() && state.value.is_none() {
                        return Err(E::overdue());
                    }
                }
            }
        }
    }
}

impl<T, E> Pending<T, E> {
    /// Blocks for at most `timeout`.
    ///
    /// # Errors
    /// There is no result yet. The error contains the pending result, so that you can wait for it again.
    pub fn wait_timeout(self, timeout: Duration) -> Result<Result<T, E>, Self> {
        let deadline = after(timeout);
        let mut state = self.slot.state.lock();
        loop {
            if let Some(value) = state.value.take() {
                return Ok(value);
            }
            let waited = self.slot.filled.wait_until(&mut state, deadline);
            if waited.timed_out() && state.value.is_none() {
                drop(state);
                return Err(self);
            }
        }
    }

    /// Whether there is a result, so that waiting would not block.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.slot.state.lock().value.is_some()
    }
}

impl<T, E> Future for Pending<T, E> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.slot.state.lock();
        match state.value.take() {
            Some(value) => Poll::Ready(value),
            None => {
                state.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T, E: Abandoned> Resolver<T, E> {
    /// Whether the [`Pending`] still exists. If it does not, nobody can see the result.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.slot.as_ref().is_some_and(|slot| Arc::strong_count(slot) > 1)
    }

    /// Resolves the [`Pending`].
    pub fn resolve(mut self, result: Result<T, E>) {
        self.fill(result);
    }

    fn fill(&mut self, result: Result<T, E>) {
        let Some(slot) = self.slot.take() else { return };
        let waker = {
            let mut state = slot.state.lock();
            state.value = Some(result);
            slot.filled.notify_all();
            state.waker.take()
        };

        if let Some(waker) = waker {
            // The waker is the caller's code, and must not end the thread that resolves (O62).
            drop(catch_unwind(AssertUnwindSafe(|| waker.wake())));
        }
    }
}

impl<T, E: Abandoned> Drop for Resolver<T, E> {
    fn drop(&mut self) {
        self.fill(Err(E::abandoned()));
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;
    use std::thread;

    use super::*;

    #[derive(Debug, PartialEq, Eq)]
    struct Lost;

    impl Abandoned for Lost {
        fn abandoned() -> Self {
            Self
        }

        fn overdue() -> Self {
            Self
        }
    }

    #[test]
    fn a_thread_gets_what_another_resolves() {
        let (resolver, pending) = pending::<u32, Lost>();
        let thread = thread::spawn(move || pending.wait());
        resolver.resolve(Ok(7));
        assert_eq!(thread.join().expect("the waiter does not panic"), Ok(7));
    }

    #[test]
    fn a_lost_resolver_resolves() {
        let (resolver, pending) = pending::<u32, Lost>();
        drop(resolver);
        let told = pending.wait_timeout(Duration::from_secs(20)).expect("it resolves");
        assert_eq!(told, Err(Lost));
    }

    #[test]
    fn whoever_waits_gives_up_some_time_after_the_deadline() {
        let (_resolver, pending) = pending::<u32, Lost>();
        let long_over = Instant::now() - Duration::from_millis(990);
        assert_eq!(pending.by(long_over).wait(), Err(Lost));
    }

    #[test]
    fn a_timeout_gives_the_pending_back() {
        let (resolver, pending) = pending::<u32, Lost>();
        let pending = pending.wait_timeout(Duration::from_millis(1)).expect_err("nothing is there");
        resolver.resolve(Ok(1));
        assert!(pending.is_ready());
        assert_eq!(pending.wait_timeout(Duration::ZERO).expect("it is there"), Ok(1));
    }

    #[test]
    fn an_executor_is_woken() {
        struct Flag(Mutex<bool>);
        impl Wake for Flag {
            fn wake(self: Arc<Self>) {
                *self.0.lock() = true;
            }
        }
        let flag = Arc::new(Flag(Mutex::new(false)));
        let waker = Waker::from(Arc::clone(&flag));
        let (resolver, mut pending) = pending::<u32, Lost>();
        let mut cx = Context::from_waker(&waker);
        assert!(Pin::new(&mut pending).poll(&mut cx).is_pending());
        resolver.resolve(Ok(3));
        assert!(*flag.0.lock());
        assert_eq!(Pin::new(&mut pending).poll(&mut cx), Poll::Ready(Ok(3)));
    }
}
