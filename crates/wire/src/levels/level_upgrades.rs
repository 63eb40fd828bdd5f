//! The entries of a log that raise the levels.

use oarlock_membership::Levels;
use raft::eraftpb::{Entry, EntryType};

use crate::Payload;
use crate::proposal::is_levels;

/// The level upgrades in a log: the entries that raise the levels, committed or not. There is at most one that is not
/// applied, unless an election has left more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LevelUpgrades {
    /// The levels in force at the last entry applied.
    applied: Levels,
    /// The later entries: their indexes, and the levels after each, ascending.
    ahead: Vec<(u64, Levels)>,
}

impl LevelUpgrades {
    /// No entries, after a snapshot with these levels.
    #[must_use]
    pub const fn after(applied: Levels) -> Self {
        Self { applied, ahead: Vec::new() }
    }

    /// The levels to which an entry raises the cluster, if it does.
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Levels> {
        if entry.get_entry_type() != EntryType::EntryNormal || !is_levels(&entry.data) {
            return None;
        }
        match Payload::of(entry) {
            Ok(Payload::Levels(levels)) => Some(levels),
            _ => None,
        }
    }

    /// Applies appended entries, which replace all entries from their first index on. Returns whether that changed
    /// anything here.
    pub fn append(&mut self, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let before = self.ahead.len();
        self.ahead.retain(|(index, _)| *index < first.index); // L3: what is overwritten does not count
        let mut changed = self.ahead.len() < before;

        for entry in entries {
            if let Some(levels) = Self::of(entry) {
                self.begin(entry.index, levels);
                changed = true;
            }
        }
        changed
    }

    /// The last entry of the log, at `index`, raises the levels to `levels`.
    pub fn begin(&mut self, index: u64, levels: Levels) {
        self.ahead.push((index, self.in_log().higher(levels)));
    }

    /// The entry at `index`, which raises the levels to `to`, is applied.
    pub fn apply(&mut self, index: u64, to: Levels) {
        self.ahead.retain(|(at, _)| *at > index);
        self.applied = self.applied.higher(to);
    }

    /// A snapshot replaces the log. Its levels are known after its head was read: see [`restore`](Self::restore).
    pub fn replace(&mut self) {
        self.ahead.clear();
    }

    /// The state was restored from a snapshot with these levels. Later entries may have been appended already.
    pub fn restore(&mut self, applied: Levels) {
        self.applied = applied;
        for (_, levels) in &mut self.ahead {
            *levels = levels.higher(applied);
        }
    }

    /// The levels in force at the last entry applied.
    #[must_use]
    pub const fn applied(&self) -> Levels {
        self.applied
    }

    /// The levels that a member must read to read the whole log.
    #[must_use]
    pub fn in_log(&self) -> Levels {
        self.ahead.last().map_or(self.applied, |(_, levels)| *levels)
    }

    /// The levels that a member has to read to read the log up to `index`.
    #[must_use]
    pub fn up_to(&self, index: u64) -> Levels {
        let upgrade = self.ahead.iter().rev().find(|(at, _)| *at <= index);
        upgrade.map_or(self.applied, |(_, levels)| *levels)
    }

    /// Whether an entry that raises the levels is not applied yet.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// The first entry that a member cannot read if it reads up to `reads`; 0 if it cannot read the applied entries.
    #[must_use]
    pub fn beyond(&self, reads: Levels) -> Option<u64> {
        if !reads.covers(self.applied) {
            return Some(0);
        }
        self.ahead.iter().find(|(_, levels)| !reads.covers(*levels)).map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;

    use super::*;

    fn entry(index: u64, levels: Option<Levels>) -> Entry {
        let payload = levels.map_or(Payload::Empty, Payload::Levels);
        convert::entry(index, 1, EntryType::EntryNormal, payload.encode())
    }

    #[test]
    fn a_level_upgrade_counts_from_its_entry_on_until_it_is_overwritten() {
        let (one, two) = (Levels { library: 1, machine: 0 }, Levels { library: 1, machine: 2 });
        let mut level_upgrades = LevelUpgrades::default();
        assert!(!level_upgrades.append(&[entry(1, None), entry(2, None)]));
        assert!(level_upgrades.append(&[entry(3, Some(one)), entry(4, None), entry(5, Some(two))]));
        assert_eq!((level_upgrades.applied(), level_upgrades.in_log()), (Levels::ZERO, two));
        assert_eq!(
            (
                level_upgrades.beyond(Levels::ZERO),
                level_upgrades.beyond(one),
                level_upgrades.beyond(two)
            ),
            (Some(3), Some(5), None)
        );

        level_upgrades.apply(3, one);
        assert_eq!((level_upgrades.applied(), level_upgrades.beyond(Levels::ZERO)), (one, Some(0)));
        assert!(level_upgrades.is_under_way());
        assert!(level_upgrades.append(&[entry(5, None)]), "overwritten");
        assert_eq!((level_upgrades.in_log(), level_upgrades.is_under_way()), (one, false));
    }
}
