//! The invariants: what must hold after every event in a cluster, whatever happened before.
//!
//! [`Witness`] is told what each member writes, sends, commits, applies and answers, and reports violations. The
//! simulator, the scenarios and the tests of the core all run under it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use oarlock_core::{Core, MembersApplied, Role};
use oarlock_logstore::{LogReader, MemStore, convert};
use oarlock_membership::{ChangeEntry, ChangeRequest, Cluster, Configuration, ProposalId};
use oarlock_wire::{AttributeUpdate, Payload, Verdict, Window, history};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType};

mod shadow;
pub use shadow::Shadow;

pub mod text;

/// A running member after one of its steps, and the disks of all.
pub struct Seen<'a> {
    /// The member's id.
    pub id: u64,
    /// Its core.
    pub core: &'a Core,
    /// Its log in memory.
    pub log: &'a Shadow,
    /// The commit index when it was last looked at: what [`Witness::observe`] returned then, the snapshot's index at
    /// first.
    pub commit: u64,
    /// Whether it led then.
    pub led: bool,
    /// What the disk of a member holds for certain; `None` for one that never had any.
    pub disk: &'a dyn Fn(u64) -> Option<&'a MemStore>,
    /// Members whose disk was lost, and with it all that they promised.
    pub wiped: &'a dyn Fn(u64) -> bool,
}

impl fmt::Debug for Seen<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seen")
            .field("id", &self.id)
            .field("commit", &self.commit)
            .field("led", &self.led)
            .finish_non_exhaustive()
    }
}

/// Records the history of a cluster, and collects violations of its invariants.
///
/// Call [`bootstrap`](Self::bootstrap) first. Report what each member does, [`observe`](Self::observe) the member after
/// each of its steps, and then call [`take_violations`](Self::take_violations).
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The candidate of each vote that was sent, by voter and term.
    votes: BTreeMap<(u64, u64), u64>,
    /// The entries that left a node or reached a disk, by index and term: the previous entry's term, and a hash.
    seen: BTreeMap<(u64, u64), (Option<u64>, u64)>,
    /// The committed entries, from index 1.
    ledger: Vec<Entry>,
    /// In which term each of these was committed: later leaders must have it.
    committed_in: Vec<u64>,
    /// Members and configuration after each entry that concerns them, the beginning included.
    fold: Vec<(u64, Cluster, Configuration)>,
    /// The place in `fold` with which each node's members were last found to agree, and those members.
    agreed: BTreeMap<u64, (usize, Arc<Cluster>, ConfState)>,
    /// The ids of committed proposals. A duplicate or a stale proposal has no effect (O22).
    window: Window,
    /// The state machines' digests by index.
    states: BTreeMap<u64, u64>,
    /// The highest index that any node applied: what a client may know of.
    applied: u64,
    ends: BTreeMap<ProposalId, End>,
    /// The terms to which proposals are bound.
    bound: BTreeMap<ProposalId, u64>,
    violations: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    TookEffect,
    RefusedForGood,
}

/// A hash of an entry's kind and data. Each step is reversible, so entries that differ in one word never collide.
fn hash_of(entry: &Entry) -> u64 {
    let (words, rest) = entry.data.as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);

    let kind = convert::entry_kind_to_number(entry.get_entry_type());
    let begun = mix(entry.data.len() as u64, kind.into());
    words.iter().chain([&last]).fold(begun, |hash, word| mix(hash, u64::from_le_bytes(*word)))
}

const fn mix(hash: u64, word: u64) -> u64 {
    const PRIME: u64 = 0x9e37_79b9_7f4a_7c15;
    (hash ^ word).wrapping_mul(PRIME).rotate_left(29)
}

