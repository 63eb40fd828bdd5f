//! Tracks the entries that a host's disk holds, and those that the host has discarded.

use std::collections::BTreeMap;

use oarlock_host::grouplog::GroupLog;
use oarlock_host::raftnode::storage::LogStore;

/// A group, and one of its members.
type Member = (u64, u64);

#[derive(Default)]
pub(crate) struct Holdings {
    /// The term of each entry, by its index.
    held: BTreeMap<Member, BTreeMap<u64, u64>>,
    /// The reason why each entry was discarded, by member, index and term.
    given_up: BTreeMap<(Member, u64, u64), &'static str>,
}

impl Holdings {
    /// Records an append. Overwritten entries do not count as discarded, because this member did not help commit them.
    pub(crate) fn append(&mut self, member: Member, first: u64, count: u64, term: u64) {
        let held = self.held.entry(member).or_default();
        held.split_off(&first);
        held.extend((first..first + count).map(|index| (index, term)));
    }

    /// Marks the entries before `first_kept` as discarded.
    pub(crate) fn give_up(&mut self, member: Member, first_kept: u64, cause: &'static str) {
        let Some(held) = self.held.get_mut(&member) else { return };
        let kept = held.split_off(&first_kept);
        for (index, term) in std::mem::replace(held, kept) {
            self.given_up.insert((member, index, term), cause);
        }
    }

    /// Reloads the holdings from a `log` whose latest records were not tracked.
    pub(crate) fn load(&mut self, log: &GroupLog) {
        let mut gone: Vec<Member> = self.held.keys().copied().collect();
        for group in log.groups() {
            let store = log.open_group(group).expect("it is listed");
            let (member, reader) = ((group, store.member()), store.reader());
            gone.retain(|other| *other != member);
            self.give_up(member, reader.first_index(), "a snapshot or a compaction");
            let indexes = reader.first_index()..=reader.last_index();
            let terms = indexes.map(|index| (index, reader.term(index).expect("it is in the log")));
            self.held.insert(member, terms.collect());
        }
        for member in gone {
            self.give_up(member, u64::MAX, "its removal");
        }
    }

    /// Why the member has discarded this entry, if it has.
    pub(crate) fn cause(&self, member: Member, index: u64, term: u64) -> Option<&'static str> {
        self.given_up.get(&(member, index, term)).copied()
    }
}
