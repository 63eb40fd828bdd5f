//! The search for an order of the calls that explains every answer.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::{Call, Done, Limits, Precedence, SequentialModel};

/// A call, as it takes part in one search: with an answer or without, whatever the history has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    /// Its index in the history.
    pub(super) call: usize,
    pub(super) called: Duration,
    pub(super) answered: Option<Duration>,
}

/// How a search ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// There is an order.
    Explained,
    /// No order explains the answers up to that of this place in the history. The answers before it can be explained.
    Contradiction {
        call: usize,
    },
    OutOfTime,
    OutOfMemory,
}

/// A node of the search, in which all answers before `answers[next]` are explained.
///
/// An open write that is in neither `must` nor `used` is optional: it may take effect later, or count as overwritten at
/// once. A configuration makes another with the same `next` and `state` redundant if both of its lists are subsets of
/// the other's.
#[derive(Clone, Debug)]
struct Configuration {
    /// Index into `answers`.
    next: usize,
    /// Number of the state.
    state: u32,
    /// Calls that were made and have to be explained before their answer; sorted.
    must: Vec<u32>,
    /// Calls that took effect, and cannot again: those still to be answered, and those that never are; sorted.
    used: Vec<u32>,
    /// The state before the last call, if that call has no answer and removed no call from `must`. A call that gives
    /// the same state from there as from here is skipped here.
    via: Option<u32>,
}

/// The lists `must` and `used` of a configuration.
type Lists = (Vec<u32>, Vec<u32>);

/// One search. Calls are known by their index in `calls`.
pub(super) struct OrderSearch<'a, M: SequentialModel> {
    model: &'a M,
    history: &'a [Call<M::Operation, M::Answer>],
    begun: Instant,
    limits: &'a Limits,
    calls: Vec<Part>,
    reads: Vec<bool>,
    /// The calls that were answered, in the order of their answers.
    answers: Vec<u32>,
    /// For each answer: the calls that were made before it and after the answer before.
    new: Vec<Vec<u32>>,
    /// For each answer: the writes that were called before it and not answered before it, the next answer first.
    open: Vec<Vec<u32>>,
    /// Calls without an answer, in the order in which they were made; for each answer how many of them came before it.
    unanswered: Vec<u32>,
    unanswered_before: Vec<usize>,
    /// For each call, the calls without an answer that may be needed right before it, computed on first use.
    helpers: Vec<Option<Rc<[u32]>>>,
    states: Vec<Rc<M::State>>,
    numbers: HashMap<Rc<M::State>, u32>,
    /// A cache of the model's steps, by state and call.
    steps: HashMap<(u32, u32), Option<u32>>,
    /// The lists `must` and `used` with which a place and a state were visited.
    visited: HashMap<(usize, u32), Vec<Lists>>,
    configurations: usize,
    furthest: usize,
    tasks: Vec<Configuration>,
}

impl<'a, M: SequentialModel> OrderSearch<'a, M> {
    pub(super) fn new(
        model: &'a M,
        history: &'a [Call<M::Operation, M::Answer>],
        part: &[Part],
        begun: Instant,
        limits: &'a Limits,
    ) -> Self {
        let (mut calls, unanswered): (Vec<Part>, Vec<Part>) =
            part.iter().partition(|part| part.answered.is_some());
        calls.extend(seen(model, history, &calls, unanswered));
        calls.sort_by_key(|call| call.called);
        let reads: Vec<bool> = calls.iter().map(|call| only_reads(model, history, call)).collect();

        let all = 0..calls.len() as u32;
        let time = |call: &u32| calls[*call as usize].answered;
        let (mut answers, unanswered): (Vec<u32>, Vec<u32>) =
            all.partition(|call| time(call).is_some());
        answers.sort_by_key(time);
        let mut rank = vec![usize::MAX; calls.len()];
        for (at, &call) in answers.iter().enumerate() {
            rank[call as usize] = at;
        }

        let mut open = vec![Vec::new(); answers.len()];
        let mut new = vec![Vec::new(); answers.len()];
        for &call in &answers {
            // A call and an answer at the same time have no known order, so they overlap.
            let called = calls[call as usize].called;
            let from = answers.partition_point(|answer| time(answer) < Some(called));
            new[from].push(call);
            if !reads[call as usize] {
                for open in &mut open[from..=rank[call as usize]] {
                    open.push(call);
                }
            }
        }

        let called_before = answers.iter().map(|answer| {
            unanswered.partition_point(|&call| Some(calls[call as usize].called) <= time(answer))
        });
        let unanswered_before = called_before.collect();

        Self {
            model,
            history,
            begun,
            limits,
            reads,
            answers,
            new,
            open,
            unanswered,
            unanswered_before,
            helpers: vec![None; calls.len()],
            calls,
            states: Vec::new(),
            numbers: HashMap::new(),
            steps: HashMap::new(),
            visited: HashMap::new(),
            configurations: 0,
            furthest: 0,
            tasks: Vec::new(),
        }
    }

