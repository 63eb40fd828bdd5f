//! The apply handoff: committed entries go from the node thread through an [`ApplyQueue`](handoff::ApplyQueue) to the
//! apply thread, or to a loop of the user's own.

mod checkpoint;
mod comparison;
pub(super) mod fingerprint;
pub(super) mod handoff;
pub(super) mod jobs;
pub(super) mod replay;
mod steps;
pub(super) mod thread;
