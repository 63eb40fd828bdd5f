//! A linearizability checker: whether the answers that clients got can be those of one copy of the state, where each
//! operation takes effect at one instant between its call and its answer.
//!
//! Clients note what they call and what they are answered, with the times of one clock, as [`Call`]s. A
//! [`SequentialModel`] says what the state machine does when one client alone uses it. [`check`] looks for an order of
//! the calls that explains every answer. If there is none, it names the fewest calls that contradict each other.
//!
//! ```
//! use std::time::Duration;
//! use oarlock_linearizability::{
//!     Call, CheckError, Limits, SequentialModel, check,
//! };
//!
//! /// A counter: `Some(n)` adds `n`, `None` reads. Both answer the sum.
//! struct Counter;
//! impl SequentialModel for Counter {
//!     type State = u64;
//!     type Operation = Option<u64>;
//!     type Answer = u64;
//!     type Key = ();
//!     fn initial(&self) -> u64 {
//!         0
//!     }
//!     fn step(&self, sum: &u64, add: &Option<u64>, answer: Option<&u64>) -> Option<u64> {
//!         let sum = sum + add.unwrap_or(0);
//!         answer.is_none_or(|answer| *answer == sum).then_some(sum)
//!     }
//! }
//!
//! let ms = Duration::from_millis;
//! let mut history = vec![
//!     Call { client: 1, operation: Some(2), called: ms(0), answered: Some((ms(5), 2)) },
//!     Call { client: 2, operation: None, called: ms(1), answered: Some((ms(3), 0)) },
//!     // This client never got an answer. Its 5 may be added at any later time, or never.
//!     Call { client: 3, operation: Some(5), called: ms(4), answered: None },
//!     Call { client: 2, operation: None, called: ms(6), answered: Some((ms(7), 7)) },
//! ];
//! assert!(check(&Counter, &history, &Limits::default()).is_ok());
//!
//! // Now a read that does not know of the 2 any more, which an earlier read did.
//! history.push(Call { client: 4, operation: None, called: ms(8), answered: Some((ms(9), 5)) });
//! match check(&Counter, &history, &Limits::default()) {
//!     Err(CheckError::Contradiction(found)) => assert_eq!(found.calls, [3, 4], "{found}"),
//!     other => panic!("{other:?}"),
//! }
//! ```
//!
//! [`MapModel`] is a ready model of a map with reads, writes, compare-and-swap and transactions over several keys.
//!
//! # How it searches
//!
//! Depth first, with the memory of visited configurations of Wing, Gong and Lowe (Lowe, *Testing for linearizability*,
//! 2017). Calls on keys that have nothing to do with each other are checked apart. These rules keep the search small:
//!
//! - A call takes effect only when the next answer needs it, directly or by way of others. What needs what is said by
//!   [`SequentialModel::precedence`].
//! - A read takes effect as soon as the state explains its answer.
//! - A write that is overwritten at once may have happened or not; both are followed as one.
//! - A call without an answer whose effect nobody saw is left out.
//! - Of two configurations with the same state, one that has used up fewer calls, and still has to explain fewer, makes
//!   the other needless.
//!
//! The worst case remains exponential in the number of concurrent calls on keys that belong together. [`Limits`] bound
//! it: a check that reaches them ends as [`CheckError::OutOfTime`] or [`CheckError::OutOfMemory`], and says nothing
//! about the history. The 5000 calls of sixteen clients take less than a second if transactions join at most two keys,
//! even if a tenth of the calls has no answer (in an unoptimised build). If transactions join four keys, so many
//! unanswered calls can leave 2500 calls undecided.
//!
//! If the system reports an order of its own, such as that of a log, pass it to [`check_guess`]. If that order explains
//! all answers, the check takes linear time.
//!
//! The calls that contradict each other are found by forgetting the answers of the others.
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
    /// The state. The checker keeps many, and compares them: no more than what answers depend on.
    type State: Clone + Eq + Hash;
    /// What a client asks for.
    type Operation: fmt::Debug;
    /// The answer to an operation.
    type Answer: fmt::Debug;
    /// What [`keys`](Self::keys) names; `()` if the state has no parts.
    type Key: Eq + Hash;

    /// The state before the first call.
    fn initial(&self) -> Self::State;

    /// The state after `operation`, or `None` if it cannot answer `answer` in this state. Without an answer, the client
    /// never heard of it, and whatever it would have been told is right.
    fn step(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
        answer: Option<&Self::Answer>,
    ) -> Option<Self::State>;

    /// What `operation` has to be answered in this state, for reports. `None`, as by default, if the model cannot tell.
    fn right_answer(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
    ) -> Option<Self::Answer> {
        let _ = (state, operation);
        None
    }

    /// The parts of the state that `operation` reads or writes. None, as by default, means all of it.
    ///
    /// Calls that have no key in common, not even by way of others, are checked apart from each other, each group from
    /// the initial state: that is much faster. So an operation must neither read nor change what it does not name here.
    fn keys(&self, operation: &Self::Operation) -> Vec<Self::Key> {
        let _ = operation;
        Vec::new()
    }

    /// Whether `operation`, if this is its answer, leaves *every* state as it is: a read, or a compare-and-swap that
    /// was refused. To say false is never wrong, but makes the search longer.
    fn only_reads(&self, operation: &Self::Operation, answer: Option<&Self::Answer>) -> bool {
        let _ = (operation, answer);
        false
    }

    /// What `earlier` means for `later`, in whatever state. [`Precedence::Seen`], as by default, is never wrong. What a
    /// model knows better here keeps long histories with many writes at once, or without an answer, from taking
    /// exponential time.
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

