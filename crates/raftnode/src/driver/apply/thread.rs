//! The built-in apply loop: calls a [`StateMachine`] for the steps of an [`ApplyQueue`].

use std::sync::Arc;
use std::sync::mpsc::Sender;

use oarlock_core::driver::apply::{Machine, Step};
use oarlock_core::{ApplyError, NodeError, StateMachine};

use super::fingerprint;
use super::handoff::{Apply, ApplyQueue};
use crate::driver::panic_message;
use crate::driver::runtime::Work;
use crate::driver::state::shared_apply::SharedApply;

/// The number of entries for one call of [`StateMachine::prefetch`].
const PREFETCHED: usize = 16;

/// The most batches that a node without threads applies in one turn.
const TURN_BATCHES: usize = 4;

/// A state machine, and the queue that it pulls from.
pub(crate) struct ApplyLoop<S: StateMachine> {
    queue: ApplyQueue<S::Output>,
    machine: Machine<S>,
}

impl<S: StateMachine> ApplyLoop<S> {
    pub(crate) fn new(mut queue: ApplyQueue<S::Output>, machine: Machine<S>) -> Self {
        if machine.state.applies_in_batches() {
            queue.merge_jobs();
        }
        Self { queue, machine }
    }

    /// Runs until the node ends or the state machine fails. Then it drops `finished`, which tells the node.
    pub(crate) fn serve(mut self, finished: Sender<()>) {
        // A state machine with its own data is never run inline, because its flush waits for the disk.
        if self.machine.state.never_blocks() && !self.queue.shared.keeps_own_data {
            let shared = Arc::clone(&self.queue.shared);
            let turn = move || {
                while self.batch(ApplyQueue::try_recv) {}
                !self.queue.ended
            };
            SharedApply::serve(&shared, Box::new(turn));
        } else {
            while self.batch(ApplyQueue::recv) {}
            drop(self);
        }
        drop(finished);
    }

    /// Applies some of the batches that wait. Returns `false` when the node has ended or the state machine has failed.
    pub(crate) fn turn(&mut self) -> bool {
        if (0..TURN_BATCHES).all(|_| self.batch(ApplyQueue::try_recv)) {
            self.queue.shared.runtime.wake(Work::Apply);
        } else {
            self.machine.trim();
        }
        !self.queue.ended
    }

    /// Applies the batch that `pull` returns, and takes a snapshot if one is due. Returns whether there was a batch.
    fn batch(&mut self, pull: Pull<S::Output>) -> bool {
        let Self { queue, machine } = self;
        let work = std::panic::AssertUnwindSafe(|| {
            let Some(mut apply) = pull(queue) else { return false };
            match apply_steps(machine, &mut apply) {
                Ok(()) => {
                    apply.done();
                    checkpoint(machine, queue);
                }
                Err(error) => apply.fail(error),
            }
            true
        });
        std::panic::catch_unwind(work).unwrap_or_else(|panic| {
            let message = format!("{} (at entry {})", panic_message(&*panic), self.queue.applied());
            self.queue.fail(Arc::new(NodeError::Panicked { thread: "oarlock-apply", message }));
            false
        })
    }
}

type Pull<R> = fn(&mut ApplyQueue<R>) -> Option<Apply<'_, R>>;

fn checkpoint<S: StateMachine>(machine: &mut Machine<S>, queue: &mut ApplyQueue<S::Output>) {
    let has_content = queue.snapshot_due(machine.state.size());
    if has_content || queue.flush_due().is_some() {
        let index = queue.applied();
        match machine.checkpoint(index, has_content) {
            Ok(Some(view)) => queue.snapshot(view),
            Ok(None) => queue.flushed(index),
            Err(error) => queue.fail_at_applied(error),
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
            machine.set_level(asked.machine_level);
            if let Some(fingerprint) = machine.state.fingerprint() {
                fingerprint::answer(apply.shared(), asked.index, fingerprint); // all members compare this entry (O30)
            }
        }
        machine.set_level(apply.machine_level());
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
