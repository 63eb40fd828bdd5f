//! Proposals and reads, and how they reach the node thread.

use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use oarlock_core::{Applied, Busy, ProposeError, ReadError};
use oarlock_membership::ProposalId;

use super::{NodeHandle, PROPOSAL_BYTES};
use crate::driver::inbox::Caller;
use crate::driver::inbox::input::{Data, ReadKind};
use crate::driver::requests::proposal::Proposal;
use crate::driver::requests::waiters::{Waiter, WaiterTable};
use crate::waiter::{Pending, pending};

/// # Deadlines and faster reads
impl<R: Send + 'static> NodeHandle<R> {
    /// As [`propose`](Self::propose), with a deadline of its own.
    pub fn propose_by(
        &self,
        data: impl Into<Bytes>,
        deadline: Instant,
    ) -> Pending<Applied<R>, ProposeError> {
        self.propose_as(data.into(), deadline, Proposal::application)
    }

    pub(super) fn propose_as(
        &self,
        data: Bytes,
        deadline: Instant,
        proposal: impl FnOnce(ProposalId, Bytes) -> Proposal,
    ) -> Pending<Applied<R>, ProposeError> {
        let max = self.shared().max_request_bytes.load(Ordering::Relaxed);
        if data.len() > max {
            return Pending::ready(Err(ProposeError::TooLarge { bytes: data.len(), max }));
        }

        let id = self.shared().next_id();
        let (resolver, pending) = pending();
        self.submit(proposal(id, data), deadline, Waiter::Apply(resolver));
        pending.by(deadline)
    }

    pub(super) fn submit(&self, proposal: Proposal, deadline: Instant, waiter: Waiter<R>) {
        if self.shared().inline_write.is_stalled() {
            // The node thread itself hangs in a write (O12).
            return waiter.refuse(ProposeError::Busy(Busy::DiskStalled));
        }

        let id = proposal.id();
        // Register first: the answer may come before `Inbox::data` returns.
        let max = self.shared().max_pending_bytes();
        let bytes = proposal.len() + PROPOSAL_BYTES;
        let is_registered = self.node.waiters.register(id, deadline, (bytes, max), waiter);
        if !is_registered {
            return;
        }

        if let Err(reason) = self.shared().inbox.data(Data::Propose { proposal, deadline }) {
            let error = reason.into_error(ProposeError::Busy, ProposeError::Stopped);
            self.node.waiters.refuse(id, error);
        }
    }

    /// As [`read_index`](Self::read_index), with a deadline of its own.
    pub fn read_index_by(&self, deadline: Instant) -> Pending<u64, ReadError> {
        self.read(deadline, ReadKind::Index)
    }

    /// The result of [`read_index`](Self::read_index) without a call to the node thread, if this node is the only
    /// member, is the leader, and has applied an entry of its term and all committed entries. Otherwise `None`, also
    /// while a write hangs or the node stops: call `read_index` then.
    #[must_use]
    pub fn try_read_index(&self) -> Option<u64> {
        let shared = self.shared();
        let (leads_alone, vitals) =
            shared.read(|published| (published.leads_alone, published.vitals));
        if !leads_alone || vitals.applied < vitals.commit || shared.inline_write.is_stalled() {
            return None;
        }
        shared.counters.reads.add(1);
        Some(vitals.commit)
    }

    /// As [`read_index`](Self::read_index), but a leader with a lease answers at once, without asking the other
    /// members. That is linearizable as long as the assumption of [`Config::lease_reads`](crate::Config::lease_reads)
    /// holds; otherwise the read may be stale. Without a lease it is the same as `read_index`: on followers, if leases
    /// are not configured on this node or on a majority, in a term in which a transfer of leadership was started, and
    /// while the configuration changes.
    #[doc(alias = "ReadOnlyLeaseBased")]
    pub fn read_lease(&self) -> Pending<u64, ReadError> {
        self.read(self.deadline(), ReadKind::Lease)
    }

    pub(super) fn read(&self, deadline: Instant, kind: ReadKind) -> Pending<u64, ReadError> {
        let (resolver, pending) = pending();
        let read = Data::Read { resolver, deadline, kind };
        match self.shared().inbox.with_caller_runs(Caller::User, |inbox| inbox.data(read)) {
            Ok(()) => pending.by(deadline),
            Err(reason) => {
                Pending::ready(Err(reason.into_error(ReadError::Busy, ReadError::Stopped)))
            }
        }
    }
}