/// What it means for an operation that another takes effect before it: what [`SequentialModel::precedence`] says.
///
/// An operation without an answer that leaves the state as it is counts as one that never happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// Perhaps the later one gets its answer only because of the earlier one.
    Seen,
    /// The later one can have its answer without the earlier one, too, whatever else happened. But right after each
    /// other, their order may decide about the state, or about the answer of the earlier one.
    Ordered,
    /// As `Ordered`; and if both are possible right after each other, they are in the other order too, and lead to the
    /// same state.
    Independent,
    /// As `Ordered`; and right after the earlier one, the later one leads to the state to which it leads alone. The
    /// earlier one is possible in every state, or has no answer.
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
    /// The time of the call, or an earlier one: read the clock before the request leaves. All times are of one clock,
    /// with any origin.
    pub called: Duration,
    /// The time of the answer, or a later one, and the answer. `None` if the client does not know whether the operation
    /// happened: no answer, a timeout, a lost connection. Leave out calls that certainly had no effect.
    pub answered: Option<(Duration, A)>,
}

/// How much a check may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The time for the search. Finding the fewest calls of a contradiction may take as long again.
    pub time: Duration,
    /// Configurations to remember at once: each takes about 200 bytes, and states of the model besides.
    pub configurations: usize,
}

/// A minute, and five million configurations.
impl Default for Limits {
    fn default() -> Self {
        Self { time: Duration::from_secs(60), configurations: 5_000_000 }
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
        /// How many it could remember: [`Limits::configurations`].
        configurations: usize,
    },
    /// The history is invalid: this call was answered before it was made.
    #[error("call {call} was answered before it was made: its times are not of one clock")]
    Times {
        /// Its index in the history.
        call: usize,
    },
}

/// Checks that some order of the calls explains every answer: an order in which a call that was answered before another
/// was made comes first. The history may be in any order.
///
/// # Errors
/// If there is none, or if that could not be found out within `limits`.
pub fn check<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    limits: &Limits,
) -> Result<(), CheckError> {
    let backwards =
        |call: &Call<_, _>| call.answered.as_ref().is_some_and(|(at, _)| *at < call.called);
    if let Some(call) = history.iter().position(backwards) {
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
