//! Proposals that other members forward to this one as the leader (O22).

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use oarlock_logstore::convert;
use oarlock_membership::{ChangeEntry, ProposalId};
use oarlock_wire::{Forward, ForwardRefusal, ForwardReply, Payload};
use raft::eraftpb::EntryType;

use super::Core;
use super::proposal_positions::ProposalPosition;
use super::proposals::{Queued, entry_of};
use crate::effects::Event;
use crate::{Busy, ProposeError, Unknown};

/// The limit of id ranges in `SeenForwards::runs`. A member begins a new range in each term, and after an id that was
/// not appended here.
const MAX_RUNS: usize = 32;

/// The outcome of proposals that other members forwarded to this leader, so that a repeated one gets the same answer
/// and is not appended again (O29).
#[derive(Debug, Default)]
pub(super) struct SeenForwards {
    max: usize,
    /// The term for which each was forwarded, and the answer, if there is one.
    answers: BTreeMap<ProposalId, (u64, Option<ForwardReply>)>,
    order: VecDeque<ProposalId>,
    /// Runs of consecutive ids that were [condensed](Self::condense), the oldest first, with their term.
    runs: VecDeque<(u64, RangeInclusive<ProposalId>)>,
    /// Whether no proposal was remembered since the last `condense`.
    is_condensed: bool,
}

impl SeenForwards {
    pub(super) fn new(max: usize) -> Self {
        Self { max, is_condensed: true, ..Self::default() }
    }

    fn get(&self, forward: &Forward) -> Option<&Option<ForwardReply>> {
        let Some((term, reply)) = self.answers.get(&forward.id) else {
            let is_in_run = self
                .runs
                .iter()
                .any(|(term, ids)| *term == forward.term && ids.contains(&forward.id));
            return is_in_run.then_some(&None);
        };
        (*term == forward.term).then_some(reply)
    }

    /// Shrinks the records of appended proposals to ranges of ids. A duplicate then gets no answer, and the log shows
    /// its outcome. If the id were forgotten, the duplicate could be refused, and the caller would wrongly be told that
    /// the proposal had no effect (O29).
    pub(super) fn condense(&mut self) {
        if self.is_condensed {
            return;
        }
        self.is_condensed = true;

        for (id, (term, reply)) in std::mem::take(&mut self.answers) {
            if matches!(reply, Some(ForwardReply::Accepted { .. })) {
                self.add_to_runs(id, term);
            } else {
                self.answers.insert(id, (term, reply));
            }
        }

        self.order.retain(|id| self.answers.contains_key(id));
        self.order.shrink_to_fit();
    }

    /// Extends the run that ends just before `id`, or begins a run. Either becomes the newest.
    fn add_to_runs(&mut self, id: ProposalId, term: u64) {
        let previous = ProposalId { sequence: id.sequence.saturating_sub(1), ..id };
        let run = self.runs.iter().rposition(|(of, ids)| (*of, *ids.end()) == (term, previous));
        let first = run.and_then(|at| self.runs.remove(at)).map_or(id, |(_, ids)| *ids.start());

        self.runs.push_back((term, first..=id));
        self.runs.drain(..self.runs.len().saturating_sub(MAX_RUNS));
    }

    /// Remembers a proposal that was forwarded for `term`, and its answer if it has one.
    pub(super) fn remember(&mut self, id: ProposalId, term: u64, reply: Option<ForwardReply>) {
        self.is_condensed = false;
        if self.answers.insert(id, (term, reply)).is_none() {
            self.order.push_back(id);
        }
        if self.order.len() > self.max
            && let Some(oldest) = self.order.pop_front()
        {
            self.answers.remove(&oldest);
        }
    }
}

impl Core {
    /// A member forwards a proposal to this one as its leader. The answer is an [`Event::ForwardReply`].
    pub fn handle_forward(&mut self, from: u64, forward: Forward) {
        if self.note_if_disputed(from) {
            return; // the sender's log has diverged (M20)
        }
        if let Some(reply) = self.proposals.seen_of(forward.kind).get(&forward) {
            // The forward was repeated or duplicated. Both copies must get the same answer, now or later, or one answer
            // would be wrong (O29).
            if let Some(reply) = reply.clone() {
                self.events.push_back(Event::ForwardReply { to: from, reply });
            }
            return;
        }

        let queued = Queued { from, bound: true, forward };
        let checked = self.forward_refusal(&queued);
        if let Err(error) = checked.and_then(|()| self.reserve_for_transfer(&queued.forward)) {
            return self.refuse(&queued, error);
        }

        self.proposals.remember(&queued.forward, None);
        self.proposals.has_bound = true;
        if let Err(queued) = self.proposals.queue(queued, self.room_for_held()) {
            self.refuse(&queued, ProposeError::Busy(Busy::Requests));
        }
    }

