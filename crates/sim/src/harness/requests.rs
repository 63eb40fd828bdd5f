//! Proposals and reads of a node's callers.

use bytes::Bytes;
use oarlock_core::bootstrap::raise_incarnation;
use oarlock_membership::{ChangeRequest, EntryKind, ProposalId};
use oarlock_wire::{AttributeUpdate, Forward, ForwardKind, Payload};

use super::{Activity, Context, Error, Node, Process};
use crate::witness::Witness;

pub enum Proposal {
    Command(Bytes),
    Attributes(AttributeUpdate),
    Change(ChangeRequest),
}

/// A read without an answer.
pub(super) struct Read {
    /// The highest index that any client could know of when this one asked.
    known: u64,
    /// For a check of the leadership: the node's term, and the latest term in which any member led when it was asked.
    terms: Option<(u64, u64)>,
    pub(super) confirmed: Option<u64>,
}

impl<P: Process> Node<P> {
    pub const fn next_id(&mut self) -> ProposalId {
        self.sequence += 1;
        ProposalId { origin: self.id, incarnation: self.incarnation, sequence: self.sequence }
    }

    /// Sets the base of the sequence numbers, which the driver takes from the clock at a restart.
    pub const fn begin_sequence_at(&mut self, base: u64) {
        self.sequence = base;
    }

    /// Raises the number of starts, if the applied proposals show that the disk is an older copy (O22).
    pub(super) fn check_incarnation(&mut self) -> Result<(), Error> {
        let Self { id: origin, incarnation, sequence, .. } = *self;
        let needed =
            self.applier().needed_incarnation(ProposalId { origin, incarnation, sequence });
        if let Some(needed) = needed
            && self.core.is_participating()
        {
            raise_incarnation(&mut self.store, needed)?;
            self.incarnation = needed;
        }
        Ok(())
    }

    /// Proposes a batch, and returns its ids.
    pub fn propose(&mut self, proposals: impl IntoIterator<Item = Proposal>) -> Vec<ProposalId> {
        let batch: Vec<Forward> =
            proposals.into_iter().map(|proposal| self.encode(proposal, 0)).collect();
        let ids = batch.iter().map(|forward| forward.id).collect();
        self.core.handle_propose(batch);
        ids
    }

    /// Proposes a command. With a term, it counts in that term alone.
    pub fn propose_command(
        &mut self,
        command: Bytes,
        term: Option<u64>,
        witness: &mut Witness,
    ) -> ProposalId {
        let Some(term) = term else { return self.propose([Proposal::Command(command)])[0] };
        let forward = self.encode(Proposal::Command(command), term);
        let id = forward.id;
        if self.is_intact {
            witness.binds(id, term); // a member with an older copy of its disk reuses ids
        }
        self.core.handle_propose_in_term(forward);
        id
    }

    fn encode(&mut self, proposal: Proposal, term: u64) -> Forward {
        let id = self.next_id();
        let (kind, data) = match proposal {
            Proposal::Command(data) => {
                (EntryKind::Normal, Payload::Application { id, data }.encode())
            }
            Proposal::Attributes(update) => {
                (EntryKind::Normal, Payload::Attributes { id, update }.encode())
            }
            Proposal::Change(change) => change.proposed_by(id).encode(),
        };
        let kind = match kind {
            EntryKind::Normal => ForwardKind::Normal,
            EntryKind::ConfChange => ForwardKind::ConfChange,
            EntryKind::ConfChangeV2 => ForwardKind::ConfChangeV2,
        };
        Forward { id, kind, data, term }
    }

    /// Begins a read; `known` is the highest index that any client may know of. Returns whether a lease confirms it.
    pub fn read(&mut self, token: u64, known: u64) -> bool {
        let confirmed = self.core.lease_read();
        self.reads.insert(token, Read { known, terms: None, confirmed });
        if confirmed.is_none() {
            self.core.handle_read(token);
        }
        confirmed.is_some()
    }

    /// Asks the others whether the node leads. Returns `false` if the node itself knows that it does not.
    pub fn confirm_leadership(&mut self, token: u64, witness: &Witness) -> bool {
        let Some(term) = self.core.leads_in() else { return false };
        let terms = Some((term, witness.latest_led()));
        self.reads.insert(token, Read { known: witness.applied(), terms, confirmed: None });
        self.core.handle_read(token);
        true
    }

    pub(super) fn answer_reads(&mut self, cx: &mut Context<'_, P>) {
        let applied = self.core.applied();
        let leads_in = self.core.leads_in();
        for (token, read) in std::mem::take(&mut self.reads) {
            if let Some((term, _)) = read.terms
                && leads_in != Some(term)
            {
                P::notify(self, cx, Activity::LeadershipChecked { token, term, index: None });
                continue;
            }
            let Some(index) = read.confirmed.filter(|index| *index <= applied) else {
                self.reads.insert(token, read);
                continue;
            };

            cx.witness.read(self.id, read.known, index, self.applied().index);
            let answer = match read.terms {
                Some((term, led)) => {
                    cx.witness.leadership(self.id, term, led);
                    Activity::LeadershipChecked { token, term, index: Some(index) }
                }
                None => Activity::ReadServed { token, index },
            };
            P::notify(self, cx, answer);
        }
    }
}
