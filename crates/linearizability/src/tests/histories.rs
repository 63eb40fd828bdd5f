//! Histories of clients of a map: written by hand, and by clients of a map that is right.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Call, MapAnswer, MapOperation};

use super::{Answer, History, Operation};

/// From one millisecond to another.
pub(crate) fn at(called: u64, answered: u64) -> (Duration, Duration) {
    (Duration::from_millis(called), Duration::from_millis(answered))
}

fn call(
    operation: Operation,
    answer: Answer,
    (called, at): (Duration, Duration),
) -> Call<Operation, Answer> {
    Call { client: 0, operation, called, answered: Some((at, answer)) }
}

pub(crate) fn write(key: u8, value: u32, times: (Duration, Duration)) -> Call<Operation, Answer> {
    call(MapOperation::Write(vec![(key, Some(value))]), MapAnswer::Written, times)
}

pub(crate) fn read(
    key: u8,
    value: Option<u32>,
    times: (Duration, Duration),
) -> Call<Operation, Answer> {
    call(MapOperation::Read(vec![key]), MapAnswer::Read(vec![value]), times)
}

pub(crate) fn cas(
    key: u8,
    from: u32,
    to: u32,
    done: bool,
    times: (Duration, Duration),
) -> Call<Operation, Answer> {
    let (expect, write) = (vec![(key, Some(from))], vec![(key, Some(to))]);
    call(MapOperation::Swap { expect, write }, MapAnswer::Swapped(done), times)
}

/// Clients of one map that answers rightly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Simulated {
    pub(crate) clients: u64,
    pub(crate) calls: usize,
    pub(crate) keys: u8,
    /// Operations on two keys take both from a group of so many.
    pub(crate) together: u8,
    /// Of a hundred calls, how many get no answer; about half of those take effect, some of them late.
    pub(crate) unanswered: u8,
    /// Values are below this; with `u32::MAX`, no two writes write the same.
    pub(crate) values: u32,
}

impl Simulated {
    pub(crate) fn history(&self, rng: &mut fastrand::Rng) -> History {
        let mut free = vec![0; self.clients as usize];
        // When it takes effect, if it does; and the call with its times, still without its answer.
        let mut calls: Vec<(Option<u64>, Call<Operation, ()>)> = Vec::new();
        for number in 0..self.calls as u32 {
            let (client, &begin) =
                free.iter().enumerate().min_by_key(|(_, free)| **free).expect("there are clients");
            let called = begin + rng.u64(0..20);
            let mut instant = Some(called + rng.u64(0..50));
            let end = instant.unwrap_or(called) + rng.u64(0..50);
            let answered = rng.u8(0..100) >= self.unanswered;
            if !answered {
                instant = instant.filter(|_| rng.bool()).map(|at| at + rng.u64(0..500));
            }
            free[client] = end + 1;

            let operation = self.operation(number, rng);
            let (called, end) = (Duration::from_micros(called), Duration::from_micros(end));
            let answered = answered.then_some((end, ()));
            calls.push((instant, Call { client: client as u64, operation, called, answered }));
        }

        calls.sort_by_key(|(instant, _)| *instant);
        let mut map = BTreeMap::new();
        let answer = |(instant, call): (Option<u64>, Call<Operation, ()>)| {
            let Call { client, operation, called, answered } = call;
            let answer = instant.map(|_| apply(&mut map, &operation));
            let answered = answered.and_then(|(at, ())| Some((at, answer?)));
            Call { client, operation, called, answered }
        };
        calls.into_iter().map(answer).collect()
    }

    fn operation(&self, number: u32, rng: &mut fastrand::Rng) -> Operation {
        let key = rng.u8(0..self.keys);
        let other = key - key % self.together + rng.u8(0..self.together);
        let value = |rng: &mut fastrand::Rng| match self.values {
            u32::MAX => Some(number),
            values => Some(rng.u32(0..values)).filter(|value| *value > 0),
        };
        let few = self.values < u32::MAX;
        let both = self.together > 1;
        match rng.u8(0..10) {
            0..=4 if both && rng.bool() => MapOperation::Read(vec![key, other]),
            0..=4 => MapOperation::Read(vec![key]),
            5 if both => MapOperation::Write(vec![(key, value(rng)), (other, value(rng))]),
            5..=7 => MapOperation::Write(vec![(key, value(rng))]),
            _ => {
                let old =
                    if few { value(rng) } else { Some(number.saturating_sub(rng.u32(0..40))) };
                MapOperation::Swap { expect: vec![(key, old)], write: vec![(other, value(rng))] }
            }
        }
    }
}

/// What a map does; apart from the model's own, so that an error in one of them shows.
fn apply(map: &mut BTreeMap<u8, u32>, operation: &Operation) -> Answer {
    let (write, answer) = match operation {
        MapOperation::Read(keys) => {
            return MapAnswer::Read(keys.iter().map(|key| map.get(key).copied()).collect());
        }
        MapOperation::Write(write) => (write, MapAnswer::Written),
        MapOperation::Swap { expect, write } => {
            if expect.iter().any(|(key, value)| map.get(key).copied() != *value) {
                return MapAnswer::Swapped(false);
            }
            (write, MapAnswer::Swapped(true))
        }
    };
    for &(key, value) in write {
        map.remove(&key);
        map.extend(value.map(|value| (key, value)));
    }
    answer
}

/// Up to seven calls of up to four clients on up to three keys: right, or with one or two answers that may be wrong.
pub(crate) fn random(rng: &mut fastrand::Rng) -> History {
    let (clients, calls, keys) = (rng.u64(1..=4), rng.usize(1..=7), rng.u8(1..=3));
    let simulated =
        Simulated { clients, calls, keys, together: keys, unanswered: rng.u8(0..60), values: 3 };
    let mut history = simulated.history(rng);
    for _ in 0..rng.usize(0..3) {
        let at = rng.usize(0..history.len());
        match &mut history[at].answered {
            Some((_, MapAnswer::Read(values))) => {
                let place = rng.usize(0..values.len());
                values[place] = Some(rng.u32(0..3)).filter(|value| *value > 0);
            }
            Some((_, MapAnswer::Swapped(done))) => *done = !*done,
            _ => {}
        }
    }
    rng.shuffle(&mut history);
    history
}
