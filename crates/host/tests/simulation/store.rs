//! The database in which the state machines of one host keep their own data. Its commits have one order for all groups.

use std::collections::BTreeMap;

use crate::state::State;

#[derive(Clone)]
pub(crate) enum Change {
    Push { index: u64, command: u64 },
    Index(u64),
    Replace(State),
}

impl Change {
    pub(crate) fn apply_to(self, state: &mut State) {
        match self {
            Self::Push { index, command } => state.push(index, command),
            Self::Index(index) => state.applied = index,
            Self::Replace(other) => *state = other,
        }
    }
}

/// Changes of groups that take effect together.
pub(crate) type Commit = Vec<(u64, Change)>;

#[derive(Clone, Default)]
pub(crate) struct Store {
    durable: BTreeMap<u64, State>,
    /// The states, including the unflushed commits.
    pub(crate) current: BTreeMap<u64, State>,
    /// The unflushed commits, oldest first.
    unflushed: Vec<Commit>,
}

fn apply(states: &mut BTreeMap<u64, State>, commit: Commit) {
    for (group, change) in commit {
        change.apply_to(states.entry(group).or_default());
    }
}

impl Store {
    pub(crate) fn commit(&mut self, commit: Commit) {
        self.unflushed.push(commit.clone());
        apply(&mut self.current, commit);
    }

    /// Makes the commits of all groups durable.
    pub(crate) fn flush(&mut self) {
        for commit in self.unflushed.drain(..) {
            apply(&mut self.durable, commit);
        }
    }

    /// A power cut keeps as many of the unflushed commits as `keep` says. Returns how many are lost.
    pub(crate) fn crash(&mut self, keep: impl FnOnce(usize) -> usize) -> usize {
        let lost = self.unflushed.split_off(keep(self.unflushed.len())).len();
        if lost > 0 {
            self.current = self.durable.clone();
            for commit in &self.unflushed {
                apply(&mut self.current, commit.clone());
            }
        }
        lost
    }
}
