//! No repair, rescue or remedy gives up the last copy of an acknowledged write without saying so (M18, M21, M22).

use std::collections::BTreeSet;

use super::history::Directory;
use super::limits::Limit;
use super::process::Node;
use super::volume::Volume;
use super::world::{MACHINES, Refusal, World, url};

/// A message has to contain one of these before the operator gives up the last copy of a write.
const WARNINGS: [&str; 2] = ["only copy", "is known to have"];

impl World {
    /// The acknowledged writes of a machine's history on `volume`.
    pub(super) fn acknowledged_on(&self, at: usize, volume: &Volume) -> BTreeSet<String> {
        &volume.words() & &self.history(at).outputs.acknowledged
    }

    /// The other machines with a directory of the same history.
    fn fellows(&self, at: usize) -> Vec<usize> {
        (0..MACHINES).filter(|other| *other != at && self.label(*other) == self.label(at)).collect()
    }

    /// Whether the logs of a history that has gone back no longer both have the last entry that both have committed.
    pub(super) fn cannot_compare(&self, at: usize, volume: &Volume, other: usize) -> bool {
        let Some(theirs) = self.machines[other].volume.contents() else { return false };
        self.history(at).has_gone_back
            && volume.contents().is_none_or(|ours| {
                let (ours, theirs) = (ours.recovered, theirs.recovered);
                ours.hard_state.commit.min(theirs.hard_state.commit)
                    < ours.first_index.max(theirs.first_index)
            })
    }

    /// Whether a history has gone back, and the log on `older` looks like one with a tail that a later leader has
    /// replaced by that on `newer`.
    fn looks_replaced(&self, at: usize, older: &Volume, newer: &Volume) -> bool {
        let Some((older, newer)) = older.contents().zip(newer.contents()) else { return false };
        let first_difference = older.entries.iter().find_map(|old| {
            let new = newer.entries.iter().find(|new| new.index == old.index)?;
            (old != new).then_some((old, new))
        });
        self.history(at).has_gone_back
            && newer.entries.last().map(|it| it.term) > older.entries.last().map(|it| it.term)
            && first_difference.is_some_and(|(old, new)| {
                old.index > older.recovered.hard_state.commit && old.term != new.term
            })
    }

    pub(super) fn note_reverts(&mut self) {
        for at in 0..MACHINES {
            self.note_revert(at);
        }
    }

    /// Notes whether an acknowledged write is missing after a revert: on a majority of the voters that this member
    /// knows, or on every machine.
    fn note_revert(&mut self, at: usize) {
        let Some(history) = self.label(at).filter(|_| self.history(at).is_reverted) else { return };
        let voters = self.known_voters(at);
        let machines = voters.iter().filter_map(|&id| self.machine_of(Directory { history, id }));
        let held: Vec<_> = machines.map(|voter| self.machines[voter].volume.words()).collect();
        let has_copy = voters.iter().any(|id| self.histories[history].reverted.contains(id));
        let left: BTreeSet<_> = self.machines.iter().flat_map(|it| it.volume.words()).collect();
        let is_lost = |word| {
            !left.contains(word)
                || has_copy
                    && 2 * held.iter().filter(|words| !words.contains(word)).count() > voters.len()
        };
        if self.histories[history].outputs.acknowledged.iter().any(is_lost) {
            self.histories[history].has_gone_back = true;
        }
    }

    /// A repair has set the `old` data aside.
    pub(super) fn check_repair(&mut self, at: usize, old: &Volume) {
        let mut lost = self.acknowledged_on(at, old);
        for other in (0..MACHINES).filter(|other| *other != at) {
            lost = &lost - &self.machines[other].volume.words();
        }
        if !lost.is_empty() {
            assert!(
                self.fellows(at).into_iter().any(|other| self.cannot_compare(at, old, other)),
                "the repair of machine {at} gives up the last copy of {lost:?} (M22)"
            );
            self.excuse(at, Limit::NothingToCompare);
        }
        let own = self.machines[at].directory.expect("it had data");
        assert!(
            self.history(at).was_removed(own.id),
            "machine {at} sets its data aside, and its cluster has not removed it (M22)"
        );
    }

    /// A rescue that has asked the others goes on with the words `kept`.
    pub(super) fn check_rescue(&mut self, at: usize, before: &Volume, kept: &BTreeSet<String>) {
        for other in self.fellows(at) {
            let survivor = &self.machines[other];
            let lost = &self.acknowledged_on(other, &survivor.volume) - kept;
            if lost.is_empty() {
                continue;
            }
            if !self.holds_port(other)
                || !self.reaches(at, other)
                || self.is_unknown_to(at, before, other)
            {
                self.excuse(at, Limit::SilentSurvivor);
                continue;
            }
            assert!(
                survivor.volume.before_damage.is_none(),
                "the rescue of machine {at} passes over the damaged survivor on machine {other} (M18)"
            );
            if self.looks_replaced(at, &survivor.volume, before) {
                self.excuse(at, Limit::UnstoredCommit);
                continue;
            }
            assert!(
                self.cannot_compare(at, before, other),
                "the rescue of machine {at} gives up {lost:?}, which machine {other} holds (M18)"
            );
            self.excuse(at, Limit::NothingToCompare);
        }
    }

    /// Whether neither the log on `volume` nor the machine's list names `other`, and no member that dials the machine
    /// is that one, or lists it.
    fn is_unknown_to(&self, at: usize, volume: &Volume, other: usize) -> bool {
        let Some(own) = volume.contents().map(|contents| contents.recovered) else { return false };
        let lists = |node: &Node| node.core.cluster().member_by_peer_url(&url(other)).is_some();
        let reveals = |fellow| {
            self.dials(fellow, at) && (fellow == other || self.node(fellow).is_some_and(lists))
        };

        // The log keeps the directory id of a removed member, but not its URL.
        let removed = volume.removed_members().unwrap_or_default();
        own.known_directory_ids().keys().all(|id| removed.contains(id) || self.homes[id] != other)
            && !self.contacts(at).contains(&other)
            && !self.fellows(at).into_iter().any(reveals)
    }

    /// A refusal says to rescue `survivor` instead.
    pub(super) fn check_recommendation(&mut self, at: usize, survivor: usize) {
        self.note(at, "is told to rescue another survivor");
        let (volume, Some(theirs)) =
            (&self.machines[at].volume, self.machines[survivor].volume.contents())
        else {
            return;
        };
        let lost = &self.acknowledged_on(at, volume) - &theirs.words;
        if !lost.is_empty() {
            if self.looks_replaced(at, volume, &self.machines[survivor].volume) {
                return self.excuse(at, Limit::UnstoredCommit);
            }
            assert!(
                self.cannot_compare(at, volume, survivor),
                "machine {at} recommends machine {survivor}, which lacks {lost:?} (M18)"
            );
            self.excuse(at, Limit::NothingToCompare);
        }
    }

    /// The operator is about to follow a refusal, and to take a directory away in favour of a cluster with the
    /// words `kept`.
    pub(super) fn check_advice(&mut self, at: usize, kept: &BTreeSet<String>, refusal: &Refusal) {
        if self.label(at).is_none() {
            return;
        }
        let held = self.acknowledged_on(at, &self.machines[at].volume);
        let lost = &held - kept;
        if !lost.is_empty() {
            let advice = format!("{}; {}", refusal.text, refusal.remedy);
            assert!(
                WARNINGS.iter().any(|warning| advice.contains(warning)),
                "machine {at} is told to give up {lost:?} without a warning (M21): {advice}"
            );
            self.note(at, "is told to keep its data");
        }
    }
}
