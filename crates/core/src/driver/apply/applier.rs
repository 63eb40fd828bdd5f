//! Turns committed entries into the steps of an apply loop: in order, each once, without a gap (O22, O23).

use std::sync::Arc;

use oarlock_logstore::SnapshotMark;
use oarlock_membership::{Levels, ProposalId};
use oarlock_wire::{
    AttributeUpdate, ComparisonStep, LogSummary, Payload, Secret, SnapshotHead, SnapshotHeadError,
    Verdict, Window, is_command, split_command,
};
use raft::eraftpb::{Entry, EntryType};

use super::Command;
use crate::bootstrap::Recovered;
use crate::{Core, MembersApplied, NodeError};

/// The state that an apply loop keeps beside the state machine's: all that the head of a snapshot holds.
#[derive(Debug)]
pub struct Applier {
    /// Index and term of the last entry that was taken.
    applied: (u64, u64),
    /// The index up to which the state contained every command at the start.
    state_applied: u64,
    window: Window,
    /// The summary of the entries that were taken, if the core compares logs or `proves_commits` is set.
    summary: Option<Box<LogSummary>>,
    /// Whether the receivers of snapshots learn from the summary which of their entries are committed (H13).
    proves_commits: bool,
    /// The first secret in the entries that were taken, or in the snapshot before them.
    secret: Option<Secret>,
    members: MembersApplied,
    /// The highest levels that this member reads.
    readable: Levels,
}

/// What an apply loop does for one entry.
#[derive(Debug)]
pub enum Action {
    /// Nothing: the entry is empty, or a duplicate.
    Skip,
    /// Tell the proposer that the outcome is unknown: the proposal is older than the window, and takes no effect.
    Stale(ProposalId),
    /// Nothing: the state machine's own data contains this command.
    Contained(ProposalId),
    /// Apply this command.
    Command(Command),
    /// The core has applied a [`MembersEntry`]. If the members have `changed`, tell the state machine.
    Members {
        /// False if the entry was refused, or repeats what was in force.
        changed: bool,
    },
    /// Take this step of a comparison of the states, which the member `origin` has proposed.
    Comparison {
        /// The id of the proposer, and so the owner of a fingerprint.
        origin: u64,
        /// The beginning of the comparison, or one member's fingerprint.
        step: ComparisonStep,
    },
}

/// A committed entry that changes the members, their attributes or the levels. Only the core can apply it.
#[derive(Debug)]
pub enum MembersEntry {
    /// A conf change.
    Change(Entry),
    /// An update of a member's name, URLs or profile.
    Attributes {
        /// The index of the entry.
        index: u64,
        /// The id of the proposal, by which its caller is answered.
        id: ProposalId,
        /// The member, and its new attributes.
        update: AttributeUpdate,
    },
    /// A level upgrade.
    Levels {
        /// The index of the entry.
        index: u64,
        /// The levels in force after the entry.
        to: Levels,
    },
}

impl MembersEntry {
    /// For [`apply_members`](crate::driver::ready_loop::apply_members).
    #[doc(hidden)]
    pub fn apply_to(self, core: &mut Core) -> MembersApplied {
        match self {
            Self::Change(entry) => core.handle_change_committed(&entry),
            Self::Attributes { index, id, update } => {
                core.handle_attributes_committed(index, id, &update)
            }
            Self::Levels { index, to } => core.handle_levels_committed(index, to),
        }
    }
}

impl Applier {
    /// For a `core` that has just been made from `recovered`. The state contains the commands up to `state_applied`.
    #[must_use]
    pub fn new(core: &Core, recovered: &Recovered, state_applied: u64, readable: Levels) -> Self {
        let summary = recovered.head.as_ref().and_then(SnapshotHead::summary);
        let proves_commits = core.is_hosted;
        Self {
            applied: recovered.snapshot.as_ref().map_or((0, 0), |mark| (mark.index, mark.term)),
            state_applied,
            window: recovered.window.clone(),
            summary: (proves_commits || core.log_summary().is_some())
                .then(|| Box::new(summary.cloned().unwrap_or_default())),
            proves_commits,
            secret: recovered.head.as_ref().and_then(SnapshotHead::secret),
            members: core.members_applied(false),
            readable,
        }
    }

