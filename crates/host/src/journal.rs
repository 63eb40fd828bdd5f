//! The journal: what a host remembers about groups, beyond their own logs. It is stored in the log of group 0.
//!
//! The [record](crate::record) is rewritten as a whole, so it holds only work in progress. A journal entry is appended
//! once, and stays until a compaction finds it obsolete. A journal entry also names its group's cluster id, because a
//! group id may be reused.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use oarlock_grouplog::{GroupStore, LogBatch, LogStore};
use oarlock_host_core::origin::{Lineage, Origin, Split, SplitTerm};
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::membership::History;
use oarlock_raftnode::raft::eraftpb::EntryType;
use oarlock_raftnode::storage::{SnapshotMark, convert};
use prost::{Message, Oneof};

use crate::Error;
use crate::ascending_map::AscendingMap;

/// Keeps an entry far below the size of a segment.
const MAX_BATCH_ENTRIES: usize = 256;
const READ_BYTES: u64 = 1 << 20;
/// A shorter journal is not worth a compaction.
const MIN_COMPACTED_JOURNAL_ENTRIES: usize = 256;

#[derive(Clone, PartialEq, Message)]
struct JournalBatch {
    #[prost(message, repeated, tag = "1")]
    journal_entries: Vec<JournalEntry>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct JournalEntry {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(fixed64, tag = "2")]
    cluster: u64,
    /// `None` if the journal entry holds only a proof, or has an unknown kind from a later version. Unknown kinds are
    /// skipped.
    #[prost(oneof = "Kind", tags = "4, 5, 6, 7, 8, 9, 10, 11, 12, 16")]
    kind: Option<Kind>,
    /// The encoded proof of commit of a destroyed member (H13); empty if there is none.
    #[prost(bytes = "bytes", tag = "13")]
    proof: Bytes,
    /// The key of a list of hosts, or 0. Deletions refer to their list, because many groups have the same hosts (H27).
    #[prost(fixed64, tag = "14")]
    list: u64,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Kind {
    /// The group's last log index at the upgrade from a version without a journal.
    #[prost(uint64, tag = "4")]
    Inherited(u64),
    #[prost(message, tag = "5")]
    Origin(Box<Origin>),
    /// A member other than a founder has booted here.
    #[prost(message, tag = "6")]
    Booted(()),
    /// This member was removed, and stays until it has applied its committed entries.
    #[prost(uint64, tag = "7")]
    Leaving(u64),
    /// The group was removed from all hosts, in the history with this id; 0 for none.
    #[prost(fixed64, tag = "8")]
    Deleted(u64),
    /// Whether a deletion that was requested on this host has yet to reach other hosts.
    #[prost(bool, tag = "9")]
    Undelivered(bool),
    #[prost(message, tag = "10")]
    Pause(Pause),
    /// This leaving member is to be destroyed. An earlier release skips this journal entry, and treats the member as
    /// leaving.
    #[prost(uint64, tag = "11")]
    Discarded(u64),
    /// Only these hosts have yet to confirm an undelivered deletion.
    #[prost(message, tag = "12")]
    Unconfirmed(Hosts),
    /// A list of former hosts, shared by the deletions that refer to its key. This journal entry belongs to no group.
    #[prost(message, tag = "16")]
    List(Hosts),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Hosts {
    #[prost(uint32, repeated, tag = "1")]
    pub(crate) ids: Vec<u32>,
}

/// Records that a member has paused at a split because the child's id is taken, or that the pause has ended.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Pause {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_over: bool,
}

impl JournalEntry {
    pub(crate) fn of_proof(group: u64, cluster: u64, proof: &Proof) -> Self {
        Self { group, cluster, kind: None, proof: proof.encode_to_vec().into(), list: 0 }
    }

    fn of_list(list: u64, hosts: &[u32]) -> Self {
        Self { list, ..Kind::List(Hosts { ids: hosts.to_vec() }).about(0, 0) }
    }

    const fn is_lone_proof(&self) -> bool {
        self.kind.is_none() && !self.proof.is_empty()
    }