/// Members and configuration after an entry, if it changes them.
fn after(
    entry: &Entry,
    cluster: &Cluster,
    configuration: &Configuration,
) -> Option<(Cluster, Configuration)> {
    if entry.get_entry_type() == EntryType::EntryNormal {
        return Some((after_normal(entry, cluster)?, configuration.clone()));
    }

    let request = ChangeRequest::read(&convert::entry_view(entry)).ok().flatten()?;
    let mut cluster = cluster.clone();
    let configuration = cluster.apply_request(configuration, &request).ok()?;
    Some((cluster, configuration))
}

/// The members after an entry that is no conf change, if it changes their levels or attributes.
fn after_normal(entry: &Entry, cluster: &Cluster) -> Option<Cluster> {
    let mut cluster = cluster.clone();
    let update = match Payload::of(entry) {
        Ok(Payload::Attributes { update, .. }) => update,
        Ok(Payload::Levels(to)) => {
            cluster.raise_levels(to);
            let history = history::begun_by(entry).or(cluster.history());
            return Some(cluster.with_history(history));
        }
        _ => return None,
    };

    let updated = match update {
        AttributeUpdate::Publish { member, name, client_urls, .. } => {
            cluster.update_attributes(member, &name, &client_urls)
        }
        AttributeUpdate::Profile { member, profile } => cluster.update_profile(member, &profile),
        AttributeUpdate::PeerUrls { member, peer_urls } => {
            cluster.update_peer_urls(member, &peer_urls)
        }
        other => panic!("the witness does not know {other:?}"),
    };
    updated.is_ok().then_some(cluster)
}

impl Witness {
    /// Records a violation.
    pub fn violation(&mut self, what: impl Into<String>) {
        self.violations.push(what.into());
    }

