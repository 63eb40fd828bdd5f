//! How full the queue of a lane is.

use crate::Envelope;

/// The fixed cost of an envelope beside its bytes, so that the limit also applies to empty ones.
const ENVELOPE_COST: usize = 128;
const PAYLOAD_COST: usize = 32;

/// The content and the limits of a lane's queue: see [`Transport::queue_usage`](crate::Transport::queue_usage).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueUsage {
    /// The number of envelopes that wait.
    pub envelopes: usize,
    /// Their size, with a fixed overhead for each envelope and each payload.
    pub bytes: usize,
    /// The most envelopes that may wait.
    pub max_envelopes: usize,
    /// The most bytes that may wait.
    pub max_bytes: usize,
}

impl QueueUsage {
    /// An empty queue with these limits.
    #[must_use]
    pub const fn new(max_envelopes: usize, max_bytes: usize) -> Self {
        Self { envelopes: 0, bytes: 0, max_envelopes, max_bytes }
    }

    /// Counts the envelope if it fits within the limits, and returns whether it does.
    pub fn try_add(&mut self, envelope: &Envelope) -> bool {
        let bytes = self.bytes.saturating_add(cost(envelope));
        let fits = self.envelopes < self.max_envelopes && bytes <= self.max_bytes;
        if fits {
            self.envelopes += 1;
            self.bytes = bytes;
        }
        fits
    }
}

pub(crate) fn cost(envelope: &Envelope) -> usize {
    let overhead = ENVELOPE_COST + PAYLOAD_COST * envelope.payloads.len();
    envelope.content_len().saturating_add(overhead)
}
