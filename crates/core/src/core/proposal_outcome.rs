//! Determines from the log the outcome of proposals that were appended or forwarded.

use oarlock_logstore::{SnapshotMark, convert};
use oarlock_membership::{ChangeEntry, ProposalId};
use oarlock_wire::{Forward, ForwardKind, Payload, Verdict, Window};
use raft::eraftpb::{Entry, EntryType};

use super::Core;
use super::proposals::Queued;
use crate::effects::Event;
use crate::{ProposeError, Unknown};

impl Core {
    /// Compares committed entries with the log positions at which this node's proposals were appended, and with the
    /// terms for which they were forwarded. Proposals whose entries another leader has replaced are proposed again, or
    /// have failed if they are bound to their term.
    pub(in crate::core) fn resolve_positions(&mut self, committed: &[Entry]) {
        let proposals = &mut self.proposals;
        let Some((first, last)) = committed.first().zip(committed.last()) else { return };
        let later = last.term > std::mem::replace(&mut proposals.committed_term, last.term);
        if proposals.positions.is_empty() && proposals.forwarded.is_empty() {
            return;
        }

        if !proposals.forwarded.is_empty() {
            for id in committed.iter().filter_map(proposal_id) {
                proposals.forwarded.remove(id); // the leader's reply was lost; applying the entry gives the result
            }
        }

        let mut lost: Vec<Queued> = Vec::new();
        for position in proposals.positions.remove(first.index..=last.index) {
            let entry = &committed[(position.index - first.index) as usize];
            if entry.term != position.term {
                lost.push(position.into()); // another leader has overwritten the entry
            } else if position.forward.kind != ForwardKind::Normal
                && entry.get_entry_type() == EntryType::EntryNormal
            {
                // raft-rs replaced the conf change by an empty entry, because another was pending.
                let error = ProposeError::ConfChangePending;
                self.events.push_back(Event::Refused { id: position.forward.id, error });
            }
        }

        // An earlier leader's entries may be in the snapshot that is being installed. `positions_lost` handles that
        // case.
        if self.pipeline.installing.is_none() {
            if later {
                // No entry of an earlier term can follow one of this term.
                lost.extend(proposals.positions.remove_before_term(last.term).map(Queued::from));
            }
            // These proposals were forwarded in terms that are over, and the log does not contain them.
            let over = proposals.forwarded.extract(|forward| forward.term < last.term);
            lost.extend(over.into_iter().map(Queued::free));
        }
        self.propose_again(lost);
    }

    /// These proposals are certainly not in the log. They wait for the next leader, in front of later ones, but those
    /// that are bound to a term have failed (O32).
    fn propose_again(&mut self, mut lost: Vec<Queued>) {
        lost.sort_unstable_by_key(|queued| queued.forward.id);
        let (over, again): (Vec<_>, Vec<_>) = lost.into_iter().partition(|queued| queued.bound);
        self.proposals.queue_again(again);

        let asked = self.raw.raft.id;
        let leader = self.raw.raft.leader_id;
        for queued in over {
            self.refuse(&queued, ProposeError::NotLeader { asked, leader });
        }
    }

    /// A snapshot replaced the log up to `mark`, so the results of proposals in it are unknown. Its window tells which
    /// proposals those are; conf changes are not in the window, so any of them may be.
    pub(in crate::core) fn positions_lost(&mut self, mark: &SnapshotMark, mut window: Window) {
        let proposals = &mut self.proposals;
        // Entries behind the snapshot may have been handed over while it was being installed.
        proposals.committed_term = proposals.committed_term.max(mark.term);
        let term = proposals.committed_term;

        let in_snapshot: Vec<Queued> =
            proposals.positions.remove(0..=mark.index).map(Queued::from).collect();
        // No entry of an earlier term can follow.
        let mut lost: Vec<Queued> =
            proposals.positions.remove_before_term(term).map(Queued::from).collect();

        let (unknown, not_in_it): (Vec<Queued>, Vec<Queued>) =
            in_snapshot.into_iter().partition(|queued| add_to_window(&queued.forward, &mut window));
        lost.extend(not_in_it);
        let mut unknown: Vec<Forward> = unknown.into_iter().map(|queued| queued.forward).collect();
        unknown.extend(proposals.forwarded.extract(|forward| add_to_window(forward, &mut window)));

        let over = proposals.forwarded.extract(|forward| forward.term < term);
        lost.extend(over.into_iter().map(Queued::free));
        self.propose_again(lost);

        for Forward { id, .. } in unknown {
            let error = ProposeError::OutcomeUnknown(Unknown::Snapshot);
            self.events.push_back(Event::Refused { id, error });
        }
    }
}

/// Adds a command's id to the `window` of a snapshot. Returns whether the snapshot may contain the proposal: the window
/// had its id already, or it is a conf change.
fn add_to_window(forward: &Forward, window: &mut Window) -> bool {
    forward.kind != ForwardKind::Normal || window.accept(forward.id) != Verdict::First
}

/// The id of the proposal in an entry.
fn proposal_id(entry: &Entry) -> Option<ProposalId> {
    match entry.get_entry_type() {
        EntryType::EntryNormal => Payload::of(entry).ok()?.id(),
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
            ChangeEntry::read(&convert::entry_view(entry)).ok()??.proposal
        }
    }
}
