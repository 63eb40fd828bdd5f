//! The outgoing bundles of one lane to one host. They wait here until the transport's queue has room (H28).

use std::collections::VecDeque;

use bytes::Bytes;
use oarlock_raftnode::transport::{Envelope, Lane, QueueUsage, Shed};
use prost::Message;

use super::backlog::Totals;
use super::message::HostMessage;
use crate::log;

/// A bundle is closed before it exceeds this many bytes or payloads. A larger message goes alone.
const BUNDLE_BYTES: usize = 256 << 10;
const BUNDLE_PAYLOADS: usize = 4096;

/// The limit against which a message counts while it waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Appends and inline snapshots. Leaders pause at the link's budget, so these messages are never dropped here.
    Replication,
    /// All other messages. They are dropped if they alone exceed the size of the queue, and their senders repeat them.
    Other,
}

/// The bytes of a bundle's messages, by [`Traffic`].
#[derive(Clone, Copy, Default)]
struct Size {
    replication: usize,
    other: usize,
}

pub(super) struct Bundles {
    host: u32,
    lane: Lane,
    /// The sizes of the bundles that may still be in the transport's queue, oldest first.
    queued: VecDeque<Size>,
    closed: VecDeque<(Envelope, Size)>,
    /// The bytes of [`Traffic::Other`] in all bundles, and their limit.
    other_bytes: usize,
    max_other_bytes: usize,
    head: Vec<u8>,
    payloads: Vec<Bytes>,
    /// The lengths of `head` and `payloads` in the last bundle. The next bundle is likely to reach them too.
    last_lens: (usize, usize),
    size: Size,
    /// The highest [`Shed`] among the messages of the open bundle; `None` if the bundle has no messages.
    shed: Option<Shed>,
    /// The number of messages that the host's counter does not include yet.
    pub(super) messages: u64,
    pub(super) totals: Totals,
}

impl Bundles {
    pub(super) fn new(host: u32, lane: Lane) -> Self {
        Self {
            host,
            lane,
            queued: VecDeque::new(),
            closed: VecDeque::new(),
            other_bytes: 0,
            max_other_bytes: usize::MAX,
            head: Vec::new(),
            payloads: Vec::new(),
            last_lens: (0, 0),
            size: Size::default(),
            shed: None,
            messages: 0,
            totals: Totals::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shed.is_none() && self.closed.is_empty() && self.queued.is_empty()
    }

    /// Adds a message to the open bundle. Returns its bytes, or 0 if it is dropped.
    pub(super) fn push(
        &mut self,
        (traffic, shed): (Traffic, Shed),
        message: &HostMessage,
        payloads: Vec<Bytes>,
        max_frame: usize,
    ) -> usize {
        if traffic == Traffic::Other && self.other_bytes > self.max_other_bytes {
            log::debug!("the queue to host {} is full, so a message is dropped", self.host);
            return 0;
        }

        let len = message.encoded_len();
        let bytes = len + payloads.iter().map(|payload| payload.len() + 4).sum::<usize>();
        if self.size.replication + self.size.other + bytes > BUNDLE_BYTES.min(max_frame / 2)
            || self.payloads.len() + payloads.len() > BUNDLE_PAYLOADS
        {
            self.close();
        }
        if self.head.is_empty() {
            let (head, payloads) = self.last_lens;
            self.head.reserve(head);
            self.payloads.reserve(payloads);
        }

        message.append_to(&mut self.head, len);
        self.payloads.extend(payloads);
        self.shed = self.shed.max(Some(shed));
        self.messages += 1;
        self.totals.pushed += bytes as u64;
        match traffic {
            Traffic::Replication => self.size.replication += bytes,
            Traffic::Other => {
                self.size.other += bytes;
                self.other_bytes += bytes;
            }
        }
        bytes
    }

    fn close(&mut self) {
        if let Some(shed) = self.shed.take() {
            self.last_lens = (self.head.len(), self.payloads.len());
            let envelope =
                Envelope::new(self.host.into(), self.lane, std::mem::take(&mut self.head))
                    .with_shed(shed)
                    .with_payloads(std::mem::take(&mut self.payloads));
            self.closed.push_back((envelope, std::mem::take(&mut self.size)));
        }
    }

    /// Forgets the bundles that have left the transport's queue. Returns their bytes of [`Traffic::Replication`].
    pub(super) fn forget_sent(&mut self, usage: QueueUsage) -> usize {
        let sent = self.queued.len().saturating_sub(usage.envelopes);
        let mut bytes = 0;
        for size in self.queued.drain(..sent) {
            self.other_bytes -= size.other;
            self.totals.drained += (size.replication + size.other) as u64;
            bytes += size.replication;
        }
        bytes
    }

    /// Takes the bundles that fit the transport's queue. While none fits, the open bundle keeps growing, so that small
    /// messages need few envelopes.
    pub(super) fn take(&mut self, mut usage: QueueUsage) -> Vec<Envelope> {
        self.max_other_bytes = usage.max_bytes;
        let mut envelopes = Vec::new();
        loop {
            if self.closed.is_empty() {
                self.close();
            }
            let Some((envelope, size)) = self.closed.pop_front() else { return envelopes };
            // A bundle that exceeds even an empty queue must not block the lane. The transport reports its loss.
            if !usage.try_add(&envelope) && usage.envelopes > 0 {
                self.closed.push_front((envelope, size));
                return envelopes;
            }
            self.queued.push_back(size);
            envelopes.push(envelope);
        }
    }
}
