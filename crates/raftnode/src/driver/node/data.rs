//! Handles requests of callers, and messages of peers.

use std::time::{Duration, Instant};

use oarlock_core::driver::handshake;
use oarlock_core::util::hex::Hex;
use oarlock_core::{Busy, NodeEnd, ReadError, Status, StepError, TransferError, WaitError};
use oarlock_transport::Refusal;
use raft::eraftpb::MessageType::{MsgHeartbeat, MsgHeartbeatResponse};

use super::{Node, status};
use crate::driver::inbox::input::{Data, ReadKind};
use crate::driver::requests::proposal::Proposal;
use crate::log;
use crate::waiter::Resolver;

impl Node {
    pub(super) fn on_data(&mut self, data: impl Iterator<Item = Data>) {
        let now = self.now;
        let mut proposed = 0;
        for data in data {
            match data {
                Data::Propose { proposal, deadline } => {
                    proposed += 1;
                    if deadline <= now {
                        self.refuse(proposal.id(), self.unsent_proposal_error());
                    } else {
                        self.propose(proposal);
                    }
                }
                Data::Message { .. } if self.backlog.is_flooded(&self.settings) => {
                    self.shared.counters.messages_shed.add(1);
                }
                Data::Message { from, mut message } => {
                    if message.request_snapshot > 0 {
                        let min = self.shared.runtime.min_join_index();
                        message.request_snapshot = message.request_snapshot.max(min);
                    }
                    if matches!(message.get_msg_type(), MsgHeartbeat | MsgHeartbeatResponse) {
                        self.shared.links.note_heartbeat(from, now);
                    }
                    self.out.peers.note_sender(from, message.commit);
                    self.delayed_ack.arrived(&message);
                    if let Err(error) = self.core.handle_message(from, message) {
                        self.message_refused(from, &error);
                    }
                }
                Data::Forward { from, forward } => self.core.handle_forward(from, forward),
                Data::ForwardReply { from, reply } => self.core.handle_forward_reply(from, &reply),
                Data::Read { resolver, deadline, kind } => self.read(resolver, deadline, kind),
                Data::Transfer { to, resolver, deadline } => self.transfer(to, resolver, deadline),
                Data::Wait { condition, waiter } => self.on_wait(condition, waiter),
                Data::Backup(request) => self.on_backup(request),
                Data::Unreachable(peer) => self.core.handle_unreachable(peer),
                Data::Refused { peer, refusal } => self.on_refusal(peer, &refusal),
                Data::Campaign => self.core.handle_campaign(),
                // The vote promise to a leader is measured in ticks, so skipping ticks would end it early.
                Data::AdvanceTicks(_) if self.holds_vote_promise() => {}
                Data::AdvanceTicks(ticks) => {
                    self.core.advance_ticks(ticks);
                    self.after_ticks();
                }
                Data::Status(reply) => self.answer_status(reply),
            }
        }

        if proposed > 0 {
            self.check_leader_connection(); // an earlier connection must not count as one after these proposals
            self.shared.counters.proposals.add(proposed);
            self.core.handle_propose(self.proposals.take());
        }
    }

    /// Passes a proposal to the core, in order of arrival. Small ones are first framed together.
    fn propose(&mut self, proposal: Proposal) {
        match proposal {
            Proposal::Bare { id, data } => {
                if !self.proposals.fits(id, &data) {
                    self.core.handle_propose(self.proposals.take());
                }
                self.proposals.add(id, data);
            }
            Proposal::Framed(forward) => {
                self.core.handle_propose(self.proposals.take());
                self.core.handle_propose([forward]);
            }
            Proposal::InTerm(forward) => {
                self.core.handle_propose(self.proposals.take());
                self.core.handle_propose_in_term(forward);
            }
        }
    }