    pub(super) fn run(&mut self) -> End {
        if self.answers.is_empty() {
            return End::Explained;
        }

        let state = self.number(self.model.initial());
        let mut first =
            Configuration { next: 0, state, must: Vec::new(), used: Vec::new(), via: None };
        self.meet(&mut first);

        let mut explained = self.arrive(first);
        while !explained {
            if self.begun.elapsed() > self.limits.time {
                return End::OutOfTime;
            }
            if self.configurations > self.limits.configurations {
                return End::OutOfMemory;
            }
            let Some(from) = self.tasks.pop() else {
                let call = self.answers[self.furthest] as usize;
                return End::Contradiction { call: self.calls[call].call };
            };
            explained = self.go_on(&from);
        }
        End::Explained
    }

    /// Takes every step from here that the next answer may need.
    fn go_on(&mut self, from: &Configuration) -> bool {
        let next = self.answers[from.next];
        let below = self.tasks.len();
        let mut explained = false;
        if from.must.binary_search(&next).is_err() {
            // It may have been overwritten at once. Or it takes effect.
            let mut to = from.clone();
            explained = !self.advance(&mut to) || self.arrive(to);
        }

        for call in self.needed(from, next) {
            if explained {
                break;
            }
            let Some(state) = self.step(from.state, call) else { continue };
            let is_answered = self.calls[call as usize].answered.is_some();
            let is_useless = !is_answered && state == from.state;
            if is_useless || from.via.is_some_and(|via| self.step(via, call) == Some(state)) {
                continue;
            }

            let mut to = Configuration { state, via: None, ..from.clone() };
            if let Err(place) = to.used.binary_search(&call) {
                to.used.insert(place, call);
            }
            let before = to.must.len();
            to.must.retain(|&other| other != call && !self.is_settled(other, call, state));
            to.via = (!is_answered && to.must.len() == before).then_some(from.state);
            explained = self.arrive(to);
        }

        self.tasks[below..].reverse(); // the first is tried first
        explained
    }

    /// Whether a call needs nothing more once `by` has taken effect and led to `state`.
    fn is_settled(&mut self, call: u32, by: u32, state: u32) -> bool {
        if self.reads[call as usize] {
            self.step(state, call).is_some()
        } else {
            self.precedence(call, by) == Precedence::Overwritten
        }
    }

    /// The writes that may have to take effect before the answer of `next`: that call itself, and the calls that affect
    /// it directly or indirectly. All other calls can take effect later.
    fn needed(&mut self, from: &Configuration, next: u32) -> Vec<u32> {
        let mut needed = vec![next];
        let mut looked = 0;
        let open = std::mem::take(&mut self.open[from.next]);
        let before = self.unanswered_before[from.next];
        let latest = before.checked_sub(1).map(|last| self.unanswered[last]);

        while let Some(&later) = needed.get(looked) {
            looked += 1;
            let writes = open.iter().filter(|call| from.used.binary_search(call).is_err());
            let reads = from.must.iter().filter(|call| self.reads[**call as usize]);
            for &call in writes.chain(reads) {
                if !needed.contains(&call) && self.precedence(call, later).matters() {
                    needed.push(call);
                }
            }
            for &call in &*self.helpers(later) {
                let is_called = latest.is_some_and(|latest| call <= latest);
                if is_called && from.used.binary_search(&call).is_err() && !needed.contains(&call) {
                    needed.push(call);
                }
            }
        }

        self.open[from.next] = open;
        needed.retain(|call| !self.reads[*call as usize]);
        needed
    }

    /// The calls without an answer that may be needed right before this one.
    fn helpers(&mut self, later: u32) -> Rc<[u32]> {
        if let Some(known) = &self.helpers[later as usize] {
            return Rc::clone(known);
        }
        let others = self.unanswered.iter().copied().filter(|&call| call != later);
        let helpers: Rc<[u32]> =
            others.filter(|&call| self.precedence(call, later).matters()).collect();
        self.helpers[later as usize] = Some(Rc::clone(&helpers));
        helpers
    }

