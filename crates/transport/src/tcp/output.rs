//! The sending half of a lane's connection.
//!
//! The lane's thread sends the queued envelopes. While the queue is empty, a caller with a little to send writes
//! it to the socket itself, which saves waking that thread. The caller never waits for the socket: bytes that the
//! system does not take at once are left to the lane's thread.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::dial::Link;
use super::net::write_with_stall_check;
use super::wire::Wire;
use crate::Envelope;
use crate::codec::{ChecksumKey, FrameLimits, Kind, append_frame, seal};

/// The most bytes that a caller writes itself. Copying more would keep it from its work for longer than a wake takes.
const MAX_DIRECT_BYTES: usize = 256 << 10;

/// Notices a caller that sends message after message. It would make a system call for each, where the lane's thread
/// makes one for all that have queued up.
#[derive(Debug)]
struct BurstDetector {
    /// When the last write of a caller ended, and how many before it followed one another closely.
    ended: Instant,
    in_a_row: u32,
}

impl BurstDetector {
    /// A write follows the last one closely if it begins within this time, which is about what a write takes.
    const MAX_GAP: Duration = Duration::from_micros(10);
    /// So many close writes are a burst. A Raft loop makes two or three in one pass.
    const WRITES: u32 = 4;
    /// How long callers then leave the writing to the lane's thread.
    const DURATION: Duration = Duration::from_millis(2);

    fn wrote(&mut self, begun: Instant, ended: Instant) {
        let is_close = begun.saturating_duration_since(self.ended) < Self::MAX_GAP;
        *self = Self { ended, in_a_row: if is_close { self.in_a_row + 1 } else { 0 } };
    }

    fn is_active(&self, now: Instant) -> bool {
        self.in_a_row >= Self::WRITES && now < self.ended + Self::DURATION
    }
}

/// The sending half of a connection. The key continues with each frame, so frames are written in the order in which
/// they are sealed.
#[derive(Debug)]
pub(super) struct Output {
    stream: Arc<Wire>,
    key: ChecksumKey,
    limits: FrameLimits,
    /// The last bytes of a caller's write, which the system did not take.
    unsent: Vec<u8>,
    scratch: Vec<u8>,
    burst: BurstDetector,
}

impl Output {
    pub(super) fn new(link: &Link) -> Self {
        Self {
            stream: Arc::clone(&link.stream),
            key: link.key.clone(),
            limits: link.limits,
            unsent: Vec::new(),
            scratch: Vec::new(),
            burst: BurstDetector { ended: Instant::now(), in_a_row: 0 },
        }
    }

    /// The limits of the frames that the other side reads.
    pub(super) const fn limits(&self) -> FrameLimits {
        self.limits
    }

    pub(super) const fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Whether a caller can write these envelopes itself.
    pub(super) fn can_send_now(&self, envelopes: &[Envelope]) -> bool {
        !self.has_unsent()
            && self.stream.can_send_now()
            && !self.burst.is_active(Instant::now())
            && envelopes.iter().map(Envelope::content_len).sum::<usize>() <= MAX_DIRECT_BYTES
            && envelopes.iter().all(|envelope| super::lane::fits(envelope, self.limits))
    }

    /// Writes envelopes without waiting. Afterwards some bytes may be [unsent](Self::has_unsent). An error shows when
    /// the lane's thread writes those.
    pub(super) fn send_now(&mut self, envelopes: &[Envelope]) {
        let begun = Instant::now();
        let mut frames = std::mem::take(&mut self.scratch);
        frames.clear();
        for Envelope { head, payloads, .. } in envelopes {
            append_frame(&mut self.key, Kind::Envelope, head, payloads, &mut frames);
        }

        let sent = self.stream.send_now(&frames).unwrap_or(0);
        self.unsent.extend_from_slice(&frames[sent..]);
        self.scratch = frames;
        self.burst.wrote(begun, Instant::now());
    }

    /// Writes the unsent bytes. Waits as long as `stalled` allows: see [`write_with_stall_check`].
    pub(super) fn finish<E: From<io::Error>>(
        &mut self,
        stalled: impl FnMut(Duration) -> Result<(), E>,
    ) -> Result<(), E> {
        let unsent = std::mem::take(&mut self.unsent);
        if unsent.is_empty() {
            return Ok(());
        }
        write_with_stall_check(&self.stream, &mut [IoSlice::new(&unsent)], stalled)
    }

    /// Writes envelopes, as [`finish`](Self::finish) does. Heads and payloads are not copied.
    pub(super) fn send<E: From<io::Error>>(
        &mut self,
        envelopes: &[Envelope],
        stalled: impl FnMut(Duration) -> Result<(), E>,
    ) -> Result<(), E> {
        self.scratch.clear();
        let mut ends = Vec::with_capacity(envelopes.len());
        for Envelope { head, payloads, .. } in envelopes {
            seal(&mut self.key, Kind::Envelope, head, payloads, &mut self.scratch);
            ends.push(self.scratch.len());
        }

        let mut slices = Vec::new();
        let mut start = 0;
        for (envelope, end) in envelopes.iter().zip(ends) {
            slices.push(IoSlice::new(&self.scratch[start..end]));
            start = end;
            let parts = std::iter::once(&envelope.head).chain(&envelope.payloads);
            slices.extend(parts.filter(|part| !part.is_empty()).map(|part| IoSlice::new(part)));
        }
        write_with_stall_check(&self.stream, &mut slices, stalled)
    }

    /// Writes a keepalive, as [`finish`](Self::finish) does.
    pub(super) fn ping<E: From<io::Error>>(
        &mut self,
        stalled: impl FnMut(Duration) -> Result<(), E>,
    ) -> Result<(), E> {
        append_frame(&mut self.key, Kind::Ping, b"", &[], &mut self.unsent);
        self.finish(stalled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flood_of_messages_is_left_to_the_lane_s_thread() {
        // How many of 1,000 messages, each `pause` after the last call, the caller writes itself.
        let written = |pause: Duration| {
            let mut now = Instant::now();
            let mut burst = BurstDetector { ended: now, in_a_row: 0 };
            let writes_itself = |_: &u32| {
                now += pause;
                let writes = !burst.is_active(now);
                if writes {
                    burst.wrote(now, now);
                }
                writes
            };
            (0..1000).filter(writes_itself).count()
        };
        assert_eq!(written(Duration::from_micros(100)), 1000);
        assert_eq!(written(Duration::from_micros(1)), 4);
        assert_eq!(written(Duration::from_micros(3)), 9, "the caller tries again after 2 ms");
    }
}
