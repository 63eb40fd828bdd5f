//! What a host has to remember about groups beyond their own logs. These facts are the entries of group 0.
//!
//! The [record](crate::record) is rewritten as a whole, so it holds only what is under way. A fact is appended once and
//! stays, as a tombstone does. It names its group by the cluster id too, because a group's id may be used again.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_grouplog::{GroupStore, LogBatch, LogStore};
use oarlock_raftnode::membership::History;
use oarlock_raftnode::raft::eraftpb::Entry;
use prost::{Message, Oneof};

use crate::Error;

/// So that an entry stays far below the size of a segment.
const FACTS_PER_ENTRY: usize = 256;
const READ_BYTES: u64 = 1 << 20;

#[derive(Clone, PartialEq, Message)]
struct Facts {
    #[prost(message, repeated, tag = "1")]
    facts: Vec<Fact>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Fact {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(fixed64, tag = "2")]
    cluster: u64,
    /// `None` for a kind of a later version, which is skipped.
    #[prost(oneof = "Kind", tags = "4, 5, 6, 7, 8, 9, 10")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Kind {
    /// The last index that a version without a journal has left in the group's log.
    #[prost(uint64, tag = "4")]
    Inherited(u64),
    #[prost(message, tag = "5")]
    Origin(Origin),
    /// A member that is no founder has booted here.
    #[prost(message, tag = "6")]
    Booted(()),
    /// This member was removed, and stays until no split needs it.
    #[prost(uint64, tag = "7")]
    Leaving(u64),
    /// The group was removed from all hosts, in the history with this id; 0 for none.
    #[prost(fixed64, tag = "8")]
    Deleted(u64),
    /// Whether this host has yet to tell others of a deletion that was called here.
    #[prost(bool, tag = "9")]
    Undelivered(bool),
    #[prost(message, tag = "10")]
    Pause(Pause),
}

/// A member waits before a split whose child's id is taken, or has passed it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Pause {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_over: bool,
}

impl Fact {
    /// Whether it keeps a member that a version without a journal would mistake for an ordinary one.
    pub(crate) const fn keeps_member(&self) -> bool {
        matches!(self.kind, Some(Kind::Leaving(_) | Kind::Pause(Pause { is_over: false, .. })))
    }
}

impl Kind {
    pub(crate) const fn about(self, group: u64, cluster: u64) -> Fact {
        Fact { group, cluster, kind: Some(self) }
    }
}

/// How a group came about. Invitations carry it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Origin {
    #[prost(message, optional, tag = "1")]
    pub(crate) split: Option<Split>,
    /// That of the group itself or of its first ancestor, if the founders invite each other.
    #[prost(message, optional, tag = "2")]
    pub(crate) creation: Option<Creation>,
    /// Whether the group has another id than its split names.
    #[prost(bool, tag = "3")]
    pub(crate) is_renamed: bool,
}

/// The parent's entry that has forked a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct Split {
    #[prost(uint64, tag = "1")]
    pub(crate) parent: u64,
    #[prost(fixed64, tag = "2")]
    pub(crate) cluster: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Creation {
    #[prost(uint64, tag = "1")]
    pub(crate) group: u64,
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) founders: Vec<u32>,
}

/// All facts, in memory.
#[derive(Default)]
pub(crate) struct Journal {
    /// These three are by cluster id and group.
    inherited: BTreeMap<(u64, u64), u64>,
    origins: BTreeMap<(u64, u64), Origin>,
    booted: BTreeSet<(u64, u64)>,
    /// Parent and child.
    children: BTreeSet<(u64, u64)>,
    /// The members that are leaving, and their cluster ids, by group.
    leaving: BTreeMap<u64, (u64, u64)>,
    /// The same for the pauses that are not over.
    pub(crate) pauses: BTreeMap<u64, (Pause, u64)>,
    /// Group, cluster id and history id.
    deleted: BTreeSet<(u64, u64, u64)>,
    /// Group and cluster id.
    pub(crate) undelivered: BTreeSet<(u64, u64)>,
}

impl Journal {
    pub(crate) fn read(store: &GroupStore) -> Result<Self, Error> {
        let (reader, mut journal) = (store.reader(), Self::default());
        let (mut next, end) = (reader.first_index(), reader.last_index() + 1);
        while next < end {
            let entries = reader.entries(next, end, READ_BYTES).map_err(Error::Journal)?;
            next = entries.last().ok_or(Error::Foreign)?.index + 1;
            for entry in entries {
                journal.add(Facts::decode(&entry.data[..]).map_err(|_| Error::Foreign)?.facts);
            }
        }
        Ok(journal)
    }

