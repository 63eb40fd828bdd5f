//! A user's state machine as a member applies to it: in the order of the log, each proposal once.

use oarlock_core::{Committed, Core, MembersApplied, SnapshotView, StateMachine};
use oarlock_logstore::{SnapshotId, SnapshotMark, SnapshotStore};
use oarlock_membership::{Cluster, ProposalId};
use oarlock_wire::{Payload, SnapshotHead, Verdict, Window};
use raft::eraftpb::{Entry, EntryType};

use super::member::StepContext;
use super::states::States;
use crate::state_machine::end_batch;

/// States are compared at each index that this divides: a comparison writes the whole state out.
const COMPARED: u64 = 8;

pub(super) const fn is_compared(index: u64) -> bool {
    index.is_multiple_of(COMPARED)
}

/// Writes the file of a snapshot; without a view, a head without content. Returns the length to announce: 0 for a head.
pub(super) fn write_file(
    snapshots: &dyn SnapshotStore,
    head: &SnapshotHead,
    mut view: Option<Box<dyn SnapshotView>>,
) -> Result<u64, String> {
    let mut sink = snapshots.create(head.id()).map_err(|error| error.to_string())?;
    let written = match &mut view {
        Some(view) => head.write_to(&mut *sink).and_then(|()| view.write_to(&mut *sink)),
        None => head.write_bare(&mut *sink),
    };
    written.map_err(|error| error.to_string())?;
    let len = sink.commit().map_err(|error| error.to_string())?;
    Ok(view.map_or(0, |_| len))
}

pub(super) struct Replica<M> {
    pub(super) machine: M,
    /// Whether the machine keeps its own data, and has a file for it.
    pub(super) has_own_data: bool,
    /// The index up to which the machine's file contained every command at the start.
    data_index: u64,
    /// The index of the last command in the open batch.
    batch: Option<u64>,
    /// The level that the machine was told last.
    level: u32,
    /// Index and term of the last applied entry.
    pub(super) applied: (u64, u64),
    window: Window,
    pub(super) members: Option<MembersApplied>,
    /// The index of the newest snapshot that was restored, or written in one step.
    pub(super) snapshot: u64,
}

/// A proposal that took effect, and the output of a command if somebody waits for it.
pub(super) type Done<O> = (ProposalId, Option<O>);

/// A snapshot's mark for the log, and its announcement for followers.
pub(super) type Taken = (SnapshotMark, bytes::Bytes);

impl<M: StateMachine> Replica<M> {
    /// `data_index` is the applied index in the machine's file, if it has a file.
    pub(super) fn new(mut machine: M, data_index: Option<u64>) -> Self {
        machine.level_changed(0);
        Self {
            has_own_data: data_index.is_some() && machine.keeps_own_data(),
            data_index: data_index.unwrap_or(0),
            batch: None,
            machine,
            level: 0,
            applied: (0, 0),
            window: Window::default(),
            members: None,
            snapshot: 0,
        }
    }

    /// Tells the machine its level, before it gets data of that level (L8).
    fn follow_level(&mut self, cluster: &Cluster) {
        let level = cluster.levels().machine;
        if level != self.level {
            self.level = level;
            self.machine.level_changed(level);
        }
    }

