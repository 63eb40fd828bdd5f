//! The apply thread: calls a [`StateMachine`] for the steps of an [`ApplyQueue`](super::ApplyQueue).

use std::sync::mpsc::{Sender, SyncSender};

use oarlock_core::driver::flush_checked;
use oarlock_core::{ApplyError, MembersApplied, StateMachine};

use super::handoff::{Apply, ApplyQueue};
use super::step::{Command, Step};
use super::{compare, panicked};

/// The number of entries for one call of [`StateMachine::prefetch`].
const PREFETCHED: usize = 16;

/// Runs until the node ends or the state machine fails. Then it drops `_finished`, which tells the node.
pub(super) fn serve<S: StateMachine>(
    _finished: Sender<()>,
    mut queue: ApplyQueue<S::Output>,
    mut machine: S,
) {
    let pull = std::panic::AssertUnwindSafe(|| apply_all(&mut machine, &mut queue));
    if let Err(panic) = std::panic::catch_unwind(pull) {
        queue.fail(panicked("oarlock-apply", &*panic));
    }
}

fn apply_all<S: StateMachine>(machine: &mut S, queue: &mut ApplyQueue<S::Output>) {
    let mut level = queue.machine_level(); // as it was told at the start
    let mut batch = Batch::new(machine);
    if batch.is_wanted {
        queue.merge_jobs();
    }
    while let Some(mut apply) = queue.recv() {
        if let Err(error) = apply_steps(machine, &mut apply, &mut batch, &mut level) {
            return apply.fail(error);
        }
        apply.done();
        if let Err(error) = snapshot_if_due(machine, queue) {
            return queue.fail_at_applied(error);
        }
    }
}

fn snapshot_if_due<S: StateMachine>(
    machine: &mut S,
    queue: &mut ApplyQueue<S::Output>,
) -> Result<(), ApplyError> {
    if queue.snapshot_due(machine.size()) {
        if machine.keeps_own_data() {
            flush_checked(machine, queue.applied())?; // or a restart would restore the copy
        }
        queue.snapshot(machine.snapshot()?);
    } else if let Some(index) = queue.flush_due() {
        flush_checked(machine, index)?; // O36
        queue.flushed(index);
    }
    Ok(())
}

fn apply_steps<S: StateMachine>(
    machine: &mut S,
    apply: &mut Apply<'_, S::Output>,
    batch: &mut Batch<S>,
    level: &mut u32,
) -> Result<(), ApplyError> {
    let mut steps = 0;
    loop {
        if steps % PREFETCHED == 0
            && let Some(mut upcoming) = apply.upcoming(PREFETCHED)
        {
            machine.prefetch(&mut upcoming);
        }
        steps += 1;
        let step = apply.step();
        if let Some(asked) = apply.take_fingerprint_request() {
            batch.end(machine, apply)?; // the fingerprint covers every entry before it
            report_level(machine, level, asked.machine_level);
            if let Some(fingerprint) = machine.fingerprint() {
                compare::answer(apply.shared(), asked.index, fingerprint); // O30
            }
        }
        report_level(machine, level, apply.machine_level()); // L8: before what is written in it
        match step {
            Some(Step::Command(command)) => batch.add(machine, apply, command)?,
            Some(Step::Members(cluster)) => machine.members_changed(&cluster),
            Some(Step::Snapshot { id, mut content }) => machine.restore(id, &mut *content)?,
            None => return batch.end(machine, apply),
        }
    }
}

/// The commands that were applied since the last [`StateMachine::end_batch`] (O34).
struct Batch<S: StateMachine> {
    /// Whether the machine applies in batches. If not, the batch stays empty.
    is_wanted: bool,
    last_index: Option<u64>,
    outputs: Vec<(Command, S::Output)>,
}

impl<S: StateMachine> Batch<S> {
    fn new(machine: &S) -> Self {
        Self { is_wanted: machine.applies_in_batches(), last_index: None, outputs: Vec::new() }
    }

    /// Applies a command.
    fn add(
        &mut self,
        machine: &mut S,
        apply: &mut Apply<'_, S::Output>,
        command: Command,
    ) -> Result<(), ApplyError> {
        self.last_index = self.is_wanted.then_some(command.index);
        if !apply.is_awaited(&command) {
            return machine
                .apply_without_output(&command.committed())
                .map(|()| apply.applied_one());
        }
        let output = machine.apply(&command.committed())?;
        if self.is_wanted {
            self.outputs.push((command, output));
        } else {
            apply.answer(&command, output);
        }
        Ok(())
    }

    fn end(&mut self, machine: &mut S, apply: &mut Apply<'_, S::Output>) -> Result<(), ApplyError> {
        if let Some(index) = self.last_index.take() {
            machine.end_batch(index)?;
            apply.answer_together(self.outputs.drain(..));
        }
        Ok(())
    }
}

/// Tells the machine that `now` is its level, if it was told another one last.
fn report_level(machine: &mut impl StateMachine, told: &mut u32, now: u32) {
    if *told != now {
        *told = now;
        machine.level_changed(now);
    }
}

/// Answers a question of the apply loop to the node thread.
pub(super) fn reply(to: &SyncSender<MembersApplied>, members: MembersApplied) {
    // The channel has room for the only answer; an error means that the apply loop has ended.
    let _ = to.try_send(members);
}
