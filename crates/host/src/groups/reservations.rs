//! The first snapshot of a new member must not overlap another group's state (H9).
//!
//! The state machines reserve the keys that they accept, but only in memory. A stored snapshot is restored even after a
//! crash. So the host's record keeps the descriptor until the restore, in case the member does not start at once.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use oarlock_host_core::members::GroupMember;

use super::table::{Groups, State};
use crate::peers::{LifecycleKind, LifecycleMessage};
use crate::{Error, Group, Machines, log};

/// What became of a new member that was offered to this host.
#[derive(PartialEq, Eq)]
pub(super) enum Offer {
    Accepted,
    Deferred,
}

impl<M: Machines> Groups<M> {
    /// Offers a new member to the state machines, which reserve its keys if they accept it. A deferral is counted.
    pub(super) fn offer_member(&self, group: GroupMember, descriptor: &[u8]) -> Offer {
        // Check the limit for descriptors from other hosts too, because the record stores accepted descriptors.
        let accepts = descriptor.len() <= Group::MAX_DESCRIPTOR
            && catch_unwind(AssertUnwindSafe(|| self.machines.accept(group.into(), descriptor)))
                .unwrap_or(false);
        if accepts {
            return Offer::Accepted;
        }

        self.deferrals.fetch_add(1, Relaxed);
        let id = group.id;
        let bytes = descriptor.len();
        log::info!(
            "`accept` defers the new member of group {id}, whose descriptor has {bytes} bytes"
        );
        Offer::Deferred
    }

    /// Reserves the keys of a member's snapshot, or returns `false` to refuse it. Only the first snapshot is checked,
    /// because later ones cover no keys beyond the member's state.
    pub(super) fn admit_snapshot(&self, group: GroupMember, descriptor: Option<&[u8]>) -> bool {
        let Ok(node) = self.started_node(group.id) else { return false };
        if node.vitals().applied > 0 {
            return true;
        }

        let offer = descriptor.map_or(Offer::Deferred, |keys| self.offer_member(group, keys));
        if offer == Offer::Deferred {
            self.tell_of_split(group, node.cluster().id(), node.leader());
            return false;
        }

        let Some(descriptor) = descriptor.filter(|keys| !keys.is_empty()) else { return true };
        let recorded = self.engine.guard.record.reserve(group, descriptor);
        self.reserved.lock().insert(group);
        recorded.is_ok()
    }

    /// Tells the `peer` of a new member that the split which created a local descendant is committed. The peer's state
    /// overlaps the descendant until the peer applies the split, and the peer may have no other way to learn of the
    /// commit (H13).
    pub(super) fn tell_of_split(&self, new: GroupMember, cluster: u64, peer: u64) {
        let proof = self.engine.guard.record.journal().proof_of_split(new.id, cluster);
        if proof.is_some() && peer != 0 {
            let message = LifecycleMessage {
                kind: LifecycleKind::Committed,
                group: new.id,
                cluster,
                history: 0,
                from: new.member,
                to: peer,
            };
            self.engine.links.send_lifecycle_with(message, proof);
        }
    }

    /// Repeats the reservations of the members that are down. Call it after the members have started.
    pub(super) fn repeat_reservations(&self) {
        for (group, descriptor) in self.engine.guard.record.reservations() {
            self.reserved.lock().insert(group);
            if matches!(self.node(group.id), Err(Error::Down { .. }))
                && !self.needs_no_reservation(group)
            {
                // A refusal means that the member has restored, and split since.
                self.offer_member(group, &descriptor);
            }
        }
    }

    /// Whether the member has applied a snapshot or an entry, or was removed.
    fn needs_no_reservation(&self, group: GroupMember) -> bool {
        let table = self.table.read();
        match table.get(&group.id).filter(|entry| entry.group == group).map(|entry| &entry.state) {
            Some(State::Started { node, .. }) => node.vitals().applied > 0,
            Some(State::Down(_)) => false,
            Some(State::Removing(_)) | None => true,
        }
    }

    /// Queues the job that drops the reservations which are not needed any more.
    pub(super) fn end_reservations(self: &Arc<Self>) {
        let mut reserved = self.reserved.lock();
        let ended: Vec<_> =
            reserved.iter().copied().filter(|group| self.needs_no_reservation(*group)).collect();
        for group in &ended {
            reserved.remove(group);
        }
        drop(reserved);

        if ended.is_empty() {
            return;
        }
        let groups = Arc::clone(self);
        self.engine.jobs.short.push(Box::new(move || {
            if groups.engine.guard.record.end_reservations(&ended).is_err() {
                groups.reserved.lock().extend(ended);
            }
        }));
    }
}
