#![doc = include_str!("../README.md")]
//!
//! # Where to start
//!
//! Implement [`SequentialModel`], record [`Call`]s with the times of one clock, and pass both to [`check`].
//! [`MapModel`] is a ready-made model of a map with reads, writes, compare-and-swap and transactions over several keys.
//!
//! # How it searches
//!
//! The search is depth-first, and remembers the configurations that it has visited, as in the algorithm of Wing, Gong
//! and Lowe (Lowe, *Testing for linearizability*, 2017). Calls on unrelated keys are checked separately. These rules
//! keep the search small:
//!
//! - A call takes effect only when the next answer needs it, directly or through other calls.
//!   [`SequentialModel::precedence`] defines these dependencies.
//! - A read takes effect as soon as the state explains its answer.
//! - A write that is overwritten at once may or may not have happened. The search follows both cases as one.
//! - A call without an answer is left out if no other call saw its effect.
//! - If two configurations have the same state, and one of them has used up fewer calls and has fewer left to explain,
//!   the other is pruned.
//!
//! The worst case remains exponential in the number of concurrent calls on related keys. [`Limits`] bound it: a check
//! that reaches them ends as [`CheckError::OutOfTime`] or [`CheckError::OutOfMemory`], and says nothing about the
//! history. Checking 5000 calls of sixteen clients takes less than a second if transactions join at most two keys, even
//! if a tenth of the calls has no answer (in an unoptimised build). If transactions join four keys, the same share of
//! unanswered calls can leave a history of 2500 calls undecided.
//!
//! If the system reports an order of its own, such as that of a log, pass it to [`check_guess`]. If that order explains
//! all answers, the check takes linear time.
//!
//! To find the calls that contradict each other, the checker discards the answers of the other calls.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

use std::fmt;
use std::hash::Hash;
use std::time::{Duration, Instant};

mod explain;
mod guess;
mod map;
mod misfit;
mod parts;
mod search;

pub use explain::Contradiction;
#[doc(hidden)]
pub use guess::around;
pub use guess::check_guess;
pub use map::{MapAnswer, MapModel, MapOperation};
#[doc(hidden)]
pub use misfit::follow;

use search::{End, OrderSearch};

/// What a state machine does when its operations come one after the other.
pub trait SequentialModel {
    /// The state. The checker keeps and compares many states, so include only what the answers depend on.
    type State: Clone + Eq + Hash;
    /// What a client asks for.
    type Operation: fmt::Debug;
    /// The answer to an operation.
    type Answer: fmt::Debug;
    /// A part of the state, as [`keys`](Self::keys) returns it; `()` if the state has no parts.
    type Key: Eq + Hash;

    /// The state before the first call.
    fn initial(&self) -> Self::State;

    /// The state after `operation`, or `None` if the operation cannot return `answer` in this state. If `answer` is
    /// `None`, the client never got one, and any answer is acceptable.
    fn step(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
        answer: Option<&Self::Answer>,
    ) -> Option<Self::State>;

    /// The correct answer to `operation` in this state, for reports. The default is `None`, which means that the model
    /// cannot tell.
    fn right_answer(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
    ) -> Option<Self::Answer> {
        let _ = (state, operation);
        None
    }

    /// The parts of the state that `operation` reads or writes. An empty list, the default, means the whole state.
    ///
    /// Calls that have no key in common, not even through other calls, are checked in separate groups, each from the
    /// initial state, which is much faster. So an operation must neither read nor change what it does not name here.
    fn keys(&self, operation: &Self::Operation) -> Vec<Self::Key> {
        let _ = operation;
        Vec::new()
    }

    /// Whether `operation`, if this is its answer, leaves *every* state as it is: a read, or a compare-and-swap that
    /// was refused. Returning `false` is never wrong, but makes the search longer.
    fn only_reads(&self, operation: &Self::Operation, answer: Option<&Self::Answer>) -> bool {
        let _ = (operation, answer);
        false
    }

    /// How `earlier` can affect `later`, in any state. The default, [`Precedence::Seen`], is never wrong. A more
    /// precise answer keeps the check from taking exponential time on long histories with many concurrent or unanswered
    /// writes.
    fn precedence(
        &self,
        earlier: Done<'_, Self::Operation, Self::Answer>,
        later: Done<'_, Self::Operation, Self::Answer>,
    ) -> Precedence {
        let _ = (earlier, later);
        Precedence::Seen
    }
}

/// An operation, and its answer if there was one.
pub type Done<'a, O, A> = (&'a O, Option<&'a A>);

