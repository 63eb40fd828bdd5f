//! The apply thread: calls a [`StateMachine`] for the steps of an [`ApplyQueue`].

use std::sync::mpsc::Sender;

use oarlock_core::driver::apply::{Machine, Step};
use oarlock_core::{ApplyError, StateMachine};

use super::fingerprint;
use super::handoff::{Apply, ApplyQueue};
use crate::driver::panicked;

/// The number of entries for one call of [`StateMachine::prefetch`].
const PREFETCHED: usize = 16;

/// Runs until the node ends or the state machine fails. Then it drops `_finished`, which tells the node.
pub(crate) fn serve<S: StateMachine>(
    _finished: Sender<()>,
    mut queue: ApplyQueue<S::Output>,
    mut machine: Machine<S>,
) {
    let pull = std::panic::AssertUnwindSafe(|| apply_all(&mut machine, &mut queue));
    if let Err(panic) = std::panic::catch_unwind(pull) {
        queue.fail(panicked("oarlock-apply", &*panic));
    }
}

fn apply_all<S: StateMachine>(machine: &mut Machine<S>, queue: &mut ApplyQueue<S::Output>) {
    if machine.state.applies_in_batches() {
        queue.merge_jobs();
    }
    while let Some(mut apply) = queue.recv() {
        if let Err(error) = apply_steps(machine, &mut apply) {
            return apply.fail(error);
        }
        apply.done();
        let has_content = queue.snapshot_due(machine.state.size());
        if has_content || queue.flush_due().is_some() {
            let index = queue.applied();
            match machine.checkpoint(index, has_content) {
                Ok(Some(view)) => queue.snapshot(view),
                Ok(None) => queue.flushed(index),
                Err(error) => return queue.fail_at_applied(error),
            }
        }
    }
}

fn apply_steps<S: StateMachine>(
    machine: &mut Machine<S>,
    apply: &mut Apply<'_, S::Output>,
) -> Result<(), ApplyError> {
    let mut steps = 0;
    loop {
        if steps % PREFETCHED == 0
            && let Some(mut upcoming) = apply.upcoming(PREFETCHED)
        {
            machine.state.prefetch(&mut upcoming);
        }
        steps += 1;
        let step = apply.step();
        if let Some(asked) = apply.take_fingerprint_request() {
            end_batch(machine, apply)?; // the fingerprint covers every entry before it
            machine.follow_level(asked.machine_level);
            if let Some(fingerprint) = machine.state.fingerprint() {
                fingerprint::answer(apply.shared(), asked.index, fingerprint); // O30
            }
        }
        machine.follow_level(apply.machine_level());
        let Some(step) = step else { return end_batch(machine, apply) };
        let is_awaited = matches!(&step, Step::Command(command) if apply.is_awaited(command));
        let is_unanswered = matches!(step, Step::Command(_)) && !is_awaited;
        match machine.step(step, is_awaited)? {
            Some((command, output)) => apply.answer(&command, output),
            None if is_unanswered => apply.applied_one(),
            None => {}
        }
    }
}

fn end_batch<S: StateMachine>(
    machine: &mut Machine<S>,
    apply: &mut Apply<'_, S::Output>,
) -> Result<(), ApplyError> {
    if let Some(outputs) = machine.end_batch()? {
        apply.answer_together(outputs);
    }
    Ok(())
}