    /// Whether this journal entry marks a member as leaving or paused. A version without a journal would mistake such a
    /// member for an ordinary one.
    pub(crate) const fn is_leaving_or_paused(&self) -> bool {
        matches!(self.kind, Some(Kind::Leaving(_) | Kind::Pause(Pause { is_over: false, .. })))
    }
}

impl Kind {
    pub(crate) const fn about(self, group: u64, cluster: u64) -> JournalEntry {
        JournalEntry { group, cluster, kind: Some(self), proof: Bytes::new(), list: 0 }
    }
}

/// All journal entries, in memory.
#[derive(Default)]
pub(crate) struct Journal {
    /// This field and the next two are keyed by cluster id and group.
    inherited: BTreeMap<(u64, u64), u64>,
    origins: BTreeMap<(u64, u64), Origin>,
    booted: BTreeSet<(u64, u64)>,
    /// The index and term of each group's latest split among the recorded origins, by group and cluster id.
    last_splits: BTreeMap<(u64, u64), (u64, SplitTerm)>,
    /// By group and cluster id. The proofs stay encoded, because few of them are ever asked for.
    proofs: AscendingMap<(u64, u64), Bytes>,
    /// The members that are leaving, and their cluster ids, by group.
    leaving: BTreeMap<u64, (u64, u64)>,
    /// The pauses that are not over, and their cluster ids, by group.
    pub(crate) pauses: BTreeMap<u64, (Pause, u64)>,
    /// The leaving members that are to be destroyed, by group.
    pub(crate) discarded: BTreeMap<u64, u64>,
    /// The key of each deletion's list of hosts, by group, cluster id and history id.
    deleted: AscendingMap<(u64, u64, u64), u64>,
    lists: BTreeMap<u64, Vec<u32>>,
    /// The hosts that have yet to confirm each deletion, by group and cluster id. A list is empty if the hosts are not
    /// recorded.
    pub(crate) undelivered: BTreeMap<(u64, u64), Vec<u32>>,
    /// The number of journal entries in the log, and how many of them the last compaction has kept.
    stored: usize,
    compacted: usize,
}

impl Journal {
    pub(crate) fn read(store: &GroupStore) -> Result<Self, Error> {
        let reader = store.reader();
        let mut journal = Self::default();
        let mut lone_proofs = 0;
        let mut next = reader.first_index();
        let end = reader.last_index() + 1;
        while next < end {
            let entries = reader.entries(next, end, READ_BYTES).map_err(Error::Journal)?;
            next = entries.last().ok_or(Error::Foreign)?.index + 1;
            for entry in entries {
                let data = Bytes::copy_from_slice(&entry.data); // its proofs share this buffer
                let journal_entries =
                    JournalBatch::decode(data).map_err(|_| Error::Foreign)?.journal_entries;
                lone_proofs += journal_entries.iter().filter(|entry| entry.is_lone_proof()).count();
                journal.add(journal_entries);
            }
        }

        journal.compacted = journal.len() + lone_proofs.min(journal.proofs.len());
        Ok(journal)
    }

    /// Appends without a sync. Journal entries that `free_space`, as removals do, may use the log's reserve (H21).
    pub(crate) fn write(
        store: &mut GroupStore,
        journal_entries: &[JournalEntry],
        free_space: bool,
    ) -> Result<(), Error> {
        for chunk in journal_entries.chunks(MAX_BATCH_ENTRIES) {
            let data = JournalBatch { journal_entries: chunk.to_vec() }.encode_to_vec();
            let index = store.reader().last_index() + 1;
            let entries = [convert::entry(index, 1, EntryType::EntryNormal, data)];
            if free_space {
                store.append_from_reserve(&LogBatch::of(&entries))?;
            } else {
                store.append(&LogBatch::of(&entries))?;
            }
        }
        Ok(())
    }

    /// The number of [`journal_entries`](Self::journal_entries), without those that have only a proof.
    fn len(&self) -> usize {
        let narrowed = self.undelivered.values().filter(|hosts| !hosts.is_empty()).count();
        let of_members = self.leaving.len() + self.discarded.len() + self.pauses.len();
        let of_groups = self.inherited.len() + self.origins.len() + self.booted.len();
        let of_deletions = self.deleted.len() + self.lists.len() + self.undelivered.len();
        of_members + of_groups + of_deletions + narrowed
    }

