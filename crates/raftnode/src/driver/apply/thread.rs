//! The built-in apply loop: calls a [`StateMachine`] for the steps of an [`ApplyQueue`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::Sender;

use oarlock_core::driver::apply::{Machine, Step};
use oarlock_core::{Applied, ApplyError, NodeError, StateMachine};
use oarlock_membership::ProposalId;

use super::fingerprint;
use super::handoff::{Apply, ApplyQueue};
use crate::driver::panic_message;
use crate::driver::requests::waiters::{Lookahead, PER_LOCK};
use crate::driver::runtime::Work;
use crate::driver::state::NodeState;
use crate::driver::state::service::Hashing;
use crate::driver::state::shared_apply::SharedApply;

/// The number of entries for one call of [`StateMachine::prefetch`].
const PREFETCHED: usize = 16;

/// The most batches that a node without threads applies in one turn.
const TURN_BATCHES: usize = 4;

/// A state machine, and the queue that it pulls from.
pub(crate) struct ApplyLoop<S: StateMachine> {
    queue: ApplyQueue<S::Output>,
    machine: Machine<S>,
    held: HeldAnswers<S::Output>,
}

/// Answers that wait for the end of a run of commands, so that they share a lock. `None` unless the state machine never
/// blocks, because a slow command must not delay the answers before it (O35).
type HeldAnswers<R> = Option<Vec<(ProposalId, Applied<R>)>>;

impl<S: StateMachine> ApplyLoop<S> {
    pub(crate) fn new(mut queue: ApplyQueue<S::Output>, machine: Machine<S>) -> Self {
        if machine.state.applies_in_batches() {
            queue.merge_jobs();
        }
        Self { queue, machine, held: None }
    }

    /// Runs until the node ends or the state machine fails. Then it drops `finished`, which tells the node.
    pub(crate) fn serve(mut self, finished: Sender<()>) {
        // A state machine with its own data is never run inline, because its flush waits for the disk.
        if self.machine.state.never_blocks() && !self.queue.shared.keeps_own_data {
            self.held = Some(Vec::new());
            let shared = Arc::clone(&self.queue.shared);
            SharedApply::serve(&shared, Box::new(move || self.apply_waiting()));
        } else {
            while self.batch(ApplyQueue::recv) {}
            drop(self);
        }
        drop(finished);
    }

    /// Applies all batches that wait. Returns `false` when the node has ended or the state machine has failed.
    fn apply_waiting(&mut self) -> bool {
        while self.batch(ApplyQueue::try_recv) {}
        !self.queue.ended
    }

    /// Applies some of the batches that wait. Returns `false` when the node has ended or the state machine has failed.
    pub(crate) fn turn(&mut self) -> bool {
        let may_have_more = (0..TURN_BATCHES).all(|_| self.batch(ApplyQueue::try_recv));
        if may_have_more {
            self.queue.shared.runtime.wake(Work::Apply);
        } else {
            self.machine.trim();
        }
        !self.queue.ended
    }

    /// Applies the batch that `pull` returns, and takes a snapshot if one is due. Returns whether there was a batch.
    fn batch(&mut self, pull: Pull<S::Output>) -> bool {
        let Self { queue, machine, held } = self;
        let work = AssertUnwindSafe(|| {
            let Some(mut apply) = pull(queue) else { return false };
            match apply_steps(machine, &mut apply, held) {
                Ok(()) => {
                    apply.done();
                    checkpoint(machine, queue);
                }
                Err(error) => apply.fail(error),
            }
            true
        });

        catch_unwind(work).unwrap_or_else(|panic| {
            // A caller's waker may panic too.
            let answer = AssertUnwindSafe(|| answer_held(&self.queue, &mut self.held));
            let _ = catch_unwind(answer);
            let message = format!("{} (at entry {})", panic_message(&*panic), self.queue.applied());
            self.queue.fail(Arc::new(NodeError::Panicked { thread: "oarlock-apply", message }));
            false
        })
    }
}