    fn read(&mut self, resolver: Resolver<u64, ReadError>, deadline: Instant, kind: ReadKind) {
        if self.core.vitals().is_quarantined {
            return resolver.resolve(Err(ReadError::Quarantined));
        }

        let mut leads_in = None;
        if kind == ReadKind::Leadership {
            let leader = self.core.vitals().leader;
            leads_in = self.core.leads_in();
            self.callers.reads.note_leadership(leads_in, leader);
            if leads_in.is_none() {
                return resolver.resolve(Err(ReadError::NotLeader { leader }));
            }
        }

        let Some(token) = self.callers.reads.take(resolver, deadline, leads_in) else { return };
        let index = if kind == ReadKind::Lease { self.core.lease_read() } else { None };
        match index {
            Some(index) => {
                self.shared.counters.reads_by_lease.add(1);
                self.callers.reads.confirm(vec![token], index);
                self.answer_reads(); // at once, if that is applied
            }
            None => self.core.handle_read(token),
        }
    }

    fn transfer(
        &mut self,
        to: Option<u64>,
        resolver: Resolver<(), TransferError>,
        deadline: Instant,
    ) {
        if self.callers.transfers.is_full() {
            return resolver.resolve(Err(TransferError::Busy(Busy::Requests)));
        }

        let to = to.unwrap_or_else(|| self.core.preferred_leader());
        match self.core.handle_transfer(to) {
            Ok(()) if to == self.shared.id => resolver.resolve(Ok(())),
            Ok(()) => self.callers.transfers.take(to, resolver, deadline),
            Err(error) => resolver.resolve(Err(error)),
        }
    }

    fn answer_status(&self, reply: Resolver<Status, WaitError>) {
        let mut status = status(&self.core, &self.shared, &self.out, self.backlog.unapplied());
        status.disk_stalled |= self.disks.is_stalled;
        self.shared.publish(|published| published.status = Some(Box::new(status.clone())));
        reply.resolve(Ok(status));
    }

    pub(super) fn holds_vote_promise(&self) -> bool {
        self.core.holds_vote_promise()
    }

    fn message_refused(&mut self, from: u64, error: &StepError) {
        match error {
            StepError::Refused(refused) => {
                self.shared.counters.messages_refused.add(1);
                let now = self.shared.now();
                let is_log_due =
                    self.refused_logged.is_none_or(|last| now - last > Duration::from_mins(1));
                if refused.is_fault() && is_log_due {
                    self.refused_logged = Some(now);
                    let sender = self.shared.member_label(from);
                    log::warn!(
                        id:% = Hex(self.shared.id), from:% = Hex(from), refused:%;
                        "a message from member {sender} was refused: {refused} (logged at most once a minute)"
                    );
                }
            }
            StepError::Shed => self.shared.counters.messages_shed.add(1),
            _ => {
                let from = Hex(from);
                log::trace!(
                    id:% = Hex(self.shared.id), from:%, error:%;
                    "a message from member {from} was ignored: {error}"
                );
            }
        }
    }

    /// Handles a peer's refusal of a connection. The node ends if the peer says that this member was removed, and is in
    /// a position to know (O19).
    fn on_refusal(&mut self, peer: u64, refusal: &Refusal) {
        if !self.ending.is_removed()
            && handshake::must_stop(refusal, peer, &self.core, &self.shared.config)
        {
            let me = self.shared.own_label();
            let witness = self.shared.member_label(peer);
            log::log!(
                self.shared.warn_unless_hosted(),
                id:% = Hex(self.shared.id), peer:% = Hex(peer);
                "member {witness} reports that this member, {me}, was removed from the cluster, so this node stops"
            );
            self.removal_reported();
        }
    }

    /// Handles another member's report that this one was removed. If a local caller requested the removal, the caller
    /// is answered, and gets time to pass the answer on before the node ends.
    pub(super) fn removal_reported(&mut self) {
        let was_requested_here = self.core.answer_own_removal();
        if self.ending.is_removed() {
            return;
        }

        if was_requested_here {
            self.ending.note_removal(self.shared.now());
        } else {
            self.ending.end(NodeEnd::Removed);
        }
    }
}
