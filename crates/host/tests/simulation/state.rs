//! The state of a range: a list of commands for each of its keys.
//!
//! Each bootstrapped group is a *family* with the keys 0 to 7. The range that begins at key `k` is the group `family +
//! 8 * k`, so each split has a child of its own.

use std::ops::Range;

pub(crate) const KEYS: u64 = 8;

pub(crate) const fn family_of(group: u64) -> u64 {
    group % KEYS
}

pub(crate) const fn group_at(family: u64, key: u64) -> u64 {
    family + KEYS * key
}

/// Each command is a unique number, which also determines its key.
pub(crate) const fn key_of(command: u64) -> u64 {
    command % KEYS
}

pub(crate) const fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start < other.end && other.start < one.end
}

#[derive(Clone, Default)]
pub(crate) struct State {
    /// Empty in a new member.
    pub(crate) keys: Range<u64>,
    pub(crate) commands: Vec<u64>,
    /// The index of the last command, flush or restored snapshot.
    pub(crate) applied: u64,
    pub(crate) digest: u64,
}

impl State {
    /// The first state of a family.
    pub(crate) fn whole() -> Self {
        Self { keys: 0..KEYS, ..Self::default() }
    }

    pub(crate) fn new(applied: u64, keys: Range<u64>, commands: impl Iterator<Item = u64>) -> Self {
        let mut state =
            Self { applied, digest: KEYS - keys.end, keys: keys.clone(), commands: Vec::new() };
        for command in commands.filter(|it| keys.contains(&key_of(*it))) {
            state.push(applied, command);
        }
        state
    }

    pub(crate) fn part(&self, applied: u64, keys: Range<u64>) -> Self {
        Self::new(applied, keys, self.commands.iter().copied())
    }

    pub(crate) fn push(&mut self, index: u64, command: u64) {
        self.commands.push(command);
        self.applied = index;
        self.digest = (self.digest ^ command).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    pub(crate) fn list(&self, key: u64) -> impl Iterator<Item = u64> {
        self.commands.iter().copied().filter(move |it| key_of(*it) == key)
    }

    /// The length of a key's list; `None` if the key is another range's.
    pub(crate) fn read(&self, key: u64) -> Option<u64> {
        self.keys.contains(&key).then(|| self.list(key).count() as u64)
    }
}
