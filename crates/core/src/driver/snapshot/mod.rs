//! The life cycle of a snapshot of a member's own state.
//!
//! 1. On the apply loop, [`SnapshotSchedule`] says that one is due, and
//!    [`Machine::checkpoint`](super::apply::Machine::checkpoint) flushes the state and takes a view.
//! 2. In the background, [`write_snapshot`] makes the file durable.
//! 3. In the node's loop, [`Compactor`] has its mark written, offers it to followers, and only then releases entries
//!    and older files.

mod compactor;
pub use compactor::{CompactionTask, Compactor};

mod file;
pub use file::{OpenError, open_snapshot, write_snapshot};

mod growth;
mod log_sizes;

mod schedule;
pub use schedule::{SnapshotNotice, SnapshotSchedule, Written};

mod until_stop;

pub use crate::watched::{Content, Reading, ViewWriter};
