//! Stops a thread between a disk operation's effect and its return, where races between threads hide.

use std::mem::DropGuard;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fmt, thread};

use parking_lot::MutexGuard;

use super::machine::Machine;
use super::{Fault, Op, SimDisk};

/// A thread that makes no disk operation for this long counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_millis(3);

/// An action that waits for its operation.
pub(super) struct Hook {
    /// How many operations end before that one.
    passes: u64,
    fault: Option<Fault>,
    action: Box<dyn FnOnce(Op) + Send>,
}

impl fmt::Debug for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hook").field("passes", &self.passes).finish_non_exhaustive()
    }
}

impl Hook {
    /// The fault of the operation that begins now.
    pub(super) fn due_fault(&mut self) -> Option<Fault> {
        self.fault.take_if(|_| self.passes == 0)
    }
}

/// Unlocks the machine after an operation, and runs the hook if it is due.
pub(super) fn run_hook(mut machine: MutexGuard<'_, Machine>, op: Op) {
    if let Some(hook) = machine.hook.take_if(|hook| hook.passes == 0) {
        drop(machine);
        (hook.action)(op);
    } else if let Some(hook) = &mut machine.hook {
        hook.passes -= 1;
    }
}

impl SimDisk {
    /// Calls `action` when the `nth` operation of any kind, counted from the next one, has taken effect or has failed
    /// with `fault`. The operation returns only after `action`, which runs on the same thread and may use the disk.
    /// This replaces an earlier action that has not run.
    pub fn after_operation(
        &self,
        nth: u64,
        fault: Option<Fault>,
        action: impl FnOnce(Op) + Send + 'static,
    ) {
        let passes = nth.saturating_sub(1);
        self.machine().hook = Some(Hook { passes, fault, action: Box::new(action) });
    }

    /// Runs `first`, and stops it [after its `nth` operation](Self::after_operation) while `second` runs on another
    /// thread. If `second` makes no operation for 3 ms, it may be waiting for a lock, so `first` continues beside it.
    ///
    /// Returns the kind of that operation when both have ended. If `first` makes fewer operations, `second` does not
    /// run, and the result is `None`.
    pub fn interleave(
        &self,
        nth: u64,
        fault: Option<Fault>,
        first: impl FnOnce(),
        second: impl FnOnce() + Send,
    ) -> Option<Op> {
        let (stop, stopped) = mpsc::channel();
        let (running, progress) = mpsc::channel();
        let disk = self.clone();

        self.after_operation(nth, fault, move |op| {
            let _ = stop.send(op);
            let _ = progress.recv(); // the other thread has begun
            loop {
                let before = disk.machine().trace.len();
                let has_ended =
                    progress.recv_timeout(BLOCKED_AFTER) != Err(RecvTimeoutError::Timeout);
                if has_ended || disk.machine().trace.len() == before {
                    return;
                }
            }
        });

        thread::scope(|scope| {
            let other = scope.spawn(move || {
                let op = stopped.recv().ok()?;
                let _ = running.send(());
                second();
                Some(op)
            });

            // Also after a panic, so that no thread waits for the hook.
            let unhook = DropGuard::new(self, |disk| disk.machine().hook = None);
            first();
            drop(unhook);
            other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
