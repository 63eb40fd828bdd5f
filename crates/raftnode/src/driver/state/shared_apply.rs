//! The apply loop of a state machine that never blocks (O52).

use parking_lot::{Condvar, Mutex};

use super::NodeState;
use super::kind::NodeKind;

/// Applies some batches. Returns `false` when the node has ended, or the state machine has failed.
pub(crate) type ApplyTurn = Box<dyn FnMut() -> bool + Send>;

/// An apply loop that either the apply thread or the node's loop runs, one at a time.
pub(crate) struct SharedApply {
    /// Applies all jobs that wait. `None` once the loop has ended.
    turn: Mutex<Option<ApplyTurn>>,
    /// Whether jobs are queued for the apply thread, which clears this only with `turn` locked, and then takes them
    /// all.
    is_due: Mutex<bool>,
    due: Condvar,
}

impl SharedApply {
    /// Runs the apply loop on this thread, and lets the node's loop run it too, until `turn` returns `false`.
    pub(crate) fn serve(shared: &NodeState, turn: ApplyTurn) {
        let NodeKind::Threads { shared_apply, .. } = &shared.kind else {
            unreachable!("a hosted node has no apply thread");
        };
        let apply =
            Self { turn: Mutex::new(Some(turn)), is_due: Mutex::new(true), due: Condvar::new() };
        let this = shared_apply.get_or_init(|| Box::new(apply));

        loop {
            let mut is_due = this.is_due.lock();
            this.due.wait_while(&mut is_due, |is_due| !*is_due);
            let mut turn = this.turn.lock();
            *is_due = false;
            drop(is_due);

            let continues = turn.as_mut().is_some_and(|turn| turn());
            if !continues {
                *turn = None;
                return;
            }
        }
    }

    /// Applies the job that was just sent, unless earlier ones wait or run. Returns whether it has.
    pub(crate) fn run_if_idle(&self) -> bool {
        let is_due = self.is_due.lock();
        let turn = self.turn.try_lock().filter(|_| !*is_due);
        drop(is_due);
        turn.is_some_and(|mut turn| turn.as_mut().is_some_and(|turn| turn()))
    }

    pub(crate) fn wake(&self) {
        *self.is_due.lock() = true;
        self.due.notify_one();
    }
}