    /// Whether the journal has grown by an eighth since its last compaction, so that all compactions take linear time.
    pub(crate) const fn wants_compaction(&self) -> bool {
        self.stored >= self.compacted + self.compacted / 8 + MIN_COMPACTED_JOURNAL_ENTRIES
    }

    /// For each group that `is_gone`, drops the journal entries that only a local member needs. A child's split stays
    /// recorded until the child is deleted, so that this host never votes under the child's other id, even after a
    /// downgrade (H14).
    pub(crate) fn forget(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.inherited.retain(|(_, group), _| !is_gone(*group));
        self.origins.retain(|&(cluster, group), origin| {
            if origin.is_renamed || !is_gone(group) {
                return true;
            }
            *origin = Origin { split: origin.split, ..Origin::default() };
            let deletions = (group, cluster, 0)..=(group, cluster, u64::MAX);
            let is_deleted = self.deleted.range(deletions).next().is_some();
            origin.split.is_some() && !(is_deleted && self.booted.contains(&(cluster, group)))
        });

        self.last_splits.clear();
        for origin in self.origins.values() {
            note_splits(&mut self.last_splits, origin);
        }
        self.compacted = self.stored; // a compaction that fails is not repeated at once
    }

    /// The journal entries from which [`add`](Self::add) rebuilds this journal. Replaying them on top of the existing
    /// ones is harmless.
    pub(crate) fn journal_entries(&self) -> Vec<JournalEntry> {
        let mut journal_entries = Vec::new();
        for (&(cluster, group), &index) in &self.inherited {
            journal_entries.push(Kind::Inherited(index).about(group, cluster));
        }
        for (&(cluster, group), origin) in &self.origins {
            journal_entries.push(Kind::Origin(origin.clone().into()).about(group, cluster));
        }
        for &(cluster, group) in &self.booted {
            journal_entries.push(Kind::Booted(()).about(group, cluster));
        }

        for (&group, &(member, cluster)) in &self.leaving {
            journal_entries.push(Kind::Leaving(member).about(group, cluster));
        }
        for (&group, &member) in &self.discarded {
            journal_entries.push(Kind::Discarded(member).about(group, 0));
        }
        for (&group, &(pause, cluster)) in &self.pauses {
            journal_entries.push(Kind::Pause(pause).about(group, cluster));
        }

        for (&(group, cluster), hosts) in &self.undelivered {
            journal_entries.push(Kind::Undelivered(true).about(group, cluster));
            if !hosts.is_empty() {
                journal_entries
                    .push(Kind::Unconfirmed(Hosts { ids: hosts.clone() }).about(group, cluster));
            }
        }

        journal_entries
            .extend(self.lists.iter().map(|(list, hosts)| JournalEntry::of_list(*list, hosts)));

        // A deleted group's proof is stored in the same journal entry as the deletion (H27).
        let mut proofs =
            BTreeMap::from_iter(self.proofs.iter().map(|(key, proof)| (key, proof.clone())));
        for ((group, cluster, history), &list) in self.deleted.iter() {
            let proof = proofs.remove(&(group, cluster)).unwrap_or_default();
            // A proof implies a local tombstone, which already blocks reuse of the group id. The list of former hosts
            // is then needed only to deliver the deletion.
            let needs_list = proof.is_empty() || self.undelivered.contains_key(&(group, cluster));
            let list = if needs_list { list } else { 0 };
            journal_entries.push(JournalEntry {
                proof,
                list,
                ..Kind::Deleted(history).about(group, cluster)
            });
        }
        for ((group, cluster), proof) in proofs {
            journal_entries.push(JournalEntry { group, cluster, kind: None, proof, list: 0 });
        }
        journal_entries
    }

    /// Replaces the journal in the log by these entries. After a crash, the log has the old entries and some of the
    /// new ones, or all new ones.
    pub(crate) fn rewrite(
        store: &mut GroupStore,
        journal_entries: &[JournalEntry],
    ) -> Result<(), Error> {
        let last = store.reader().last_index();
        Self::write(store, journal_entries, false)?;
        let mark = SnapshotMark::new(last, 1, <_>::default());
        store.append(&LogBatch { compact: Some(mark), ..LogBatch::default() })?;
        Ok(store.release(last + 1)?)
    }

