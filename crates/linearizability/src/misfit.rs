//! The first answer that a known order of the calls does not explain, such as the order of a log.

use std::fmt::Write as _;
use std::time::Duration;

use crate::explain::line;
use crate::{Call, SequentialModel};

/// An answer that an order does not explain.
#[derive(Debug)]
pub struct Misfit<A> {
    /// The call, by its index in the history.
    pub(super) call: usize,
    /// What its answer should have come from: the last changes of its keys, or the call that it should come after.
    pub(super) causes: Vec<usize>,
    wrong: Wrong<A>,
}

#[derive(Debug)]
enum Wrong<A> {
    /// The state gives another answer: this one, if the model can tell.
    Answer(Option<A>),
    /// The order has it before a call that was answered before it was made.
    TooEarly,
    /// The order does not have it.
    Missing,
}

/// Whether this order explains every answer; else the first call that does not fit.
#[doc(hidden)]
pub fn follow<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    order: &[usize],
) -> Result<(), Misfit<M::Answer>> {
    let mut state = model.initial();
    let mut is_left: Vec<bool> = history.iter().map(|call| call.answered.is_some()).collect();
    // Of the calls so far, the one that was made last, and when.
    let mut newest = (Duration::ZERO, 0);
    for (at, &place) in order.iter().enumerate() {
        let call = &history[place];
        if call.is_answered_before(newest.0) {
            return Err(Misfit { call: newest.1, causes: vec![place], wrong: Wrong::TooEarly });
        }
        newest = newest.max((call.called, place));

        let (operation, answer) = call.done();
        let Some(after) = model.step(&state, operation, answer) else {
            let causes = last_changes(model, history, &order[..at], place);
            let wrong = Wrong::Answer(model.right_answer(&state, operation));
            return Err(Misfit { call: place, causes, wrong });
        };
        state = after;
        is_left[place] = false;
    }

    match is_left.iter().position(|is_left| *is_left) {
        Some(call) => Err(Misfit { call, causes: Vec::new(), wrong: Wrong::Missing }),
        None => Ok(()),
    }
}

/// The last of these calls that changed the state, for each key of `call`.
fn last_changes<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
    order: &[usize],
    call: usize,
) -> Vec<usize> {
    let mut state = model.initial();
    let mut changes = Vec::new();
    for &place in order {
        let (operation, answer) = history[place].done();
        let Some(after) = model.step(&state, operation, answer) else { break };
        if after != state {
            changes.push(place);
        }
        state = after;
    }

    let keys = model.keys(&history[call].operation);
    if keys.is_empty() {
        return changes.last().copied().into_iter().collect();
    }
    let mut last = Vec::new();
    for key in keys {
        let change = changes.iter().copied().rfind(|&place| {
            let keys = model.keys(&history[place].operation);
            keys.is_empty() || keys.contains(&key)
        });
        if let Some(place) = change
            && !last.contains(&place)
        {
            last.push(place);
        }
    }
    last
}

impl<A: std::fmt::Debug> Misfit<A> {
    /// What is wrong, if `order` is that of the log, with the calls that show it.
    pub fn in_words<O: std::fmt::Debug>(&self, history: &[Call<O, A>]) -> String {
        let mut text =
            "not linearizable in the order of the log: the last of these calls ".to_owned();
        let _ = match &self.wrong {
            Wrong::Answer(Some(right)) => write!(text, "should be answered with {right:?}"),
            Wrong::Answer(None) => write!(text, "cannot have this answer"),
            Wrong::TooEarly => {
                write!(text, "was made after the other was answered, and does not see it")
            }
            Wrong::Missing => write!(text, "was answered, and the log does not have it"),
        };

        let mut calls = self.causes.clone();
        calls.sort_by_key(|&call| history[call].called);
        for call in calls.into_iter().chain([self.call]) {
            text.push_str(&line(&history[call]));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MapAnswer, MapModel, MapOperation, check};
    use super::*;

    type History = Vec<Call<MapOperation<char, u64>, MapAnswer<u64>>>;

    fn write(client: u64, times: (u64, u64), value: u64) -> History {
        let (called, answered) = (Duration::from_millis(times.0), Duration::from_millis(times.1));
        let operation = MapOperation::Write(vec![('k', Some(value))]);
        vec![Call { client, operation, called, answered: Some((answered, MapAnswer::Written)) }]
    }

    fn read(client: u64, times: (u64, u64), value: Option<u64>) -> History {
        let (called, answered) = (Duration::from_millis(times.0), Duration::from_millis(times.1));
        let answered = Some((answered, MapAnswer::Read(vec![value])));
        vec![Call { client, operation: MapOperation::Read(vec!['k']), called, answered }]
    }

    fn wrong(history: &History, order: &[usize]) -> String {
        let misfit = follow(&MapModel::new(), history, order).expect_err("it does not fit");
        misfit.in_words(history)
    }

    /// Clients cannot tell here, for the read could have come first; the log can.
    #[test]
    fn an_answer_that_another_order_explains_does_not_fit_the_log() {
        let history = [write(1, (0, 1), 5), write(1, (2, 9), 6), read(2, (3, 8), Some(5))].concat();
        check(&MapModel::new(), &history, &Default::default()).expect("some order explains it");
        let text = wrong(&history, &[0, 1, 2]);
        assert!(text.contains("should be answered with Read([Some(6)])"), "{text}");
        assert!(text.contains("Write([('k', Some(6))])"), "{text}");
        assert_eq!(text.lines().count(), 3, "{text}");
    }

    #[test]
    fn a_read_from_the_past_and_a_write_outside_the_log_do_not_fit() {
        let stale = [write(1, (0, 1), 5), read(2, (2, 3), None)].concat();
        assert!(wrong(&stale, &[1, 0]).contains("does not see it"));
        assert!(wrong(&stale, &[]).contains("the log does not have it"));
    }
}