    /// Appends without a sync.
    pub(crate) fn write(store: &mut GroupStore, facts: &[Fact]) -> Result<(), Error> {
        for chunk in facts.chunks(FACTS_PER_ENTRY) {
            let data = Facts { facts: chunk.to_vec() }.encode_to_vec().into();
            let index = store.reader().last_index() + 1;
            store.append(&LogBatch::of(&[Entry { index, term: 1, data, ..Entry::default() }]))?;
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, facts: Vec<Fact>) {
        for Fact { group, cluster, kind } in facts {
            match kind {
                Some(Kind::Inherited(index)) => _ = self.inherited.insert((cluster, group), index),
                Some(Kind::Origin(origin)) => {
                    self.children.extend(origin.split.map(|split| (split.parent, group)));
                    self.origins.insert((cluster, group), origin);
                }
                Some(Kind::Booted(())) => _ = self.booted.insert((cluster, group)),
                Some(Kind::Leaving(member)) => _ = self.leaving.insert(group, (member, cluster)),
                Some(Kind::Deleted(history)) => _ = self.deleted.insert((group, cluster, history)),
                Some(Kind::Undelivered(true)) => _ = self.undelivered.insert((group, cluster)),
                Some(Kind::Undelivered(false)) => _ = self.undelivered.remove(&(group, cluster)),
                Some(Kind::Pause(pause)) if !pause.is_over => {
                    _ = self.pauses.insert(group, (pause, cluster));
                }
                Some(Kind::Pause(over))
                    if self.pauses.get(&group).is_some_and(|it| it.0.index == over.index) =>
                {
                    self.pauses.remove(&group);
                }
                Some(Kind::Pause(_)) | None => {}
            }
        }
    }

    /// The groups whose member is leaving or paused.
    pub(crate) fn kept(&self) -> impl Iterator<Item = &u64> {
        self.leaving.keys().chain(self.pauses.keys())
    }

    /// No fact says that a member has gone, because its tombstone does.
    pub(crate) fn retain_kept(&mut self, exists: impl Fn(u64, u64) -> bool) {
        self.leaving.retain(|group, (member, _)| exists(*group, *member));
        self.pauses.retain(|group, (pause, _)| exists(*group, pause.member));
    }

    pub(crate) fn forget_kept(&mut self, group: u64) {
        self.leaving.remove(&group);
        self.pauses.remove(&group);
    }

    /// Whether a version without a journal may have applied this split.
    pub(crate) fn is_inherited(&self, split: Split) -> bool {
        self.inherited.get(&(split.cluster, split.parent)).is_some_and(|last| split.index <= *last)
    }

    pub(crate) fn origin(&self, group: u64, cluster: u64) -> Option<&Origin> {
        self.origins.get(&(cluster, group))
    }

    /// The ids under which this host has known a cluster. Only a renamed child has two.
    pub(crate) fn ids_of(&self, cluster: u64) -> impl Iterator<Item = (u64, &Origin)> {
        self.origins.range((cluster, 0)..=(cluster, u64::MAX)).map(|(key, origin)| (key.1, origin))
    }

    /// Whether a member of this cluster that is no founder has booted here, under any id.
    pub(crate) fn has_booted(&self, cluster: u64) -> bool {
        self.booted.range((cluster, 0)..=(cluster, u64::MAX)).next().is_some()
    }

    pub(crate) fn children(&self, parent: u64) -> Vec<u64> {
        self.children.range((parent, 0)..=(parent, u64::MAX)).map(|(_, child)| *child).collect()
    }

    /// Group, member and cluster id.
    pub(crate) fn leaving(&self) -> Vec<(u64, u64, u64)> {
        self.leaving.iter().map(|(group, (member, cluster))| (*group, *member, *cluster)).collect()
    }

    /// The ids of the histories in which the group was deleted.
    pub(crate) fn deletions(&self, group: u64, cluster: u64) -> impl Iterator<Item = u64> {
        self.deleted.range((group, cluster, 0)..=(group, cluster, u64::MAX)).map(|it| it.2)
    }

    pub(crate) fn is_deleted(&self, group: u64, cluster: u64, history: Option<History>) -> bool {
        self.deletions(group, cluster).any(|deleted| is_of_history(history, deleted))
    }
}

/// Whether a deletion in the history with this id counts for a member that knows `own` (H15).
pub(crate) fn is_of_history(own: Option<History>, id: u64) -> bool {
    own.is_none_or(|own| own.id == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fact of each kind, byte for byte, as `docs/host-format.md` gives the fields, and one of a later version.
    const ENTRY: &[u8] = b"\x0a\x0d\x08\x01\x11parent..\x20\x09\
        \x0a\x27\x08\x02\x11child...\x2a\x1a\x0a\x0d\x08\x01\x11parent..\x18\x09\
            \x12\x07\x08\x01\x12\x03\x01\x02\x03\x18\x01\
        \x0a\x0d\x08\x02\x11child...\x32\x00\
        \x0a\x0d\x08\x01\x11parent..\x38\x03\
        \x0a\x14\x08\x01\x11parent..\x41history.\
        \x0a\x0d\x08\x01\x11parent..\x48\x01\
        \x0a\x11\x08\x01\x11parent..\x52\x04\x08\x03\x10\x09";
    const LATER: &[u8] = b"\x0a\x02\x78\x01";

    #[test]
    fn version_1_of_the_facts_is_read_and_written_unchanged() {
        assert_eq!(Facts::decode(ENTRY).expect("facts").encode_to_vec(), ENTRY);
        let mut journal = Journal::default();
        journal.add(Facts::decode(&[ENTRY, LATER].concat()[..]).expect("facts").facts);
        let [parent, child, history] =
            [*b"parent..", *b"child...", *b"history."].map(u64::from_le_bytes);
        let split = Split { parent: 1, cluster: parent, index: 9 };
        let creation = Some(Creation { group: 1, founders: vec![1, 2, 3] });
        let origin = Origin { split: Some(split), creation, is_renamed: true };
        assert_eq!((journal.origin(2, child), journal.children(1)), (Some(&origin), vec![2]));
        assert!(journal.has_booted(child) && !journal.has_booted(parent));
        assert!(journal.is_inherited(split) && !journal.is_inherited(Split { index: 10, ..split }));
        assert_eq!(journal.leaving(), [(1, 3, parent)]);
        assert_eq!(journal.pauses[&1], (Pause { member: 3, index: 9, is_over: false }, parent));
        assert_eq!(journal.deletions(1, parent).collect::<Vec<_>>(), [history]);
        assert_eq!(journal.undelivered, [(1, parent)].into());
    }
}
