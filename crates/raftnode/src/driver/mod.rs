//! The threads that carry out the core's decisions.
//!
//! * `oarlock-node`: owns the core; waits for its inbox, until the next tick.
//! * `oarlock-writer`: owns the log; waits for jobs of the node thread.
//! * `oarlock-reader`: reads old entries for the node thread, and looks for deleted snapshots; waits for the disk.
//! * `oarlock-apply`, or the owner of an [`ApplyQueue`]: owns the state machine; waits for jobs of the node thread, and
//!   for that thread's answer to a conf change.
//! * `oarlock-answers`, if the owner answers questions: waits for the owner's handler.
//! * `oarlock-compare`: owns a fingerprint, while it is computed; waits for nothing.
//! * `oarlock-snapshot`: owns a view, while it is written; waits for the disk.
//! * `oarlock-purge`, while older snapshots are removed: waits for the disk.
//! * `oarlock-welcome`, after a start with others or an unlisted peer's refusal, and its `oarlock-ask`: waits for the
//!   first answer of another member.
//! * `oarlock-search`, while no leader is known, and its `oarlock-ask`: waits for the answers of the other members.
//! * `oarlock-watch`, while a node starts with a restore, or the node thread writes: waits for the end of the restore
//!   or write, for an election timeout.
//! * `oarlock-call`, during a start that is awaited or an operator's task: waits for the node, like any caller.
//! * `oarlock-probe`, once the owner has asked for metrics: waits for the next round, and for the peers' answers.
//!
//! The node thread never waits for another of these threads, so no two can wait for each other. It does not wait for a
//! disk either, except that a sole member has no writer thread, so its node thread writes.
//!
//! The writer, a reader of the TCP transport, and with [`Config::shared_passes`](crate::Config::shared_passes) a thread
//! of the user's, may run an iteration of the event loop while the node thread sleeps (O43). That is an exception to
//! the rule above: the node thread may wait for the end of this iteration.
//!
//! A [node without threads](crate::hosted) runs the same code. Its owner does the work of `oarlock-node`, `-writer`
//! and `-apply`. That of `-reader`, `-answers`, `-compare`, `-snapshot` and `-purge` becomes jobs. Such a node has no
//! `-welcome`, `-search`, `-watch` or `-probe`.
//!
//! Each folder imports only from earlier ones:
//!
//! 1. `runtime`, `requests` and `inbox`: values without threads;
//! 2. `state`: what all threads share;
//! 3. `snapshots`, `peers`, `disk` and `apply`: the threads around the node thread;
//! 4. `node`: the node thread; `handle`: the callers' side;
//! 5. `hosted`: the same parts for the caller's threads;
//! 6. `builder`, which starts all of them.

use std::any::Any;
use std::sync::Arc;
use std::time::SystemTime;

use oarlock_core::NodeError;

mod apply;
pub use apply::handoff::{Apply, ApplyQueue};

mod builder;
pub use builder::NodeBuilder;

mod disk;

mod handle;
#[cfg(feature = "wal")]
pub(crate) use handle::WeakHandle;
#[cfg(feature = "metrics")]
pub use handle::{Metrics, MetricsPage};
pub use handle::{NodeHandle, OperationError};

pub(crate) mod hosted;
mod inbox;
mod node;
mod peers;
mod question_allowance;
pub(crate) mod question_link;
pub(crate) mod shared_backoff;

mod requests;
#[cfg(feature = "wal")]
pub use requests::backup::place_outside;
pub use requests::backup::{Backup, BackupFile, BackupKind, SavedBackup};
pub use requests::results::Results;

pub(crate) mod runtime;
mod snapshots;

pub(crate) mod state;
pub use state::answers::{Question, Reply};

/// The clock's seconds since 1970.
#[must_use]
pub fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// The error for a panic.
fn panicked(thread: &'static str, panic: &(dyn Any + Send)) -> Arc<NodeError> {
    Arc::new(NodeError::Panicked { thread, message: panic_message(panic) })
}

/// The text of a panic.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    if let Some(message) = panic.downcast_ref::<String>() {
        return message.clone();
    }
    panic.downcast_ref::<&str>().unwrap_or(&"a panic without a message").to_string()
}
