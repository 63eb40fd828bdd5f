//! What a node tells its owner: status, counters, events, and the results of comparisons.

pub(crate) mod comparison;
pub(crate) mod observer;
pub(crate) mod status;
pub(crate) mod subscription;
