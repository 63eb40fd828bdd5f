//! A lane with a rate, and with a queue that drops the envelopes that do not fit.

use std::collections::VecDeque;
use std::time::Duration;

use oarlock_host::raftnode::transport::{Envelope, QueueUsage};

pub(crate) struct Bottleneck {
    /// In bytes a second. With 0 the lane stalls, and loses nothing.
    pub(crate) rate: usize,
    /// The bytes at the front of the queue that its usage omits, as if they were in the kernel's send buffer.
    pub(crate) send_buffer: usize,
    empty: QueueUsage,
    /// The envelopes, each with the earliest time of its arrival.
    queue: VecDeque<(Duration, Envelope)>,
    /// The bytes of the first envelope that were transmitted until `time`.
    progress: usize,
    time: Duration,
    /// The bytes of entries and proposals that were transmitted.
    pub(crate) payload_bytes: usize,
    /// The number of envelopes that did not fit.
    pub(crate) dropped: u64,
}

impl Bottleneck {
    pub(crate) fn new(rate: usize, empty: QueueUsage) -> Self {
        let (queue, progress, time, payload_bytes, dropped) = Default::default();
        Self { rate, send_buffer: 0, empty, queue, progress, time, payload_bytes, dropped }
    }

    pub(crate) fn usage(&self) -> QueueUsage {
        let mut usage = self.empty;
        usage.max_bytes = usize::MAX;
        let mut bytes = 0;
        let mut queued = self.queue.iter().skip_while(|(_, envelope)| {
            bytes += envelope.content_len();
            bytes < self.send_buffer
        });
        assert!(queued.all(|(_, envelope)| usage.try_add(envelope)));
        usage.max_bytes = self.empty.max_bytes;
        usage
    }

    /// Returns whether the envelope fits. An empty queue takes one of any size.
    pub(crate) fn push(&mut self, due: Duration, envelope: Envelope) -> bool {
        let fits = self.queue.is_empty() || self.usage().try_add(&envelope);
        self.dropped += u64::from(!fits);
        self.queue.extend(fits.then_some((due, envelope)));
        fits
    }

    pub(crate) fn clear(&mut self) {
        self.queue.clear();
    }

    /// Removes the envelopes that the rate allows until `now`.
    pub(crate) fn transmit(&mut self, now: Duration) -> Vec<(Duration, Envelope)> {
        let elapsed = now - std::mem::replace(&mut self.time, now);
        self.progress += self.rate * elapsed.as_millis() as usize / 1000;
        let mut sent = Vec::new();
        while let Some((_, envelope)) = self.queue.front() {
            let Some(rest) = self.progress.checked_sub(envelope.content_len()) else { return sent };
            self.progress = rest;
            self.payload_bytes += envelope.content_len() - envelope.head.len();
            sent.extend(self.queue.pop_front());
        }
        self.progress = 0;
        sent
    }
}