    pub(crate) const fn note_compaction(&mut self, journal_entries: usize) {
        self.stored = journal_entries;
        self.compacted = journal_entries;
    }

    pub(crate) fn add(&mut self, journal_entries: Vec<JournalEntry>) {
        self.stored += journal_entries.len();
        for JournalEntry { group, cluster, kind, proof, list } in journal_entries {
            if !proof.is_empty() {
                self.proofs.insert((group, cluster), proof);
            }

            match kind {
                Some(Kind::Inherited(index)) => _ = self.inherited.insert((cluster, group), index),
                Some(Kind::Origin(mut origin)) => {
                    // A stored origin may have a split but no `lineage`.
                    origin.lineage = origin.lineage.or_else(|| Some(self.lineage(origin.split?)));
                    note_splits(&mut self.last_splits, &origin);
                    self.origins.insert((cluster, group), *origin);
                }
                Some(Kind::Booted(())) => _ = self.booted.insert((cluster, group)),
                Some(Kind::Leaving(member)) => _ = self.leaving.insert(group, (member, cluster)),
                Some(Kind::Deleted(history)) => {
                    self.deleted.insert((group, cluster, history), list);
                }
                Some(Kind::List(Hosts { ids })) => _ = self.lists.insert(list, ids),
                Some(Kind::Discarded(member)) => _ = self.discarded.insert(group, member),
                Some(Kind::Undelivered(true)) => {
                    _ = self.undelivered.entry((group, cluster)).or_default();
                }
                Some(Kind::Unconfirmed(Hosts { ids })) => {
                    self.undelivered.entry((group, cluster)).and_modify(|hosts| *hosts = ids);
                }
                Some(Kind::Undelivered(false)) => _ = self.undelivered.remove(&(group, cluster)),
                Some(Kind::Pause(pause)) if !pause.is_over => {
                    _ = self.pauses.insert(group, (pause, cluster));
                }
                Some(Kind::Pause(over)) => {
                    let open = self.pauses.get(&group);
                    if open.is_some_and(|(pause, _)| pause.index == over.index) {
                        self.pauses.remove(&group);
                    }
                }
                None => {}
            }
        }
    }

    /// The groups whose member is leaving or paused.
    pub(crate) fn kept(&self) -> impl Iterator<Item = &u64> {
        self.leaving.keys().chain(self.pauses.keys())
    }

    /// Drops the leaving and paused members that no longer exist. No journal entry records that a member is gone,
    /// because its tombstone does.
    pub(crate) fn retain_kept(&mut self, exists: impl Fn(u64, u64) -> bool) {
        self.leaving.retain(|group, (member, _)| exists(*group, *member));
        self.discarded.retain(|group, member| exists(*group, *member));
        self.pauses.retain(|group, (pause, _)| exists(*group, pause.member));
    }

    pub(crate) fn forget_kept(&mut self, group: u64) {
        self.leaving.remove(&group);
        self.discarded.remove(&group);
        self.pauses.remove(&group);
    }

    /// Whether a version without a journal may have applied this split.
    pub(crate) fn is_inherited(&self, split: Split) -> bool {
        self.inherited.get(&(split.cluster, split.parent)).is_some_and(|last| split.index <= *last)
    }

    pub(crate) fn origin(&self, group: u64, cluster: u64) -> Option<&Origin> {
        self.origins.get(&(cluster, group))
    }

    /// The lineage of a split's child.
    pub(crate) fn lineage(&self, split: Split) -> Lineage {
        Lineage::below(split, self.origin(split.parent, split.cluster))
    }

    /// The ids under which this host has known a cluster. Only a renamed child has two.
    pub(crate) fn ids_of(&self, cluster: u64) -> impl Iterator<Item = u64> {
        let keys = (cluster, 0)..=(cluster, u64::MAX);
        let known = self.origins.range(keys.clone()).map(|(key, _)| key);
        known.chain(self.booted.range(keys)).map(|key| key.1)
    }

    /// Whether a member of this cluster other than a founder has booted here, under any group id.
    pub(crate) fn has_booted(&self, cluster: u64) -> bool {
        self.booted.range((cluster, 0)..=(cluster, u64::MAX)).next().is_some()
    }

