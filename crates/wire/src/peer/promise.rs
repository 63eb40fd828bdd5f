//! Promises of followers to withhold their vote, in their answers to heartbeats.
//!
//! A promise is sent in `reject_hint`, which raft-rs neither sets nor reads in a `MsgHeartbeatResponse`. So versions
//! without promises give none, and ignore those of others.

use std::time::Duration;

use raft::eraftpb::Message;

/// The largest value that [`validate`](super::validate()) accepts: 146 years.
const MAX: u64 = (1 << 62) - 1;

/// Writes a promise into a `MsgHeartbeatResponse`. For this long after it received the heartbeat, by its own clock and
/// also after a restart, its sender votes only for that leader.
pub fn set_promise(answer: &mut Message, promise: Duration) {
    answer.reject_hint = u64::try_from(promise.as_nanos()).unwrap_or(MAX).min(MAX);
}

/// Reads what [`set_promise`] wrote; zero if the sender promises nothing.
#[must_use]
pub const fn promise(answer: &Message) -> Duration {
    Duration::from_nanos(answer.reject_hint)
}
