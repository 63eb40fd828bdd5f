//! The database in which the state machines of one host keep their own data. Its commits have one order for all groups.

use std::collections::BTreeMap;

use crate::machine::State;

#[derive(Clone)]
pub(crate) enum Commit {
    Push { index: u64, command: u64 },
    Index(u64),
    Replace(State),
}

impl Commit {
    pub(crate) fn apply_to(self, state: &mut State) {
        match self {
            Self::Push { index, command } => state.push(index, command),
            Self::Index(index) => state.applied = index,
            Self::Replace(other) => *state = other,
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Store {
    durable: BTreeMap<u64, State>,
    /// By group, oldest first. A power cut keeps a prefix.
    pub(crate) unflushed: Vec<(u64, Commit)>,
}

impl Store {
    pub(crate) fn read(&self, group: u64) -> State {
        let mut state = self.durable.get(&group).cloned().unwrap_or_default();
        for (_, commit) in self.unflushed.iter().filter(|(of, _)| *of == group) {
            commit.clone().apply_to(&mut state);
        }
        state
    }

    /// Makes the commits of all groups durable.
    pub(crate) fn flush(&mut self) {
        for (group, commit) in self.unflushed.drain(..) {
            commit.apply_to(self.durable.entry(group).or_default());
        }
    }
}
