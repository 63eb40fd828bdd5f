//! Answers members that read only library level 0, which ask the leader whether a learner can be promoted. Later
//! versions leave that check to the leader, which makes it when it appends the promotion.

use bytes::Bytes;
use oarlock_core::Role;
use oarlock_core::driver::has_caught_up;

use crate::driver::state::Published;

/// The kind of the query; its payload is the learner's id, little-endian.
pub(crate) const QUERY: &str = "oarlock.learner-readiness";

/// The answer. The numbers are sent over the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Readiness {
    Ready = 1,
    Behind = 2,
    /// The leader does not replicate to this member.
    Unknown = 3,
    /// This node is no longer the leader.
    NotLeader = 4,
}

/// Answers a question; `None` if it is malformed.
pub(crate) fn answer(published: &Published, question: &[u8]) -> Option<Bytes> {
    let learner = question.try_into().ok().map(u64::from_le_bytes)?;
    let readiness = match published.matched.get(&learner) {
        _ if published.vitals.role != Role::Leader => Readiness::NotLeader,
        None => Readiness::Unknown,
        Some(matched) if has_caught_up(*matched, published.durable) => Readiness::Ready,
        Some(_) => Readiness::Behind,
    };
    Some(Bytes::copy_from_slice(&[readiness as u8]))
}
