//! The user's clients, and the history by which their answers are judged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_linearizability::{Call, Limits, SequentialModel, around, follow};

/// How much the search for the fewest calls that contradict each other may take. It has no limit in time, so that the
/// report is the same on a slow machine.
const LIMITS: Limits = Limits { time: Duration::MAX, configurations: 50_000 };

type Operation<T> = <T as SequentialModel>::Operation;
type Answer<T> = <T as SequentialModel>::Answer;
type History<T> = Vec<Call<Operation<T>, Answer<T>>>;

/// Clients of the state machine `M`: what they ask for, how they understand the answers, and the model that says which
/// answers are right.
///
/// The simulator decides when a client asks, and which member. It loses answers, and lets clients give up.
pub trait Clients<M: StateMachine>: 'static {
    /// What the state machine does when its operations come one after the other.
    type Model: SequentialModel;

    /// The model.
    fn model(&self) -> Self::Model;

    /// The next operation of a client that may change the state, and the command to propose for it.
    fn next_write(&self, turn: &mut Turn<'_, Self::Model>) -> (Operation<Self::Model>, Bytes);

    /// What a client is told when its command has been applied with this output.
    fn written(&self, operation: &Operation<Self::Model>, output: M::Output)
    -> Answer<Self::Model>;

    /// The next operation of a client that only reads.
    fn next_read(&self, turn: &mut Turn<'_, Self::Model>) -> Operation<Self::Model>;

    /// What it reads from a member's state machine, once the read is confirmed there.
    fn read(&self, operation: &Operation<Self::Model>, machine: &M) -> Answer<Self::Model>;
}

/// A client's turn to ask for something.
pub struct Turn<'a, T: SequentialModel> {
    /// The number of this operation. No other one of the run has it, so a value made of it tells who wrote it.
    pub number: u64,
    /// What this client was answered last: to compare and swap what it has just read, for example.
    pub last: Option<(&'a T::Operation, &'a T::Answer)>,
    random: &'a mut Random,
}

impl<T: SequentialModel> Turn<'_, T> {
    /// A random number below `limit`, 0 if that is 0; the same for the same seed.
    pub const fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }
}

impl<T: SequentialModel> fmt::Debug for Turn<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Turn")
            .field("number", &self.number)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

/// Makes and records the calls of clients, whatever their model. Each call has a number; times only grow.
pub(crate) trait CallRecorder<M: StateMachine> {
    /// A client calls for a change of the state: the command.
    fn write(&mut self, client: u64, at: Duration, random: &mut Random) -> (u64, Bytes);

    /// A client calls for a read.
    fn read(&mut self, client: u64, at: Duration, random: &mut Random) -> u64;

    fn is_written(&mut self, call: u64, at: Duration, output: M::Output);

    fn is_read(&mut self, call: u64, at: Duration, machine: &M);

    /// The call was refused, and never takes effect.
    fn is_refused(&mut self, call: u64);

    /// Whatever the client was told: the call may still take effect, or never.
    fn is_unknown(&mut self, call: u64);

    /// Whether the order in which the calls took effect explains all answers. If not, the report names the first call
    /// that does not fit; if `in_full`, it names the fewest that no order explains, where they are found. Called once,
    /// at the end.
    fn check_history(&mut self, order: &[u64], in_full: bool) -> Result<(), String>;
}

/// Commands without a model. Their answers are not checked.
pub(crate) struct Unchecked {
    pub(crate) command: Rc<dyn Fn(u64) -> Bytes>,
    pub(crate) calls: u64,
}

impl<M: StateMachine> CallRecorder<M> for Unchecked {
    fn write(&mut self, _: u64, _: Duration, _: &mut Random) -> (u64, Bytes) {
        self.calls += 1;
        (self.calls, (self.command)(self.calls))
    }

    fn read(&mut self, _: u64, _: Duration, _: &mut Random) -> u64 {
        0
    }

    fn is_written(&mut self, _: u64, _: Duration, _: M::Output) {}

    fn is_read(&mut self, _: u64, _: Duration, _: &M) {}

    fn is_refused(&mut self, _: u64) {}

    fn is_unknown(&mut self, _: u64) {}

    fn check_history(&mut self, _: &[u64], _: bool) -> Result<(), String> {
        Ok(())
    }
}

/// The history of clients with a model.
pub(crate) struct CheckedHistory<M: StateMachine, C: Clients<M>> {
    clients: Rc<C>,
    calls: History<C::Model>,
    /// Calls that never take effect.
    refused: BTreeSet<u64>,
    /// The last call of each client that was answered.
    last: BTreeMap<u64, u64>,
}

impl<M: StateMachine, C: Clients<M>> CheckedHistory<M, C> {
    pub(crate) fn new(clients: Rc<C>) -> Self {
        Self { clients, calls: Vec::new(), refused: BTreeSet::new(), last: BTreeMap::new() }
    }

    fn turn<'a>(&'a self, client: u64, random: &'a mut Random) -> Turn<'a, C::Model> {
        let last = self.last.get(&client).map(|call| &self.calls[*call as usize]);
        let last = last.and_then(|call| Some((&call.operation, &call.answered.as_ref()?.1)));
        Turn { number: self.calls.len() as u64, last, random }
    }

    fn note(&mut self, client: u64, called: Duration, operation: Operation<C::Model>) -> u64 {
        self.calls.push(Call { client, operation, called, answered: None });
        self.calls.len() as u64 - 1
    }

    fn answer(&mut self, call: u64, at: Duration, answer: Answer<C::Model>) {
        let noted = &mut self.calls[call as usize];
        noted.answered = Some((at, answer));
        self.last.insert(noted.client, call);
    }
}

impl<M: StateMachine, C: Clients<M>> CallRecorder<M> for CheckedHistory<M, C> {
    fn write(&mut self, client: u64, at: Duration, random: &mut Random) -> (u64, Bytes) {
        let (operation, command) = self.clients.next_write(&mut self.turn(client, random));
        (self.note(client, at, operation), command)
    }

    fn read(&mut self, client: u64, at: Duration, random: &mut Random) -> u64 {
        let operation = self.clients.next_read(&mut self.turn(client, random));
        self.note(client, at, operation)
    }

    fn is_written(&mut self, call: u64, at: Duration, output: M::Output) {
        let answer = self.clients.written(&self.calls[call as usize].operation, output);
        self.answer(call, at, answer);
    }

    fn is_read(&mut self, call: u64, at: Duration, machine: &M) {
        let answer = self.clients.read(&self.calls[call as usize].operation, machine);
        self.answer(call, at, answer);
    }

    fn is_refused(&mut self, call: u64) {
        self.refused.insert(call);
    }

    fn is_unknown(&mut self, call: u64) {
        self.refused.remove(&call);
        self.calls[call as usize].answered = None;
    }

    fn check_history(&mut self, order: &[u64], in_full: bool) -> Result<(), String> {
        let calls = std::mem::take(&mut self.calls).into_iter().zip(0..);
        let calls = calls.filter(|(_, number)| !self.refused.contains(number));
        let (history, numbers): (Vec<_>, Vec<u64>) = calls.unzip();
        let order: Vec<_> =
            order.iter().filter_map(|number| numbers.binary_search(number).ok()).collect();

        let model = self.clients.model();
        let Err(misfit) = follow(&model, &history, &order) else { return Ok(()) };
        if in_full && let Some(found) = around(&model, &history, &misfit, &LIMITS) {
            return Err(found.to_string());
        }
        Err(misfit.in_words(&history))
    }
}