    fn forward_refusal(&self, queued: &Queued) -> Result<(), ProposeError> {
        let Queued { from, forward, .. } = queued;
        self.is_for_this_term(queued)?; // first, because other refusals are remembered for the term
        match self.may_append() {
            // A refusal would be final for this term, so the proposal waits for the end of the transfer (O53).
            Ok(()) | Err(ProposeError::Transferring) => {}
            Err(error) => return Err(error),
        }

        if forward.id.origin != *from || self.cluster.member(*from).is_none() {
            return Err(ProposeError::NotMember);
        }
        let max = self.max_request_bytes.saturating_add(Payload::MAX_OVERHEAD);
        if forward.data.len() > max {
            return Err(ProposeError::TooLarge { bytes: forward.data.len(), max });
        }

        // No member sends data that is malformed or names another id, so the sender is refused like a stranger. That
        // refusal is final, and `ProposeError` has no variant for bad data: `error_of` maps `Invalid` to it too.
        if id_in_data(forward) != Some(forward.id) {
            return Err(ProposeError::NotMember);
        }
        Ok(())
    }

    /// Checks the term of a proposal that is bound to one. Such a proposal is appended in that term or never.
    pub(super) fn is_for_this_term(&self, queued: &Queued) -> Result<(), ProposeError> {
        let raft = &self.raw.raft;
        if !queued.bound || queued.forward.term == raft.term {
            Ok(())
        } else {
            Err(ProposeError::NotLeader { asked: raft.id, leader: raft.leader_id })
        }
    }

    /// The leader's answer to a forwarded proposal.
    pub fn handle_forward_reply(&mut self, from: u64, reply: &ForwardReply) {
        let proposals = &mut self.proposals;
        let Some(sent) = proposals.forwarded.answered(from, reply) else { return };

        match *reply {
            ForwardReply::Refused { reason: ForwardRefusal::NotLeader { .. }, .. } => {
                proposals.deposed = (from, sent.forward.term);
                if sent.repeated {
                    proposals.forwarded.keep(sent); // an earlier copy may have been appended
                } else {
                    proposals.queue_again([Queued::free(sent.forward)]);
                }
            }
            // The entry may be in a snapshot that is being installed. `positions_lost` then answers the caller.
            ForwardReply::Accepted { index, term, .. }
                if index > self.pipeline.apply_cursor.handed()
                    || self.pipeline.installing.is_some() =>
            {
                proposals.positions.insert(ProposalPosition {
                    index,
                    term,
                    bound: false,
                    forward: sent.forward,
                });
            }
            ForwardReply::Accepted { .. } => {} // its result comes with the entry, or its deadline ends it
            ForwardReply::Refused { id, reason, .. } => {
                let error = if sent.repeated {
                    ProposeError::OutcomeUnknown(Unknown::Repeated)
                } else {
                    error_of(reason, from, sent.forward.data.len())
                };
                self.events.push_back(Event::Refused { id, error });
            }
        }
    }
}

/// The proposal id in the data of a forward; `None` if the data has none, or must not be appended.
fn id_in_data(forward: &Forward) -> Option<ProposalId> {
    if forward.kind.entry_type() == EntryType::EntryNormal {
        return Payload::decode(&forward.data).ok()?.id();
    }

    let entry = entry_of(forward);
    let change = ChangeEntry::read(&convert::entry_view(&entry)).ok()??;
    // A change with a rescue epoch is not checked when applied: only a rescue may write it, into its own log.
    if change.rescue.is_some() {
        return None;
    }
    change.proposal
}