    /// The index of the last entry that was taken.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.applied.0
    }

    /// The term of that entry.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.applied.1
    }

    /// The index and the term of the last entry that was taken in each recent term, in ascending order.
    pub fn term_ends(&self) -> impl Iterator<Item = (u64, u64)> {
        self.summary.iter().flat_map(|summary| summary.term_ends()).chain([self.applied])
    }

    /// The index up to which the state contained every command at the start.
    #[must_use]
    pub const fn state_applied(&self) -> u64 {
        self.state_applied
    }

    /// The members and the levels after the last entry.
    #[must_use]
    pub const fn members(&self) -> &MembersApplied {
        &self.members
    }

    /// The incarnation that this member needs, if a higher id than its `last_issued` one was applied. The member then
    /// runs on an older copy of its directory, and the window would skip its proposals.
    #[must_use]
    pub fn needed_incarnation(&self, last_issued: ProposalId) -> Option<u64> {
        let highest = self.window.highest(last_issued.origin)?;
        highest.incarnation.checked_add(1).filter(|_| highest > last_issued)
    }

    /// Takes the next committed entry. `ask_core` must call [`apply_members`](crate::driver::ready_loop::apply_members)
    /// and return its result.
    ///
    /// # Errors
    /// The entry leaves a gap or cannot be read, or `ask_core` has failed. The node has to end.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn take<E: From<NodeError>>(
        &mut self,
        entry: Entry,
        ask_core: impl FnOnce(MembersEntry) -> Result<MembersApplied, E>,
    ) -> Result<Action, E> {
        if is_command(&entry) {
            return Ok(self.take_command(entry)?);
        }
        if !self.begin(&entry)? {
            return Ok(Action::Skip);
        }

        let index = entry.index;
        let term = entry.term;
        self.secret = self.secret.or_else(|| Secret::in_entry(&entry));
        let action = if entry.get_entry_type() == EntryType::EntryNormal {
            let payload = Payload::from_entry(entry)
                .map_err(|error| NodeError::BadEntry { index, reason: error.to_string() })?;
            self.take_payload(index, payload, ask_core)?
        } else {
            self.follow(ask_core(MembersEntry::Change(entry))?)
        };

        self.applied = (index, term);
        Ok(action)
    }

    /// The part of [`take`](Self::take) for a normal entry that is no command.
    #[deny(clippy::wildcard_enum_match_arm)]
    fn take_payload<E: From<NodeError>>(
        &mut self,
        index: u64,
        payload: Payload,
        ask_core: impl FnOnce(MembersEntry) -> Result<MembersApplied, E>,
    ) -> Result<Action, E> {
        if let Some(id) = payload.id() {
            match self.window.accept(id) {
                Verdict::First => {}
                Verdict::Duplicate => return Ok(Action::Skip), // the first one was answered (O22)
                Verdict::Stale => return Ok(Action::Stale(id)),
            }
        }

        Ok(match payload {
            Payload::Attributes { id, update } => {
                self.follow(ask_core(MembersEntry::Attributes { index, id, update })?)
            }
            Payload::Levels(to) => {
                self.check_levels(index, to)?;
                self.follow(ask_core(MembersEntry::Levels { index, to })?)
            }
            Payload::Comparison { id, step } => Action::Comparison { origin: id.origin, step },
            Payload::Empty => Action::Skip,
            other @ (Payload::Application { .. } | _) => {
                let reason = format!("nothing applies {other:?}");
                return Err(NodeError::BadEntry { index, reason }.into());
            }
        })
    }

    /// The part of [`take`](Self::take) for an entry that [is a command](is_command), which needs no core.
    ///
    /// # Errors
    /// The entry leaves a gap or cannot be read. The node has to end.
    #[inline(always)] // so that the entry and the action stay in registers
    pub fn take_command(&mut self, entry: Entry) -> Result<Action, NodeError> {
        if !self.begin(&entry)? {
            return Ok(Action::Skip);
        }

        let index = entry.index;
        let term = entry.term;
        let (id, data) = split_command(entry)
            .map_err(|error| NodeError::BadEntry { index, reason: error.to_string() })?;
        self.applied = (index, term);

        Ok(match self.window.accept(id) {
            Verdict::First if index <= self.state_applied => Action::Contained(id),
            Verdict::First => Action::Command(Command { index, term, data, id }),
            Verdict::Duplicate => Action::Skip,
            Verdict::Stale => Action::Stale(id),
        })
    }

    /// Adds the next entry to the summary. Returns false for an entry that was applied before (O23).
    #[inline(always)]
    fn begin(&mut self, entry: &Entry) -> Result<bool, NodeError> {
        let index = entry.index;
        let (last, last_term) = self.applied;
        if index <= last {
            return Ok(false);
        }
        if index != last + 1 {
            return Err(NodeError::BadEntry { index, reason: format!("it follows entry {last}") });
        }

        if let Some(summary) = &mut self.summary {
            summary.extend(last_term, std::slice::from_ref(entry));
        }
        Ok(true)
    }

    fn follow(&mut self, members: MembersApplied) -> Action {
        // Proposals that a removed member still had in flight take no effect, so their ids need not be remembered
        // (O22).
        for origin in members.gone() {
            self.window.close(origin);
        }
        self.members = members;
        Action::Members { changed: self.members.changed }
    }

    /// Peers send only entries that this member reads, so this is a bug, or the log belongs to another member.
    fn check_levels(&self, index: u64, needed: Levels) -> Result<(), NodeError> {
        let reads = self.readable;
        if reads.covers(needed) { Ok(()) } else { Err(NodeError::Level { index, needed, reads }) }
    }

    /// Begins the restore of a leader's snapshot at `index`. Returns the head and content from `open`; a head without a
    /// learner limit inherits this member's.
    ///
    /// # Errors
    /// The snapshot is not newer than the state, cannot be opened, or is of a level that this member does not read.
    pub fn begin_restore<C>(
        &self,
        index: u64,
        open: impl FnOnce() -> Result<(SnapshotHead, C), NodeError>,
    ) -> Result<(SnapshotHead, C), NodeError> {
        if index <= self.applied.0 {
            let reason = format!("entry {} is applied already", self.applied.0);
            let source = SnapshotHeadError::Inconsistent(reason);
            return Err(NodeError::BadSnapshot { index, source }); // never backwards (O23)
        }

        let (head, content) = open()?;
        let head = head.inherit_max_learners(&self.members.cluster);
        self.check_levels(index, head.cluster.levels())?;
        Ok((head, content))
    }

    /// The state machine has restored the snapshot with this mark and head.
    pub fn restored(&mut self, mark: &SnapshotMark, head: &SnapshotHead) {
        self.applied = (mark.index, mark.term);
        self.window = head.window.clone();
        self.secret = head.secret();
        if let Some(summary) = &mut self.summary {
            **summary = head.summary().cloned().unwrap_or_default();
        }
        self.members = MembersApplied {
            cluster: Arc::new(head.cluster.clone()),
            conf_state: mark.conf_state.clone(),
            directory_ids: head.directory_ids.clone(),
            changed: true,
        };
    }

    /// Whether the state is that of the last entry, so that a snapshot of it may be taken between two batches.
    #[must_use]
    pub fn may_take_view(&self) -> bool {
        self.applied.0 > 0
            && self.applied.0 >= self.state_applied // otherwise the state is ahead of this index (O9)
            && !self.members.conf_state.get_voters().is_empty()
    }

    /// The head for a snapshot of the present state.
    #[must_use]
    pub fn head(&self) -> SnapshotHead {
        let (index, term) = self.applied;
        // Without a history id, no peer would compare the summary.
        let is_read = self.proves_commits || self.members.cluster.history().is_some();
        let mut summary = self.summary.as_deref().filter(|_| is_read).cloned();
        if let Some(summary) = &mut summary {
            summary.commit = index;
        }

        SnapshotHead::new(
            SnapshotMark { index, term, conf_state: self.members.conf_state.clone() },
            (*self.members.cluster).clone(),
            self.window.clone(),
            self.members.directory_ids.clone(),
        )
        .with_summary(summary)
        .with_secret(self.secret)
    }
}
