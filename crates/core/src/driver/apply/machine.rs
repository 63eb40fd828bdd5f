//! Calls a [`StateMachine`] in the order that its documentation promises.

use super::{Command, Step};
use crate::state_machine::flush_checked;
use crate::{ApplyError, SnapshotView, StateMachine};

/// A state machine, with the level that it was told and its open batch.
#[derive(Debug)]
pub struct Machine<S: StateMachine> {
    /// The state machine itself, for the calls that need no order.
    pub state: S,
    level: u32,
    /// Whether the machine applies in batches. If not, the batch stays empty.
    has_batches: bool,
    /// The index of the last command since [`StateMachine::end_batch`].
    batch_end: Option<u64>,
    /// The outputs that wait for the end of the batch (O34).
    outputs: Vec<(Command, S::Output)>,
}

impl<S: StateMachine> Machine<S> {
    /// Tells `state` the level at which it starts.
    pub fn new(mut state: S, level: u32) -> Self {
        state.level_changed(level);
        let has_batches = state.applies_in_batches();
        Self { state, level, has_batches, batch_end: None, outputs: Vec::new() }
    }

    /// Calls `level_changed` if `level` differs from the last level reported. Call it before each step.
    pub fn set_level(&mut self, level: u32) {
        if self.level != level {
            self.level = level;
            self.state.level_changed(level); // before any entry of that level (L8)
        }
    }

    /// Carries out a step. Returns the output of a command that `is_awaited`, unless that has to wait for
    /// [`end_batch`](Self::end_batch).
    ///
    /// # Errors
    /// The state machine's. The node has to end.
    #[inline(always)] // a run of commands then needs no match
    pub fn step(
        &mut self,
        step: Step,
        is_awaited: bool,
    ) -> Result<Option<(Command, S::Output)>, ApplyError> {
        match step {
            Step::Command(command) => {
                self.batch_end = self.has_batches.then_some(command.index);
                if is_awaited {
                    let output = self.state.apply(&command.committed())?;
                    if !self.has_batches {
                        return Ok(Some((command, output)));
                    }
                    self.outputs.push((command, output));
                } else {
                    self.state.apply_without_output(&command.committed())?;
                }
            }
            Step::Members(cluster) => self.state.members_changed(&cluster),
            Step::Snapshot { id, mut content } => self.state.restore(id, &mut *content)?,
        }
        Ok(None)
    }

    /// Ends the open batch, and returns the outputs that waited for that; `None` without an open batch.
    ///
    /// # Errors
    /// The state machine's. The node has to end.
    pub fn end_batch(
        &mut self,
    ) -> Result<Option<impl Iterator<Item = (Command, S::Output)>>, ApplyError> {
        let Some(index) = self.batch_end.take() else { return Ok(None) };
        self.state.end_batch(index)?;
        Ok(Some(self.outputs.drain(..)))
    }

    /// Frees the buffer for the outputs of a batch.
    pub fn trim(&mut self) {
        self.outputs.shrink_to_fit();
    }

    /// Makes the machine's own data durable up to `index`, if it has any, and then takes a view if `has_content`.
    ///
    /// # Errors
    /// The state machine's. The node has to end.
    pub fn checkpoint(
        &mut self,
        index: u64,
        has_content: bool,
    ) -> Result<Option<Box<dyn SnapshotView>>, ApplyError> {
        if !has_content || self.state.keeps_own_data() {
            flush_checked(&mut self.state, index)?; // before a head (O36); before a copy, or a restart would restore it
        }
        has_content.then(|| self.state.snapshot()).transpose()
    }
}