    /// Applies the next entry; the proposal that took effect, if it was one.
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        core: &mut Core,
        is_awaited: impl Fn(&ProposalId) -> bool,
    ) -> Result<Option<Done<M::Output>>, String> {
        if entry.index != self.applied.0 + 1 {
            return Err(format!("{} is applied after {} (O23)", entry.index, self.applied.0));
        }
        self.applied = (entry.index, entry.term);
        if entry.get_entry_type() != EntryType::EntryNormal {
            let members = core.handle_change_committed(entry);
            self.machine.members_changed(&members.cluster);
            self.members = Some(members);
            return Ok(None);
        }
        let payload = Payload::of(entry).map_err(|error| error.to_string())?;
        if payload.id().is_some_and(|id| self.window.accept(id) != Verdict::First) {
            return Ok(None); // a duplicate, or too old (O22)
        }
        match payload {
            Payload::Application { id, .. } if entry.index <= self.data_index => {
                Ok(Some((id, None)))
            }
            Payload::Application { id, data } => {
                let committed = Committed { index: entry.index, term: entry.term, data: &data };
                let output = if is_awaited(&id) {
                    self.machine.apply(&committed).map(Some)
                } else {
                    self.machine.apply_without_output(&committed).map(|()| None)
                };
                self.batch = Some(entry.index);
                let output = output.map_err(|error| {
                    format!("the state machine failed at index {}: {error}", entry.index)
                })?;
                Ok(Some((id, output)))
            }
            Payload::Attributes { id, update } => {
                self.members = Some(core.handle_attributes_committed(entry.index, id, &update));
                Ok(Some((id, None)))
            }
            Payload::Levels(to) => {
                let members = core.handle_levels_committed(entry.index, to);
                self.follow_level(&members.cluster);
                self.members = Some(members);
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Ends the open batch, if there is one (O34).
    pub(super) fn end_batch(&mut self) -> Result<(), String> {
        let Some(index) = self.batch.take() else { return Ok(()) };
        end_batch(&mut self.machine, index)
            .map_err(|error| format!("the state machine failed at index {index}: {error}"))
    }

    /// Whether the machine's own data contains entries that this life has not reached yet.
    pub(super) const fn is_data_ahead(&self) -> bool {
        self.data_index > self.applied.0
    }

    /// Shows the witness a hash of the state of member `id`; 0 at indexes at which states are not compared.
    pub(super) fn show_state(
        &mut self,
        id: u64,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        if !self.is_data_ahead() {
            let (index, states) = (self.applied.0, &mut context.trace.states);
            let digest = if is_compared(index) { self.whole_digest(id, states)? } else { 0 };
            context.witness.state(id, index, digest);
        }
        Ok(())
    }

    /// A hash of what a snapshot would hold.
    pub(super) fn whole_digest(&mut self, id: u64, states: &mut States) -> Result<u64, String> {
        let mut content = Vec::new();
        let mut view = self.machine.snapshot().map_err(|error| error.to_string())?;
        view.write_to(&mut content).map_err(|error| error.to_string())?;
        Ok(states.add(id, self.applied.0, content))
    }

    /// Writes a snapshot of the state. `None` if no entry was applied since the last one, or there is no voter yet.
    pub(super) fn take_snapshot(
        &mut self,
        snapshots: &dyn SnapshotStore,
    ) -> Result<Option<Taken>, String> {
        let Some(head) = self.head().filter(|head| head.mark.index != self.snapshot) else {
            return Ok(None);
        };
        let view = self.machine.snapshot().map_err(|error| error.to_string())?;
        let announcement = head.announce(write_file(snapshots, &head, Some(view))?);
        self.snapshot = head.mark.index;
        Ok(Some((head.mark, announcement)))
    }

    /// The head for a snapshot of the present state; `None` while there is no voter.
    pub(super) fn head(&self) -> Option<SnapshotHead> {
        let ((index, term), members) = (self.applied, self.members.as_ref()?);
        (!members.conf_state.get_voters().is_empty()).then(|| SnapshotHead {
            mark: SnapshotMark { index, term, conf_state: members.conf_state.clone() },
            cluster: (*members.cluster).clone(),
            window: self.window.clone(),
            births: members.births.clone(),
        })
    }

    /// Continues from a snapshot, which must be newer than the applied index (O23). Own data that covers the snapshot
    /// stays.
    pub(super) fn restore(
        &mut self,
        snapshots: &dyn SnapshotStore,
        id: SnapshotId,
    ) -> Result<SnapshotHead, String> {
        if id.index <= self.applied.0 && self.applied.0 != 0 {
            return Err(format!("snapshot {id} is restored over {} (O23)", self.applied.0));
        }
        let mut source = snapshots.open(id).map_err(|error| error.to_string())?;
        let (head, has_content) =
            SnapshotHead::read_any(&mut source.content).map_err(|error| error.to_string())?;
        if head.id() != id {
            return Err(format!("snapshot {id} says that it is {}", head.id()));
        }
        self.follow_level(&head.cluster);
        if self.data_index < id.index {
            if !has_content {
                return Err(format!(
                    "the state needs snapshot {id}, which has no content (O37, O38)"
                ));
            }
            self.machine.restore(id, &mut *source.content).map_err(|error| error.to_string())?;
        }
        self.machine.members_changed(&head.cluster);
        self.applied = (id.index, id.term);
        self.snapshot = id.index;
        self.window = head.window.clone();
        self.members = Some(MembersApplied {
            cluster: std::sync::Arc::new(head.cluster.clone()),
            conf_state: head.mark.conf_state.clone(),
            births: head.births.clone(),
            changed: true,
        });
        Ok(head)
    }
}
