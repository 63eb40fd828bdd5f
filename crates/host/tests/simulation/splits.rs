//! The splits of a run, and the check that no host discards a split's entry before applying it (H13).

use std::collections::{BTreeMap, BTreeSet};

use oarlock_host::host_of;
use oarlock_host::raftnode::Committed;
use oarlock_host::raftnode::raft::eraftpb::{Entry, EntryType, Message, MessageType};
use oarlock_host::raftnode::wire::Payload;

use crate::machine::{Place, word};
use crate::state::{KEYS, family_of, group_at};
use crate::world::World;

#[derive(Clone)]
pub(crate) struct Split {
    pub(crate) parent: u64,
    index: u64,
    term: u64,
    /// The parent's members at the entry. A member that was removed before it has no part in the child.
    members: Vec<u64>,
    /// Whether the parent's deletion had begun before any host reached the entry. H13 does not cover such a split.
    pub(crate) is_late: bool,
}

#[derive(Default)]
pub(crate) struct Splits {
    /// The splits that some host has begun to apply, and that are therefore committed, by child.
    pub(crate) committed: BTreeMap<u64, Split>,
    /// The hosts that have applied a split, each with the child.
    pub(crate) applied: BTreeSet<Place>,
    /// The groups whose deletion has begun.
    pub(crate) deleting: BTreeSet<u64>,
    /// The groups whose members a rescue may replace, which H13 does not cover.
    pub(crate) rescued: BTreeSet<u64>,
    /// By group, the highest index at which a leader has sent a split.
    sent: BTreeMap<u64, u64>,
    /// The followers that have acknowledged such an entry in this step.
    pub(crate) answers: BTreeSet<Place>,
}

impl Splits {
    pub(crate) fn reach(
        &mut self,
        parent: u64,
        child: u64,
        entry: &Committed<'_>,
        members: &[u64],
    ) {
        let is_late = self.deleting.contains(&parent);
        self.committed.entry(child).or_insert_with(|| Split {
            parent,
            index: entry.index,
            term: entry.term,
            members: members.to_vec(),
            is_late,
        });
    }

    /// Notes a message that the member at this place sends.
    pub(crate) fn watch(&mut self, place @ (_, group): Place, message: &Message) {
        let sent = self.sent.get(&group).copied();
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                let splits = message.get_entries().iter().filter(|entry| is_split(entry));
                let newest = splits.map(|entry| entry.index).max().max(sent);
                self.sent.extend(newest.map(|index| (group, index)));
            }
            MessageType::MsgAppendResponse
                if !message.reject && sent.is_some_and(|index| index <= message.index) =>
            {
                self.answers.insert(place);
            }
            _ => {}
        }
    }

    /// Forgets the splits that were sent so far, so that only the answers to a later one count.
    pub(crate) fn await_next(&mut self, group: u64) {
        self.sent.remove(&group);
    }

    /// The group that has a key after all committed splits.
    pub(crate) fn owner(&self, family: u64, key: u64) -> u64 {
        let mut candidates = (1..=key).rev().map(|first| group_at(family, first));
        candidates.find(|child| self.committed.contains_key(child)).unwrap_or(family)
    }

    /// Whether a command to split `group` at `key` would still make a child.
    pub(crate) fn would_divide(&self, group: u64, key: u64) -> bool {
        key > group / KEYS && self.owner(family_of(group), key) == group
    }
}

fn is_split(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal
        && matches!(Payload::of(entry), Ok(Payload::Application { data, .. }) if word(&data) < KEYS)
}

impl World {
    /// Checks that each host that has stored a committed split has either applied the entry or still stores it.
    pub(crate) fn check_splits(&self) {
        for site in self.sites.values() {
            site.promises.lock().catch_up();
        }
        let observed = self.lists.0.lock();
        let Splits { committed, applied, rescued, .. } = &observed.splits;
        for (&child, Split { parent, index, term, members, is_late }) in committed {
            if *is_late || rescued.contains(parent) {
                continue;
            }
            for &member in members {
                let place @ (host, _) = (host_of(member), child);
                // If the child has own data, a fork that a fault interrupted completes without the parent.
                if applied.contains(&place) || observed.has_own_data(place) {
                    continue;
                }
                let Some(site) = self.sites.get(&host) else { continue };
                let cause = site.promises.lock().holdings.cause((*parent, member), *index, *term);
                if let Some(cause) = cause {
                    panic!(
                        "host {host} has not applied the split of group {child} from group {parent}, and has given \
                         up its entry {term}/{index} by {cause} (H13)"
                    );
                }
            }
        }
    }
}
