//! Checkpoints: the remaining time of leases as replicated state.
//!
//! The store has a *lease clock*, which only checkpoints advance, and by no more than the time that has passed. A lease
//! that ages is given its end on that clock once. From then on, one number keeps all such leases up to date.

use std::fmt;

use prost::Message;

/// An entry that advances the lease clock, and records or clears the ends of leases. A [`Lessor`](crate::Lessor) makes
/// it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Checkpoint {
    /// The lease clock in milliseconds. It never goes back.
    #[prost(uint64, tag = "1")]
    pub(crate) clock: u64,
    /// The store's count of grants when `ends` were chosen. The checkpoint does not apply to a lease that was granted
    /// later under the same id.
    #[prost(uint64, tag = "2")]
    pub(crate) grants: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) ends: Vec<LeaseEnd>,
    /// The leases that a new leader gives their full length again.
    #[prost(int64, repeated, tag = "4")]
    pub(crate) cleared: Vec<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct LeaseEnd {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    /// Milliseconds on the lease clock.
    #[prost(uint64, tag = "2")]
    pub(crate) end: u64,
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let recorded = self.ends.len();
        let cleared = self.cleared.len();
        write!(f, "lease checkpoint at {} ms, {recorded} recorded, {cleared} cleared", self.clock)
    }
}

/// A store's lease clock, and its count of granted leases. A [`Lessor`](crate::Lessor) needs both to make a checkpoint.
/// [`Store::lease_clock`](crate::Store::lease_clock) returns them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseClock {
    pub(crate) millis: u64,
    /// The grants since the store reached [`Level::LeaseCheckpoints`](crate::Level::LeaseCheckpoints).
    pub(crate) grants: u64,
}