    /// The proof of the group's last split from which a local member descends.
    pub(crate) fn proof_of_split(&self, group: u64, cluster: u64) -> Option<Proof> {
        self.last_splits.get(&(group, cluster)).map(|(index, term)| term.proof(*index))
    }

    /// The stored proof of commit of the group's last destroyed member on this host.
    pub(crate) fn proof(&self, group: u64, cluster: u64) -> Option<Proof> {
        Proof::decode(&self.proofs.get((group, cluster))?[..]).ok()
    }

    /// The journal entries that record a `deletion` together with the hosts that have had members of its group.
    pub(crate) fn with_former_hosts(
        &self,
        deletion: JournalEntry,
        hosts: &[u32],
    ) -> Vec<JournalEntry> {
        if hosts.is_empty() {
            return vec![deletion];
        }
        // The hash need not be stable across builds, because the key is stored.
        let list = BuildHasherDefault::<DefaultHasher>::new().hash_one(hosts).max(1);
        let new_list =
            (!self.lists.contains_key(&list)).then(|| JournalEntry::of_list(list, hosts));
        new_list.into_iter().chain([JournalEntry { list, ..deletion }]).collect()
    }

    /// The hosts that are known to have had a member of a deleted group with this id, whatever its cluster id was.
    pub(crate) fn former_hosts(&self, group: u64) -> BTreeSet<u32> {
        let deletions = self.deleted.range((group, 0, 0)..=(group, u64::MAX, u64::MAX));
        deletions.filter_map(|(_, list)| self.lists.get(list)).flatten().copied().collect()
    }

    /// The group id, member id and cluster id of each leaving member.
    pub(crate) fn leaving(&self) -> Vec<(u64, u64, u64)> {
        self.leaving.iter().map(|(group, (member, cluster))| (*group, *member, *cluster)).collect()
    }

    /// The ids of the histories in which the group was deleted.
    pub(crate) fn deletions(&self, group: u64, cluster: u64) -> impl Iterator<Item = u64> {
        self.deleted
            .range((group, cluster, 0)..=(group, cluster, u64::MAX))
            .map(|((.., history), _)| history)
    }