    /// Advances a configuration past the answers that it already explains, and queues it unless it is redundant.
    /// Returns whether every answer is explained.
    fn arrive(&mut self, mut to: Configuration) -> bool {
        while self.explains_next(&to) {
            let goes_on = self.advance(&mut to);
            if !goes_on {
                return true;
            }
        }
        self.furthest = self.furthest.max(to.next);

        let lists = self.visited.entry((to.next, to.state)).or_default();
        let new = (to.must.clone(), to.used.clone());
        if !lists.iter().any(|visited| covers(visited, &new)) {
            let before = lists.len();
            lists.retain(|visited| !covers(&new, visited));
            lists.push(new);
            self.configurations = self.configurations + lists.len() - before;
            self.tasks.push(to);
        }
        false
    }

    /// Whether the next answer needs no further step in `configuration`.
    fn explains_next(&self, configuration: &Configuration) -> bool {
        let next = self.answers[configuration.next];
        if configuration.must.binary_search(&next).is_ok() {
            return false;
        }
        self.reads[next as usize] || configuration.used.binary_search(&next).is_ok()
    }

    /// Goes on after the next answer; false if that was the last.
    fn advance(&mut self, to: &mut Configuration) -> bool {
        let next = self.answers[to.next];
        if let Ok(place) = to.used.binary_search(&next) {
            to.used.remove(place);
        }
        to.next += 1;
        to.via = None;
        let goes_on = to.next < self.answers.len();
        if goes_on {
            self.meet(to);
        }
        goes_on
    }

    /// Adds the calls that were made since the last answer, except for reads that the state explains.
    fn meet(&mut self, to: &mut Configuration) {
        let new = std::mem::take(&mut self.new[to.next]);
        for &call in &new {
            let is_explained = self.reads[call as usize] && self.step(to.state, call).is_some();
            if !is_explained && let Err(place) = to.must.binary_search(&call) {
                to.must.insert(place, call);
            }
        }
        self.new[to.next] = new;
    }

    fn precedence(&self, earlier: u32, later: u32) -> Precedence {
        let earlier = done(self.history, &self.calls[earlier as usize]);
        let later = done(self.history, &self.calls[later as usize]);
        self.model.precedence(earlier, later)
    }

    /// The state after a call, if that explains its answer.
    fn step(&mut self, state: u32, call: u32) -> Option<u32> {
        if let Some(&known) = self.steps.get(&(state, call)) {
            return known;
        }

        let before = Rc::clone(&self.states[state as usize]);
        let (operation, answer) = done(self.history, &self.calls[call as usize]);
        let after = self.model.step(&before, operation, answer);
        let after = after.map(|after| self.number(after));

        if self.steps.len() >= self.limits.configurations {
            self.steps.clear();
        }
        self.steps.insert((state, call), after);
        after
    }

    fn number(&mut self, state: M::State) -> u32 {
        if let Some(&number) = self.numbers.get(&state) {
            return number;
        }
        let number = self.states.len() as u32;
        let state = Rc::new(state);
        self.states.push(Rc::clone(&state));
        self.numbers.insert(state, number);
        number
    }
}

/// The unanswered calls whose effect another call saw, directly or indirectly. The rest count as never having happened.
fn seen<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    answered: &[Part],
    mut unanswered: Vec<Part>,
) -> Vec<Part> {
    unanswered.retain(|call| !model.only_reads(&history[call.call].operation, None));
    let mut seen: Vec<Part> = Vec::new();
    let mut looked = 0;
    while let Some(later) = answered.iter().chain(&seen).nth(looked).copied() {
        looked += 1;
        let later = done(history, &later);
        let (new, rest) = unanswered
            .into_iter()
            .partition(|call| model.precedence(done(history, call), later) == Precedence::Seen);
        unanswered = rest;
        seen.extend::<Vec<Part>>(new);
    }
    seen
}

/// An operation and its answer, unless that is missing or forgotten.
fn done<'a, O, A>(history: &'a [Call<O, A>], part: &Part) -> Done<'a, O, A> {
    let call = &history[part.call];
    (&call.operation, call.answer().filter(|_| part.answered.is_some()))
}

fn only_reads<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    part: &Part,
) -> bool {
    let (operation, answer) = done(history, part);
    model.only_reads(operation, answer)
}

/// Whether a configuration with the lists `one` makes one with `other` redundant.
fn covers(one: &Lists, other: &Lists) -> bool {
    is_subset(&one.0, &other.0) && is_subset(&one.1, &other.1)
}

/// Whether one sorted list is a subset of another.
fn is_subset(one: &[u32], other: &[u32]) -> bool {
    let mut rest = other.iter();
    one.len() <= other.len() && one.iter().all(|call| rest.by_ref().any(|other| other == call))
}
