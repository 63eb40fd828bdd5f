//! Follows the commands that a leader holds back for group commit, and checks that nothing overtakes them (O35).
//!
//! The checks do not look into the core's queue. A command is held if it is neither in a `Ready` nor refused after the
//! poll that follows its proposal, and the core reports a hold.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use oarlock_core::StateMachine;
use oarlock_membership::ProposalId;
use oarlock_wire::Payload;
use raft::eraftpb::Entry;

use super::{Context, Node};
use crate::sim::report::holds::HoldEnd;
use crate::witness::Witness;

#[derive(Default)]
pub(crate) struct HeldCommands {
    /// The commands of the present step that are neither appended nor refused.
    proposed: BTreeSet<ProposalId>,
    /// The same, of earlier steps.
    held: BTreeSet<ProposalId>,
    /// Whether commands were held before the present step.
    were_held: bool,
    /// The present step, if it is of a kind that can end a hold.
    pub(crate) step: Option<HoldEnd>,
    /// The reading of the member's clock for which a wake is scheduled.
    pub(crate) wake: Option<Duration>,
    /// The same for a commit index that waits for the next append.
    pub(crate) notice_wake: Option<Duration>,
}

impl HeldCommands {
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(crate) fn note_proposal(&mut self, id: ProposalId) {
        self.proposed.insert(id);
        self.step = Some(HoldEnd::Command);
    }

    pub(super) fn forget(&mut self, id: ProposalId) {
        self.proposed.remove(&id);
        self.held.remove(&id);
    }

    /// Notes the entries of a `Ready`. A member's proposals keep their order.
    pub(super) fn note_appended(&mut self, entries: &[Entry], witness: &mut Witness) {
        if self.proposed.is_empty() && self.held.is_empty() {
            return;
        }

        for id in entries.iter().filter_map(|entry| Payload::of(entry).ok()?.id()) {
            self.forget(id);
            if let Some(first) = self.held.first()
                && first.origin == id.origin
                && *first < id
            {
                witness
                    .violation(format!("{} lets a proposal overtake a held one (O35)", id.origin));
            }
        }
    }
}

impl<M: StateMachine> Node<M> {
    /// Checks and counts what a step has done to the held commands. The core is idle.
    pub(super) fn follow_hold(&mut self, cx: &mut Context<'_, M>) {
        let step = self.process.commands.step.take();
        if self.process.commands.were_held {
            self.check_hold(step, cx);
        }

        let is_holding = self.leads() && self.core.hold().is_some();
        // A wait for callers expects at most a few commands here, and the other two waits any number.
        let awaits_commit = self.core.hold().is_some_and(|hold| hold.commands > 512)
            && self.core.durable_index() == self.core.log_bounds().1;
        let commands = &mut self.process.commands;
        let proposed = take(&mut commands.proposed);
        if is_holding {
            for id in proposed {
                cx.env.trace.log(self.id, || format!("holds command {} back", id.sequence));
                cx.env.holds.commands += 1;
                cx.env.holds.for_commits += u64::from(awaits_commit);
                commands.held.insert(id);
            }
        } else {
            commands.held.clear();
        }
        commands.were_held = !commands.is_empty();
    }

    fn check_hold(&self, step: Option<HoldEnd>, cx: &mut Context<'_, M>) {
        if !self.leads() {
            return cx.env.holds.count(HoldEnd::LostLeadership);
        }

        let end = if self.core.is_transferring() { Some(HoldEnd::Transfer) } else { step };
        if self.process.commands.is_empty() {
            if let Some(end) = end {
                cx.env.holds.count(end);
            }
            return;
        }

        // Behind a history id that may still be overwritten, all proposals have to wait (M11).
        let history = self.core.history();
        if history.history.is_some() && !history.is_settled {
            return;
        }

        let cause = match end {
            // A leader whose disk hangs appends nothing more, and leaves its commands to its successor (O12).
            Some(HoldEnd::Transfer) if self.core.is_disk_stalled() => return,
            Some(HoldEnd::Transfer) => "a transfer",
            Some(HoldEnd::Change) => "a change of the members",
            Some(HoldEnd::Stop) => "a stop",
            _ if self.core.hold().is_none() => "the end of their hold",
            _ => return,
        };
        cx.witness.violation(format!("{} keeps held commands back after {cause} (O35)", self.id));
    }
}