type Pull<R> = fn(&mut ApplyQueue<R>) -> Option<Apply<'_, R>>;

fn checkpoint<S: StateMachine>(machine: &mut Machine<S>, queue: &mut ApplyQueue<S::Output>) {
    let has_content = queue.snapshot_due(machine.state.size());
    if !has_content && queue.flush_due().is_none() {
        return;
    }

    let index = queue.applied();
    match machine.checkpoint(index, has_content) {
        Ok(Some(view)) => queue.snapshot(view),
        Ok(None) => queue.flushed(index),
        Err(error) => queue.fail_at_applied(error),
    }
}

fn apply_steps<S: StateMachine>(
    machine: &mut Machine<S>,
    apply: &mut Apply<'_, S::Output>,
    held: &mut HeldAnswers<S::Output>,
) -> Result<(), ApplyError> {
    loop {
        let step = apply.queue.pull_other();
        while let Some(asked) = apply.take_fingerprint_request() {
            end_batch(machine, apply)?; // the fingerprint covers every entry before it
            machine.set_level(asked.machine_level);

            // All members compare this entry (O30).
            let check = apply.queue.replay_check.as_ref().filter(|_| asked.is_replay);
            match (hashing(&mut machine.state, apply.shared()), check) {
                (Some(own), None) => fingerprint::answer(apply.shared(), asked.index, own),
                (Some(own), Some(check)) => check.judge(apply.shared(), own)?,
                (None, _) => apply.note_no_fingerprint(asked.index),
            }
        }

        machine.set_level(apply.machine_level());
        if let Some(step) = step {
            machine.step(step, false)?;
        } else if apply.queue.is_at_command() {
            // This comes first, since a caller may stop the member as soon as it is answered.
            if let Some(service) = &apply.shared().service {
                service.note_command(apply.queue.applied() + 1);
            }
            let applied = apply_commands(machine, apply, held);
            answer_held(apply.queue, held); // also after an error: these commands have taken effect
            applied?;
        } else {
            return end_batch(machine, apply);
        }
    }
}

fn hashing(machine: &mut impl StateMachine, shared: &NodeState) -> Option<Hashing> {
    if let Some(service) = shared.service_state() {
        return service.hashing();
    }
    let fingerprint = machine.fingerprint()?;
    Some(Box::new(|| fingerprint().map(Into::into)))
}

/// Applies the commands up to the next entry of another kind. Neither the level nor the members change meanwhile.
fn apply_commands<S: StateMachine>(
    machine: &mut Machine<S>,
    apply: &mut Apply<'_, S::Output>,
    held: &mut HeldAnswers<S::Output>,
) -> Result<(), ApplyError> {
    let mut lookahead = Lookahead::default();
    let mut pulled = 0;

    while apply.queue.is_at_command() {
        if pulled % PREFETCHED == 0
            && let Some(mut upcoming) = apply.upcoming(PREFETCHED)
        {
            machine.state.prefetch(&mut upcoming);
        }
        pulled += 1;

        let Some(command) = apply.queue.pull_command() else { continue };
        let following = apply.queue.rest().len();
        let is_awaited = apply.queue.waiters.look_up_caller(command.id, following, &mut lookahead);

        match (machine.step(Step::Command(command), is_awaited)?, &mut *held) {
            (Some((command, output)), Some(answers)) => {
                apply.applied_one();
                answers.push((command.id, Applied::new(command.index, command.term, output)));
                if answers.len() == PER_LOCK {
                    answer_held(apply.queue, held);
                }
            }
            (Some((command, output)), None) => apply.answer(&command, output),
            (None, _) if is_awaited => {} // the output waits for the end of the batch
            (None, _) => apply.applied_one(),
        }
    }
    Ok(())
}

fn answer_held<R>(queue: &ApplyQueue<R>, held: &mut HeldAnswers<R>) {
    if let Some(answers) = held.as_mut().filter(|answers| !answers.is_empty()) {
        queue.waiters.answer_all(answers.drain(..));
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