/// The refusal to send to the member that forwarded the proposal.
pub(super) const fn reason_of(error: &ProposeError) -> ForwardRefusal {
    match error {
        ProposeError::NotLeader { leader, .. } | ProposeError::NotLeaderInTerm { leader, .. } => {
            ForwardRefusal::NotLeader { leader: *leader }
        }
        ProposeError::NoLeader => ForwardRefusal::NotLeader { leader: 0 },
        ProposeError::TooLarge { .. } => ForwardRefusal::TooLarge,
        ProposeError::Transferring => ForwardRefusal::Transferring,
        ProposeError::ConfChangePending => ForwardRefusal::ConfChangePending,
        ProposeError::NotMember => ForwardRefusal::NotMember,
        ProposeError::Stopped | ProposeError::Quarantined => ForwardRefusal::Stopping,
        ProposeError::Busy(Busy::LearnerBehind) => ForwardRefusal::LearnerBehind,
        ProposeError::Busy(Busy::DiskFull) => ForwardRefusal::DiskFull,
        ProposeError::Busy(_) | ProposeError::OutcomeUnknown(_) => ForwardRefusal::Busy,
    }
}

/// The error for a refusal by member `asked`, for a proposal of `bytes` with its header.
#[deny(clippy::wildcard_enum_match_arm)]
const fn error_of(reason: ForwardRefusal, asked: u64, bytes: usize) -> ProposeError {
    match reason {
        ForwardRefusal::NotLeader { leader } => ProposeError::NotLeader { asked, leader },
        ForwardRefusal::Busy => ProposeError::Busy(Busy::Leader),
        ForwardRefusal::LearnerBehind => ProposeError::Busy(Busy::LearnerBehind),
        ForwardRefusal::DiskFull => ProposeError::Busy(Busy::DiskFull),
        ForwardRefusal::TooLarge => ProposeError::TooLarge { bytes, max: 0 },
        ForwardRefusal::Transferring => ProposeError::Transferring,
        ForwardRefusal::ConfChangePending => ProposeError::ConfChangePending,
        ForwardRefusal::Invalid | ForwardRefusal::NotMember => ProposeError::NotMember,
        ForwardRefusal::Stopping => ProposeError::NotLeader { asked, leader: 0 },
        _ => ProposeError::Busy(Busy::Leader),
    }
}

#[cfg(test)]
mod tests {
    use oarlock_wire::ForwardKind;

    use super::*;

    #[test]
    fn condensing_keeps_refusals_and_the_ids_of_what_was_appended() {
        let id = |sequence| ProposalId { origin: 2, incarnation: 1, sequence };
        let refusal = ForwardReply::Refused { id: id(4), term: 7, reason: ForwardRefusal::Busy };
        let mut seen = SeenForwards::new(16);
        seen.remember(id(4), 7, Some(refusal.clone()));
        for index in [1, 2, 3, 6] {
            let accepted = ForwardReply::Accepted { id: id(index), index, term: 7 };
            seen.remember(id(index), 7, Some(accepted));
            seen.condense();
        }
        assert_eq!((seen.answers.len(), seen.order.len(), seen.runs.len()), (1, 1, 2));
        let (kind, data) = (ForwardKind::Normal, bytes::Bytes::new);
        let get = |at, term| seen.get(&Forward { id: id(at), kind, data: data(), term }).cloned();
        assert_eq!([get(1, 7), get(3, 7), get(6, 7)], [Some(None), Some(None), Some(None)]);
        assert_eq!([get(4, 7), get(5, 7), get(1, 8)], [Some(Some(refusal)), None, None]);
    }

    #[test]
    fn only_the_newest_forwards_and_runs_are_remembered() {
        let id = |number| ProposalId { origin: 2, incarnation: 1, sequence: 2 * number };
        let is_known = |seen: &SeenForwards, number| {
            let (kind, data) = (ForwardKind::Normal, bytes::Bytes::new());
            seen.get(&Forward { id: id(number), kind, data, term: 7 }).is_some()
        };
        let known = |seen: &SeenForwards| Vec::from_iter((1..=100).filter(|n| is_known(seen, *n)));
        let mut seen = SeenForwards::new(50);
        for index in 1..=100 {
            let accepted = ForwardReply::Accepted { id: id(index), index, term: 7 };
            seen.remember(id(index), 7, Some(accepted));
        }
        assert_eq!(known(&seen), Vec::from_iter(51..=100));
        seen.condense();
        assert_eq!(known(&seen), Vec::from_iter(101 - MAX_RUNS as u64..=100));
    }
}
