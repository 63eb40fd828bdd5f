//! [`QuestionAllowance`]: which questions and answers take the message lane (O55).
//!
//! On the append lane, the renewal of a lease can wait behind megabytes of entries. On the message lane, too many
//! questions would delay heartbeats. So a token bucket admits some to the message lane, and the rest take the other.

use std::time::{Duration, Instant};

use oarlock_transport::Lane;
use parking_lot::Mutex;

/// The size of the bucket in bytes. A link of 0.5 Mbit/s carries them in about a quarter of a second.
const CAPACITY: usize = 16 << 10;
/// The rate of the refill, which is about a quarter of such a link.
const BYTES_PER_SECOND: u128 = 16 << 10;
/// A frame must leave its own size in the bucket, up to this many bytes, so that larger frames do not starve smaller.
const RESERVE: usize = 4 << 10;
/// An estimate of the bytes that a transport adds to a frame.
const FRAME_OVERHEAD: usize = 32;
/// A longer silence of the peer refills no more than this time does.
const MAX_SILENCE: Duration = Duration::from_millis(500);

/// Larger questions and answers never take the message lane.
pub(crate) const MAX_SMALL_BYTES: usize = CAPACITY - RESERVE;

/// The bytes of questions and answers that may take the message lane to one peer. It begins full.
#[derive(Debug, Default)]
pub(crate) struct QuestionAllowance(Mutex<Bucket>);

#[derive(Debug, Default)]
struct Bucket {
    spent: usize,
    refilled: Option<Instant>,
}

impl QuestionAllowance {
    /// Credits the time since the last call. Call it only while the peer is heard, so that no backlog grows in front of
    /// the heartbeats on a stalled connection.
    pub(crate) fn refill(&self, now: Instant) {
        let mut bucket = self.0.lock();
        let elapsed = now.saturating_duration_since(*bucket.refilled.get_or_insert(now));
        let earned = elapsed.min(MAX_SILENCE).as_micros() * BYTES_PER_SECOND / 1_000_000;
        if earned > 0 {
            bucket.spent = bucket.spent.saturating_sub(earned as usize);
            bucket.refilled = Some(now);
        }
    }

    /// Chooses the lane for a frame of this length, and charges the allowance if that is the message lane.
    pub(crate) fn take_lane(&self, len: usize) -> Lane {
        let cost = len + FRAME_OVERHEAD;
        let mut bucket = self.0.lock();
        if bucket.spent + cost + cost.min(RESERVE) > CAPACITY {
            return Lane::Append;
        }
        bucket.spent += cost;
        Lane::Message
    }
}
