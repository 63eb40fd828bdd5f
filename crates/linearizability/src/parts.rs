//! Which calls have to be checked together: those that have a key in common, directly or by way of others.

use std::collections::HashMap;

use crate::search::Part;
use crate::{Call, SequentialModel};

/// The history in parts that have no key in common. An operation without keys puts everything into one.
pub(super) fn parts<M: SequentialModel>(
    model: &M,
    history: &[Call<M::Operation, M::Answer>],
) -> Vec<Vec<Part>> {
    let mut groups = Groups((0..history.len()).collect());
    let mut first_with: HashMap<M::Key, usize> = HashMap::new();
    let mut of_all = None;
    for (at, call) in history.iter().enumerate() {
        let keys = model.keys(&call.operation);
        if keys.is_empty() {
            of_all = Some(at);
        }
        for key in keys {
            let first = *first_with.entry(key).or_insert(at);
            groups.join(first, at);
        }
    }
    if let Some(one) = of_all {
        for at in 0..history.len() {
            groups.join(one, at);
        }
    }

    let mut place = HashMap::new();
    let mut parts: Vec<Vec<Part>> = Vec::new();
    for (at, call) in history.iter().enumerate() {
        let number = *place.entry(groups.root(at)).or_insert(parts.len());
        if number == parts.len() {
            parts.push(Vec::new());
        }
        parts[number].push(Part { call: at, called: call.called, answered: call.answered_at() });
    }
    parts
}

/// Sets that are joined; each call points to another of its set, or to itself.
struct Groups(Vec<usize>);

impl Groups {
    fn root(&mut self, mut at: usize) -> usize {
        while self.0[at] != at {
            self.0[at] = self.0[self.0[at]];
            at = self.0[at];
        }
        at
    }

    fn join(&mut self, one: usize, other: usize) {
        let one = self.root(one);
        let other = self.root(other);
        self.0[one] = other;
    }
}