/// How an operation can be affected by another that takes effect before it. [`SequentialModel::precedence`] returns
/// this.
///
/// An operation without an answer that leaves the state as it is counts as one that never happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// The later operation may get its answer only because of the earlier one.
    Seen,
    /// The later operation can get its answer without the earlier one too, whatever else has happened. But if the two
    /// are adjacent, their order may decide the resulting state, or the answer of the earlier one.
    Ordered,
    /// As `Ordered`. In addition, if the two operations are possible one right after the other, they are also possible
    /// in the opposite order, and lead to the same state.
    Independent,
    /// As `Ordered`. In addition, the later operation leads to the same state whether or not the earlier one comes
    /// right before it. The earlier one is possible in every state, or has no answer.
    Overwritten,
}

impl Precedence {
    /// Whether the earlier one may have to come right before the later one.
    const fn matters(self) -> bool {
        matches!(self, Self::Seen | Self::Ordered)
    }
}

/// One operation, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<O, A> {
    /// The client; used only in reports.
    pub client: u64,
    /// What was asked for.
    pub operation: O,
    /// The time of the call, or an earlier one: read the clock before the request leaves. All times must come from the
    /// same clock, with any origin.
    pub called: Duration,
    /// The time of the answer, or a later one, and the answer. `None` if the client does not know whether the operation
    /// happened: no answer, a timeout, a lost connection. Leave out calls that certainly had no effect.
    pub answered: Option<(Duration, A)>,
}

impl<O, A> Call<O, A> {
    fn answer(&self) -> Option<&A> {
        self.answered.as_ref().map(|(_, answer)| answer)
    }

    fn answered_at(&self) -> Option<Duration> {
        self.answered.as_ref().map(|(at, _)| *at)
    }

    fn done(&self) -> Done<'_, O, A> {
        (&self.operation, self.answer())
    }

    fn is_answered_before(&self, time: Duration) -> bool {
        self.answered_at().is_some_and(|at| at < time)
    }
}

/// The limits on the time and the memory of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The time for the search. Finding the fewest calls of a contradiction may take as long again.
    pub time: Duration,
    /// The most configurations to remember at once. Each takes about 200 bytes, in addition to the model's states.
    pub configurations: usize,
}

/// A minute, and five million configurations.
impl Default for Limits {
    fn default() -> Self {
        Self { time: Duration::from_mins(1), configurations: 5_000_000 }
    }
}

/// Why a history was not found to be linearizable.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// The history is not linearizable.
    #[error("{0}")]
    Contradiction(Contradiction),
    /// Undecided: the time ran out. Check fewer calls at once, or spread them over more keys.
    #[error(
        "undecided: {calls} calls on keys that belong together were not checked within {time:?}"
    )]
    OutOfTime {
        /// The calls that were being checked.
        calls: usize,
        /// The time that the search was given: [`Limits::time`].
        time: Duration,
    },
    /// Undecided: there were too many configurations. Check fewer calls at once, or spread them over more keys.
    #[error(
        "undecided: {calls} calls on keys that belong together have more than {configurations} configurations"
    )]
    OutOfMemory {
        /// The calls that were being checked.
        calls: usize,
        /// How many configurations the checker could remember: [`Limits::configurations`].
        configurations: usize,
    },
    /// The history is invalid: this call was answered before it was made.
    #[error("call {call} was answered before it was made: take all times from the same clock")]
    Times {
        /// Its index in the history.
        call: usize,
    },
}

/// Checks that some order of the calls explains every answer. The order must respect real time: if one call was
/// answered before another was made, it comes first. The history may be in any order.
///
/// # Errors
/// If there is no such order, or if the check could not decide that within `limits`.
pub fn check<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    limits: &Limits,
) -> Result<(), CheckError> {
    if let Some(call) = history.iter().position(|call| call.is_answered_before(call.called)) {
        return Err(CheckError::Times { call });
    }

    let begun = Instant::now();
    for part in parts::parts(model, history) {
        let mut search = OrderSearch::new(model, history, &part, begun, limits);
        match search.run() {
            End::Explained => {}
            End::Contradiction { call } => {
                let found = explain::contradiction(model, history, &part, call, limits);
                return found.map_or(Ok(()), |found| Err(CheckError::Contradiction(found)));
            }
            End::OutOfTime => {
                return Err(CheckError::OutOfTime { calls: part.len(), time: limits.time });
            }
            End::OutOfMemory => {
                let configurations = limits.configurations;
                return Err(CheckError::OutOfMemory { calls: part.len(), configurations });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