    pub(crate) fn is_deleted(&self, group: u64, cluster: u64, history: Option<History>) -> bool {
        self.deletions(group, cluster).any(|deleted| is_of_history(history, deleted))
    }
}

fn note_splits(last_splits: &mut BTreeMap<(u64, u64), (u64, SplitTerm)>, origin: &Origin) {
    for (Split { parent, cluster, index }, term) in origin.splits_with_terms() {
        let last = last_splits.entry((parent, cluster)).or_insert((index, term));
        if last.0 < index {
            *last = (index, term);
        }
    }
}

/// Whether a deletion in the history with this id applies to a member whose history is `own` (H15).
pub(crate) fn is_of_history(own: Option<History>, id: u64) -> bool {
    own.is_none_or(|own| own.id == id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use oarlock_host_core::origin::Creation;

    /// A journal entry of each kind, byte for byte, and one of a later version.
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
    fn version_1_of_the_journal_entries_is_read_and_written_unchanged() {
        assert_eq!(JournalBatch::decode(ENTRY).expect("journal entries").encode_to_vec(), ENTRY);
        let mut journal = Journal::default();
        journal.add(
            JournalBatch::decode(&[ENTRY, LATER].concat()[..])
                .expect("journal entries")
                .journal_entries,
        );

        let [parent, child, history] =
            [*b"parent..", *b"child...", *b"history."].map(u64::from_le_bytes);
        let split = Split { parent: 1, cluster: parent, index: 9 };
        let creation = Some(Creation { group: 1, founders: vec![1, 2, 3] });
        let origin = Origin {
            split: Some(split),
            creation,
            is_renamed: true,
            lineage: Some(Lineage { root: parent, depth: 1, splits: Vec::new() }),
            terms: Vec::new(),
        };

        assert_eq!(journal.origin(2, child), Some(&origin));
        assert!(journal.has_booted(child));
        assert!(!journal.has_booted(parent));
        assert!(journal.is_inherited(split));
        assert!(!journal.is_inherited(Split { index: 10, ..split }));
        assert_eq!(journal.leaving(), [(1, 3, parent)]);
        assert_eq!(journal.pauses[&1], (Pause { member: 3, index: 9, is_over: false }, parent));
        assert_eq!(journal.deletions(1, parent).collect::<Vec<_>>(), [history]);
        assert_eq!(journal.undelivered, [((1, parent), Vec::new())].into());
    }

    /// The journal entries and fields that release 4c74778 skips.
    const ADDED: &[u8] = b"\x0a\x0d\x08\x01\x11parent..\x58\x03\
        \x0a\x10\x08\x01\x11parent..\x62\x03\x0a\x01\x04\
        \x0a\x28\x08\x03\x11grand...\x2a\x1b\x0a\x02\x08\x02\
            \x22\x15\x09root....\x10\x02\x1a\x08\x08\x81\x01\x18\x89\x80\x80\x01";

    #[test]
    fn a_compaction_keeps_every_kind_of_journal_entry_and_may_be_cut_short() {
        assert_eq!(JournalBatch::decode(ADDED).expect("journal entries").encode_to_vec(), ADDED);
        let mut journal = Journal::default();
        let written = JournalBatch::decode(&[ENTRY, ADDED].concat()[..])
            .expect("journal entries")
            .journal_entries;
        journal.add(written.clone());
        let journal_entries = journal.journal_entries();
        let mut again = Journal::default();
        assert_eq!((journal_entries.len(), journal.len()), (written.len(), written.len()));
        again.add(journal_entries.clone());
        assert_eq!(again.journal_entries(), journal_entries);
        for journal_entry in &journal_entries {
            journal.add(vec![journal_entry.clone()]);
            assert_eq!(journal.journal_entries(), journal_entries);
        }
    }

    /// A list of hosts, and a deletion that refers to it.
    const LISTED: &[u8] = b"\x0a\x10\x82\x01\x04\x0a\x02\x01\x03\x71list....\
        \x0a\x1d\x08\x01\x11parent..\x41history.\x71list....";

    #[test]
    fn deletions_share_a_list_of_hosts_and_a_compaction_keeps_it() {
        let mut journal = Journal::default();
        journal.add(JournalBatch::decode(LISTED).expect("journal entries").journal_entries);
        assert_eq!(
            JournalBatch { journal_entries: journal.journal_entries() }.encode_to_vec(),
            LISTED
        );
        for (group, count) in [(1, 2), (2, 1)] {
            let journal_entries =
                journal.with_former_hosts(Kind::Deleted(7).about(group, 9), &[4, 5]);
            assert_eq!(journal_entries.len(), count, "(H27)");
            journal.add(journal_entries);
        }
        assert_eq!(journal.former_hosts(1), [1, 3, 4, 5].into());
        assert_eq!(journal.former_hosts(2), [4, 5].into());
        assert_eq!(journal.journal_entries().len(), journal.len());
    }

    /// The proof of a deleted group, and that of a member that has moved away.
    const PROOFS: &[u8] = b"\x0a\x1a\x08\x01\x11parent..\x41history.\x6a\x04\x12\x02\x09\x02\
        \x0a\x11\x08\x02\x11child...\x6a\x04\x12\x02\x09\x02";

    #[test]
    fn a_compaction_puts_a_proof_into_the_journal_entry_of_its_deletion() {
        let [parent, child, history] =
            [*b"parent..", *b"child...", *b"history."].map(u64::from_le_bytes);
        let (mut journal, proof) = (Journal::default(), Proof::new(0, [(9, 2)]));
        journal.add(vec![
            JournalEntry { list: 7, ..Kind::Deleted(history).about(1, parent) },
            JournalEntry::of_proof(1, parent, &proof),
            JournalEntry::of_proof(2, child, &proof),
        ]);
        assert_eq!(
            JournalBatch { journal_entries: journal.journal_entries() }.encode_to_vec(),
            PROOFS
        );

        let mut again = Journal::default();
        again.add(JournalBatch::decode(PROOFS).expect("journal entries").journal_entries);
        assert_eq!(
            [again.proof(1, parent), again.proof(2, child)],
            [Some(proof.clone()), Some(proof)]
        );
    }
}