    fn expect(&mut self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.violations.push(what());
        }
    }

    /// Whether there is a violation. Stop the run then, because it might never end.
    pub const fn has_seen_enough(&self) -> bool {
        !self.violations.is_empty()
    }

    /// Returns the violations since the last call.
    pub fn take_violations(&mut self) -> Vec<String> {
        std::mem::take(&mut self.violations)
    }

    /// The highest index that any client may know of.
    pub const fn applied(&self) -> u64 {
        self.applied
    }

    /// How many entries are committed.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.ledger.len() as u64
    }

    /// The committed entries, from index 1.
    pub fn ledger(&self) -> &[Entry] {
        &self.ledger
    }

    /// The term of a committed entry.
    pub fn committed_term(&self, index: u64) -> Option<u64> {
        self.ledger.get(index as usize - 1).map(|entry| entry.term)
    }

    /// A cluster begins, with what its founders have committed.
    pub fn bootstrap(&mut self, cluster: Cluster, entries: Vec<Entry>) {
        self.fold = vec![(0, cluster, Configuration::default())];
        for entry in entries {
            self.commit(entry, 1);
        }
    }

    /// A cluster of these voters begins with a backup, which stands for its first entry.
    pub fn bootstrap_from_backup(&mut self, cluster: &Cluster) {
        let voters = cluster.voters().map(|voter| voter.id).collect();
        let conf_state =
            convert::conf_state_to_record(&ConfState { voters, ..ConfState::default() });
        match Configuration::from_conf_state(&conf_state) {
            Ok(configuration) => self.fold = vec![(0, cluster.clone(), configuration)],
            Err(error) => self.violation(format!("the founders are not a configuration: {error}")),
        }
        self.commit(convert::entry(1, 1, EntryType::EntryNormal, Payload::Empty.encode()), 1);
    }

    /// A member was rescued, and its `log` is the committed history from now on. The old history up to `kept` must be
    /// part of it. Returns the index up to which the two histories are the same.
    pub fn rescued(&mut self, id: u64, cluster_id: u64, log: &[Entry], kept: Option<u64>) -> u64 {
        let first = log.first().map_or(1, |entry| entry.index);
        let old = std::mem::take(&mut self.ledger);
        // Members that are lost may have led the term that the rescue takes, so the contents are compared too.
        let same = old.iter().skip(first as usize - 1).zip(log).take_while(|(old, new)| {
            (old.index, old.term, hash_of(old)) == (new.index, new.term, hash_of(new))
        });
        let common = first - 1 + same.count() as u64;

        if let Some(last) = kept {
            let held = last.min(old.len() as u64);
            self.expect(common >= held, || format!("the rescue of {id} lost entry {}", common + 1));
        }

        let (index, mut cluster, configuration) = self
            .fold
            .first()
            .cloned()
            .unwrap_or_else(|| (0, Cluster::new(cluster_id), Configuration::default()));
        cluster.set_id(cluster_id);
        self.fold = vec![(index, cluster, configuration)];
        self.committed_in.clear();
        self.agreed.clear();
        self.window = Window::default();
        // The entries and votes of lost members no longer matter.
        self.leaders.clear();
        self.votes.clear();
        self.seen.clear();

        let kept = old.iter().take(common as usize);
        let kept: BTreeSet<ProposalId> =
            kept.filter_map(|entry| Payload::of(entry).ok()?.id()).collect();
        self.ends.retain(|id, end| *end == End::TookEffect && kept.contains(id));
        self.states.retain(|index, _| *index <= common);
        self.applied = self.applied.min(common);

        for entry in old.into_iter().take(first as usize - 1).chain(log.iter().cloned()) {
            self.commit(entry, 0); // by decree
        }
        common
    }

    /// Membership is a fold of the log: computed here, apart from the nodes.
    fn commit(&mut self, entry: Entry, term: u64) {
        let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
        let id = Payload::of(&entry).ok().filter(|_| is_normal).and_then(|payload| payload.id());
        let counts = id.is_none_or(|id| self.window.accept(id) == Verdict::First);
        if counts
            && let Some((_, cluster, configuration)) = self.fold.last()
            && let Some((cluster, configuration)) = after(&entry, cluster, configuration)
        {
            self.fold.push((entry.index, cluster, configuration));
        }
        self.ledger.push(entry);
        self.committed_in.push(term);
    }

    /// Checks a node's members after it has applied `index`.
    pub fn members(&mut self, id: u64, index: u64, members: &MembersApplied) {
        let Some(place) = self.fold.iter().rposition(|(at, _, _)| *at <= index) else { return };
        if let Some((agreed, cluster, conf_state)) = self.agreed.get(&id)
            && *agreed == place
            && Arc::ptr_eq(cluster, &members.cluster)
            && *conf_state == members.conf_state
        {
            return;
        }

        let (_, cluster, configuration) = &self.fold[place];
        let agrees = *cluster == *members.cluster
            && configuration.to_conf_state() == convert::conf_state_to_record(&members.conf_state);
        if !agrees {
            let what = format!(
                "{id}: after {index} the members are {:?} {:?}, the log says {cluster:?} {configuration:?}",
                members.cluster, members.conf_state
            );
            return self.violation(what);
        }

        let agreed = (place, Arc::clone(&members.cluster), members.conf_state.clone());
        self.agreed.insert(id, agreed);
    }

    /// The newest configuration that is committed.
    pub fn configuration(&self) -> Option<&Configuration> {
        self.fold.last().map(|(_, _, configuration)| configuration)
    }

    /// Whether the newest members that are committed are without `id`, which was one of them.
    pub fn was_removed(&self, id: u64) -> bool {
        let newest = self.fold.last();
        newest.is_some_and(|(_, cluster, members)| cluster.is_removed(id) && !members.contains(id))
    }

    /// Checks log matching (Raft paper, 5.3) for entries that have left a node, or are on a disk.
    pub fn entries(&mut self, id: u64, mut before: Option<u64>, entries: &[Entry]) {
        for entry in entries {
            let Entry { term, index, .. } = *entry;
            let hash = hash_of(entry);
            let (known_before, known_hash) =
                *self.seen.entry((index, term)).or_insert((before, hash));
            let follows_same = known_before.is_none() || before.is_none() || known_before == before;
            let same = known_hash == hash && follows_same;
            self.expect(same, || format!("{id}: there are two different entries {term}/{index}"));
            before = Some(entry.term);
        }
    }

    /// Checks that term, vote and commit index never go back.
    pub fn hard_state(&mut self, id: u64, old: &HardState, new: &HardState) {
        let keeps_vote = old.term < new.term || old.vote == 0 || old.vote == new.vote;
        self.expect(old.term <= new.term && old.commit <= new.commit && keeps_vote, || {
            format!("{id}: the hard state goes back from {old:?} to {new:?} (O27)")
        });
    }

    /// Checks that the term, vote and entries that a message promises are on the sender's disk.
    pub fn message(&mut self, id: u64, message: &Message, store: &MemStore) {
        let state = store.extent();
        let kind = message.get_msg_type();
        let durable = state.hard_state;
        let text = || text::message(message);

        let term_is_own = !matches!(
            kind,
            MessageType::MsgRequestPreVote
                | MessageType::MsgRequestPreVoteResponse
                | MessageType::MsgReadIndex
        );
        if term_is_own {
            self.expect(durable.term >= message.term, || {
                format!(
                    "{id} says \"{}\" while term {} is on its disk (O7, O15)",
                    text(),
                    durable.term
                )
            });
        }

        match kind {
            MessageType::MsgAppend => {
                let before = Some(message.log_term).filter(|term| *term != 0);
                self.entries(id, before, message.get_entries());
            }
            // What was accepted in an earlier term may have been overwritten before it was written. That answer can do
            // no harm: this node took the entries for its own when it voted in the later term, and has not crashed
            // since.
            MessageType::MsgAppendResponse if !message.reject && message.term == durable.term => {
                self.expect(message.index <= state.last_index, || {
                    format!(
                        "{id} says \"{}\" while its disk ends at {} (O7)",
                        text(),
                        state.last_index
                    )
                });
            }
            MessageType::MsgRequestVote => {
                self.votes(id, message.term, id);
                self.expect(durable.term > message.term || durable.vote == id, || {
                    format!("{id} says \"{}\" and has not voted for itself on disk (O7)", text())
                });
            }
            MessageType::MsgRequestVoteResponse if !message.reject => {
                self.votes(id, message.term, message.to);
                let voted = durable.vote == message.to || durable.term > message.term;
                self.expect(voted, || {
                    format!("{id} says \"{}\" and its disk does not (O7)", text())
                });
            }
            _ => {}
        }
    }

    /// No node votes twice in a term, even across restarts.
    fn votes(&mut self, id: u64, term: u64, for_whom: u64) {
        let first = *self.votes.entry((id, term)).or_insert(for_whom);
        self.expect(first == for_whom, || {
            format!("{id} votes for {first} and for {for_whom} in term {term} (O27)")
        });
    }

    /// The entries that a leader counts as matched are on the follower's disk, unless a later leader overwrote them.
    fn matched(&mut self, seen: &Seen<'_>) {
        let id = seen.id;
        let term = seen.core.vitals().term;
        for (peer, matched) in seen.core.matched_peers() {
            let Some(disk) = (seen.disk)(peer) else { continue };
            let state = disk.extent();
            if (seen.wiped)(peer) || state.hard_state.term > term || matched < state.first_index {
                continue;
            }

            let held = disk.term(matched).ok();
            let known = seen.log.term(matched);
            self.expect(known.is_none() || held == known, || {
                format!("{id} takes {peer} to hold {known:?}/{matched}, its disk has {held:?} (O7)")
            });
        }
    }

    /// A node has applied an entry: it was committed, it is on the node's own disk, and all nodes agree on it.
    pub(super) fn may_apply(&mut self, id: u64, entry: &Entry, store: &MemStore) {
        let Entry { term, index, .. } = *entry;
        let committed = self.ledger.get(index as usize - 1).is_some_and(|committed| {
            committed.term == term
                && committed.get_entry_type() == entry.get_entry_type()
                && committed.data == entry.data
        });
        self.expect(committed, || format!("{id} applies {term}/{index}, which is not committed"));

        let durable = store.term(index).is_ok_and(|durable| durable == term);
        self.expect(durable, || {
            format!("{id} applies {term}/{index}, which is not on its disk (O3)")
        });

        if let Ok(Some(ChangeEntry { proposal: Some(proposal), .. })) =
            ChangeEntry::read(&convert::entry_view(entry))
        {
            self.took_effect(id, proposal);
            self.expect(index <= store.extent().hard_state.commit, || {
                format!(
                    "{id} applies the change {term}/{index}, whose commit is not on its disk (O44)"
                )
            });
        }

        let bound =
            Payload::of(entry).ok().and_then(|payload| self.bound.get(&payload.id()?).copied());
        self.expect(bound.is_none_or(|bound| bound == term), || {
            format!("{id} applies {term}/{index}, which is bound to term {bound:?} (O32)")
        });
    }

    /// A proposal is meant for one term: no entry of another one may hold it.
    pub fn binds(&mut self, proposal: ProposalId, term: u64) {
        self.bound.insert(proposal, term);
    }

    /// A node's leadership of `term` is confirmed. `led` is the latest term that any node led when the check began.
    pub fn leadership(&mut self, id: u64, term: u64, led: u64) {
        let leader = self.leader_of(term);
        self.expect(leader == Some(id) && term >= led, || {
            format!(
                "{id} is told that it leads term {term}: {leader:?} did, and {led} had begun (O31)"
            )
        });
    }

    /// The node that was seen to lead a term.
    #[must_use]
    pub fn leader_of(&self, term: u64) -> Option<u64> {
        self.leaders.get(&term).copied()
    }

    /// The latest term in which any node was seen to lead.
    #[must_use]
    pub fn latest_led(&self) -> u64 {
        self.leaders.last_key_value().map_or(0, |(term, _)| *term)
    }

    /// A node's state at an index.
    pub fn state(&mut self, id: u64, index: u64, digest: u64) {
        self.applied = self.applied.max(index);
        let known = *self.states.entry(index).or_insert(digest);
        self.expect(known == digest, || format!("{id}: the state at {index} differs from others'"));
    }

    /// A proposal had an effect: it may not be refused for good.
    pub(crate) fn took_effect(&mut self, id: u64, proposal: ProposalId) {
        let end = *self.ends.entry(proposal).or_insert(End::TookEffect);
        self.expect(end == End::TookEffect, || {
            format!("{id}: {proposal:?} takes effect after a definite refusal (O29)")
        });
    }

    /// Whether a proposal had an effect at any node.
    #[must_use]
    #[cfg(feature = "wal")]
    pub(crate) fn has_taken_effect(&self, proposal: ProposalId) -> bool {
        self.ends.get(&proposal) == Some(&End::TookEffect)
    }

    /// A proposer was told that its proposal will never take effect: it may not.
    pub(crate) fn refused_for_good(&mut self, id: u64, proposal: ProposalId) {
        let end = *self.ends.entry(proposal).or_insert(End::RefusedForGood);
        self.expect(end == End::RefusedForGood, || {
            format!("{id}: {proposal:?} took effect and is refused (O29)")
        });
    }

    /// A read is answered from a state that holds at least all that was known when it was asked.
    pub fn read(&mut self, id: u64, asked_at: u64, index: u64, applied: u64) {
        self.expect(asked_at <= index && index <= applied, || {
            format!("{id}: a read asked at {asked_at} is answered with {index} at {applied} (O24)")
        });
    }

    /// A new leader has all that was committed before its term (Raft paper, 5.4.3).
    fn leads(&mut self, id: u64, leads: u64, log: &Shadow) {
        let lacks = self.ledger.iter().zip(&self.committed_in).find(|(entry, committed_in)| {
            let held = log.term(entry.index);
            let differs = held.is_some_and(|term| term != entry.term) || entry.index > log.last();
            **committed_in < leads && differs
        });
        if let Some((Entry { term, index, .. }, _)) = lacks {
            self.violations.push(format!("{id} leads term {leads} without {term}/{index}"));
        }
    }

    /// Checks a member after each of its steps. Returns the index up to which its committed entries were compared: the
    /// next [`Seen::commit`].
    pub fn observe(&mut self, seen: &Seen<'_>) -> u64 {
        let Seen { id, core, log, commit: commit_before, .. } = *seen;
        let vitals = core.vitals();
        let durable = core.durable_index();
        self.expect(vitals.commit >= commit_before, || {
            format!("{id}: commit goes back from {commit_before} to {}", vitals.commit)
        });
        self.expect(vitals.applied <= vitals.commit.min(durable), || {
            format!(
                "{id}: applied {} of {} committed and {durable} durable",
                vitals.applied, vitals.commit
            )
        });

        let on_disk = (seen.disk)(id).and_then(|disk| disk.term(durable).ok());
        let in_memory = log.term(durable);
        self.expect(in_memory.is_none() || on_disk == in_memory, || {
            format!("{id} takes {in_memory:?}/{durable} for durable, its disk has {on_disk:?}")
        });

        if vitals.role == Role::Leader {
            let first = *self.leaders.entry(vitals.term).or_insert(id);
            self.expect(first == id, || format!("{first} and {id} both lead term {}", vitals.term));
            if !seen.led {
                self.leads(id, vitals.term, log);
            }
            self.matched(seen);
        }

        let compared = self.compare_committed(seen, vitals.commit);
        if vitals.commit > self.committed() {
            self.record_commit(seen);
        }
        compared
    }

    /// Compares the entries that a member has newly committed with the ledger. Returns the index up to which it did.
    fn compare_committed(&mut self, seen: &Seen<'_>, commit: u64) -> u64 {
        let Seen { id, core, log, commit: commit_before, .. } = *seen;
        // While a snapshot waits to be installed, its entries count as committed, but the log is still the old one. So
        // that log says nothing about entries up to the snapshot or after it. They are checked after the installation.
        let first = core.log_bounds().0;
        let held = log.term(first - 1);
        let waits = held.is_some() && held != self.committed_term(first - 1);
        let last = if waits { first - 1 } else { commit };

        for index in first.max(commit_before + 1)..=last.min(self.committed()) {
            let committed = self.ledger[index as usize - 1].term;
            let held = log.term(index);
            self.expect(held.is_none_or(|held| held == committed), || {
                format!("{id} has {held:?}/{index} committed, others {committed}/{index}")
            });
        }
        last
    }

    /// Adds the entries that a member is the first to commit to the ledger.
    fn record_commit(&mut self, seen: &Seen<'_>) {
        let id = seen.id;
        let vitals = seen.core.vitals();
        self.expect(vitals.role == Role::Leader, || {
            format!("{id} knows {} committed before any leader does", vitals.commit)
        });
        self.has_majority(seen, vitals.commit);

        for index in self.committed() + 1..=vitals.commit {
            let Some(entry) = seen.log.get(index) else {
                return self.violation(format!("{id} commits {index}, which it lacks"));
            };
            self.commit(entry.clone(), vitals.term);
        }
    }

    /// A newly committed entry is on the disks of a majority, in each half of the configuration.
    fn has_majority(&mut self, seen: &Seen<'_>, commit: u64) {
        let configuration = seen.core.configuration();
        let term = seen.log.term(commit);
        for half in [configuration.voters(), configuration.voters_outgoing()] {
            // A member that has lost its disk may have acknowledged the entry before. As it never votes again, each
            // leader is elected by somebody who holds the entry.
            let holding = half.iter().filter(|&&voter| {
                let holds = (seen.disk)(voter).is_some_and(|disk| disk.term(commit).ok() == term);
                holds || (seen.wiped)(voter)
            });
            let holders = holding.count();
            self.expect(half.is_empty() || 2 * holders > half.len(), || {
                let id = seen.id;
                format!("{id} commits {term:?}/{commit}, which is on {holders} disks of {half:?}")
            });
        }
    }
}
