//! Requests whose callers wait for an answer. Values without threads.

pub(super) mod backup;
pub(super) mod conditions;
mod deadlines;
pub(super) mod proposal;
pub(super) mod reads;
pub(super) mod results;
pub(super) mod waiters;
