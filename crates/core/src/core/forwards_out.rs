//! Proposals that this node has forwarded, and that the leader has not answered yet.
//!
//! The transport may lose a forward without a report: the leader's messages arrive before this node's own connection to
//! it is up, or the leader's inbox is full. So a forward without an answer is sent again, to the same leader in the
//! same term. The leader recognises the duplicate by its id, and repeats its answer, or answers later if it has none
//! yet (O29).

use std::collections::{BTreeMap, VecDeque};

use oarlock_membership::ProposalId;
use oarlock_wire::{Forward, ForwardReply};

/// The largest number of forwards that wait for an answer. The leader answers when it has appended them. Until then
/// they take up space in its inbox, which silently drops the excess, and in the lane to it.
const MAX_AWAITED: usize = 512;

/// The forwards without an answer, kept in case they have to be sent again.
#[derive(Debug, Default)]
pub(super) struct Forwarded {
    sent: BTreeMap<ProposalId, PendingForward>,
    /// The present leader to which proposals are forwarded, and its term.
    asked: (u64, u64),
    /// The tick at which each forward was sent to that leader, in order. Some may have been answered since.
    awaited: VecDeque<(u64, ProposalId)>,
    /// How many of `sent` are awaited.
    unanswered: usize,
    /// Forwards to that leader without an answer for too long. Some may have been answered since.
    overdue: VecDeque<ProposalId>,
    /// Ticks so far.
    now: u64,
}

/// A forward without an answer.
#[derive(Debug)]
pub(super) struct PendingForward {
    leader: u64,
    pub(super) forward: Forward,
    /// Whether it was sent more than once. Then the refusal of one copy does not prove that no other copy was appended.
    pub(super) repeated: bool,
    awaited: bool,
}

impl Forwarded {
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    pub(super) fn trim(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }

    /// Whether some forwards have to be sent again.
    pub(super) fn has_overdue(&self) -> bool {
        !self.overdue.is_empty()
    }

    /// How many forwards may be sent to this leader of this term now. Those to another leader are no longer awaited,
    /// because the log will show their outcome.
    pub(super) fn free_slots(&mut self, asked: (u64, u64)) -> usize {
        if self.asked != asked {
            self.asked = asked;
            self.awaited.clear();
            self.overdue.clear();
            self.unanswered = 0;
            for sent in self.sent.values_mut() {
                sent.awaited = false;
            }
        }
        MAX_AWAITED.saturating_sub(self.unanswered)
    }

    /// A forward is sent to the leader for the first time.
    pub(super) fn send(&mut self, forward: Forward) {
        let (id, leader) = (forward.id, self.asked.0);
        self.sent.insert(id, PendingForward { leader, forward, repeated: false, awaited: true });
        self.awaited.push_back((self.now, id));
        self.unanswered += 1;
    }

    /// The next forward that has to be sent to the leader again. It counts as sent.
    pub(super) fn send_again(&mut self) -> Option<Forward> {
        while let Some(id) = self.overdue.pop_front() {
            if let Some(sent) = self.sent.get_mut(&id) {
                (sent.repeated, sent.awaited) = (true, true);
                self.awaited.push_back((self.now, id));
                self.unanswered += 1;
                return Some(sent.forward.clone());
            }
        }
        None
    }

    /// Called for each tick. A forward without an answer for `retry_ticks` ticks is presumed lost.
    pub(super) fn tick(&mut self, retry_ticks: u32) {
        self.now += 1;
        while let Some((at, id)) = self.awaited.front().copied()
            && at + u64::from(retry_ticks) <= self.now
        {
            self.awaited.pop_front();
            if let Some(sent) = self.sent.get_mut(&id).filter(|sent| sent.awaited) {
                sent.awaited = false;
                self.unanswered -= 1;
                self.overdue.push_back(id);
            }
        }
    }

    /// Removes and returns the forward that this reply answers. `None` if it was answered before, was never sent, or
    /// was sent again in a later term.
    pub(super) fn answered(&mut self, from: u64, reply: &ForwardReply) -> Option<PendingForward> {
        let sent = self.sent.get(&reply.id())?;
        let answers = sent.leader == from && reply.term() == sent.forward.term;
        if answers { self.remove(reply.id()) } else { None }
    }

    /// Keeps a forward until the log shows its outcome. It is not sent again in its term.
    pub(super) fn keep(&mut self, sent: PendingForward) {
        self.sent.insert(sent.forward.id, PendingForward { awaited: false, ..sent });
    }

    pub(super) fn remove(&mut self, id: ProposalId) -> Option<PendingForward> {
        let sent = self.sent.remove(&id)?;
        self.unanswered -= usize::from(sent.awaited);
        Some(sent)
    }

    /// Removes and returns the forwards for which `over` is true.
    pub(super) fn extract(&mut self, mut over: impl FnMut(&Forward) -> bool) -> Vec<Forward> {
        let ids: Vec<ProposalId> = self
            .sent
            .values()
            .map(|sent| &sent.forward)
            .filter(|f| over(f))
            .map(|f| f.id)
            .collect();
        ids.into_iter().filter_map(|id| self.remove(id)).map(|sent| sent.forward).collect()
    }
}
