//! The bounded queue of one lane. It drops the least important envelopes first.

use std::collections::VecDeque;

use crate::queue_usage::cost;
use crate::{Envelope, QueueUsage, Shed};

/// The size of a batch in envelopes and bytes. The sending thread checks its deadlines between batches.
const BATCH_ENVELOPES: usize = 64;
const BATCH_BYTES: usize = 256 << 10;

/// A queue with limits for envelopes and bytes. [`Shed`] says which envelopes it drops.
#[derive(Debug)]
pub(super) struct Queue {
    waiting: VecDeque<Envelope>,
    bytes: usize,
    /// The number of queued envelopes of each [`Shed`] class.
    count_by_shed: [usize; 3],
    max_envelopes: usize,
    max_bytes: usize,
}

impl Queue {
    pub(super) fn new(max_envelopes: usize, max_bytes: usize) -> Self {
        Self { waiting: VecDeque::new(), bytes: 0, count_by_shed: [0; 3], max_envelopes, max_bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn usage(&self) -> QueueUsage {
        let Self { bytes, max_envelopes, max_bytes, .. } = *self;
        QueueUsage { envelopes: self.waiting.len(), bytes, max_envelopes, max_bytes }
    }

    /// Queues an envelope. Returns how many were dropped, which may include the new one.
    pub(super) fn push(&mut self, envelope: Envelope) -> u64 {
        let mut dropped = 0;
        let cost = cost(&envelope);
        while self.waiting.len() >= self.max_envelopes
            || self.bytes.saturating_add(cost) > self.max_bytes
        {
            dropped += 1;
            let Some(victim) = self.remove_victim(envelope.shed) else { return dropped };
            self.subtract(&victim);
        }

        self.bytes += cost;
        self.count_by_shed[envelope.shed as usize] += 1;
        self.waiting.push_back(envelope);
        dropped
    }

    /// Makes room for an envelope of class `new`. Removes the oldest heartbeat, which is the least useful, but the
    /// newest append, so that the others have no gap. `None` if the new envelope has to go instead.
    fn remove_victim(&mut self, new: Shed) -> Option<Envelope> {
        let at = if self.count_by_shed[Shed::First as usize] > 0 {
            self.waiting.iter().position(|waiting| waiting.shed == Shed::First)
        } else if new == Shed::Last && self.count_by_shed[Shed::Normal as usize] > 0 {
            self.waiting.iter().rposition(|waiting| waiting.shed == Shed::Normal)
        } else {
            None
        };
        self.waiting.remove(at?)
    }

    /// Removes and returns the next batch, in order.
    pub(super) fn pop_batch(&mut self) -> Vec<Envelope> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_ENVELOPES && bytes < BATCH_BYTES {
            let Some(envelope) = self.waiting.pop_front() else { break };
            self.subtract(&envelope);
            bytes += envelope.content_len();
            batch.push(envelope);
        }
        batch
    }

    /// Drops the appends, which the peer would reject because an earlier one was lost. Returns their number.
    pub(super) fn drop_appends(&mut self) -> u64 {
        let (appends, rest) = self
            .waiting
            .drain(..)
            .partition::<VecDeque<_>, _>(|waiting| waiting.shed == Shed::Normal);
        self.waiting = rest;
        for append in appends.iter() {
            self.subtract(append);
        }
        appends.len() as u64
    }

    /// Drops everything. Returns the number of envelopes.
    pub(super) fn clear(&mut self) -> u64 {
        let dropped = self.waiting.len() as u64;
        *self = Self::new(self.max_envelopes, self.max_bytes);
        dropped
    }

    fn subtract(&mut self, envelope: &Envelope) {
        self.bytes -= cost(envelope);
        self.count_by_shed[envelope.shed as usize] -= 1;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::Lane;

    fn envelope(name: &'static str, shed: Shed) -> Envelope {
        let head = Bytes::from_static(name.as_bytes());
        Envelope { to: 1, lane: Lane::Message, label: "test", shed, head, payloads: Vec::new() }
    }

    fn names(queue: &mut Queue) -> Vec<Bytes> {
        queue.pop_batch().into_iter().map(|envelope| envelope.head).collect()
    }

    #[test]
    fn heartbeats_go_first_then_the_newest_append_and_never_a_vote() {
        let mut queue = Queue::new(4, usize::MAX);
        for (name, shed) in
            [("a", Shed::Normal), ("h", Shed::First), ("b", Shed::Normal), ("i", Shed::First)]
        {
            assert_eq!(queue.push(envelope(name, shed)), 0);
        }
        assert_eq!(queue.push(envelope("j", Shed::First)), 1, "h gives way");
        assert_eq!(queue.push(envelope("c", Shed::Normal)), 1, "i gives way");
        assert_eq!(queue.push(envelope("d", Shed::Normal)), 1, "j gives way");
        assert_eq!(queue.push(envelope("e", Shed::Normal)), 1, "e itself: a, b, c, d have no gap");
        assert_eq!(queue.push(envelope("k", Shed::First)), 1, "k itself");
        assert_eq!(queue.push(envelope("v", Shed::Last)), 1, "d gives way");
        assert_eq!(names(&mut queue), ["a", "b", "c", "v"]);

        for _ in 0..4 {
            queue.push(envelope("v", Shed::Last));
        }
        assert_eq!(queue.push(envelope("w", Shed::Last)), 1, "w itself");
        assert_eq!(queue.clear(), 4);
        assert!(queue.is_empty());
    }

    #[test]
    fn only_a_vote_replaces_an_append() {
        for (shed, kept) in [(Shed::First, "old"), (Shed::Normal, "old"), (Shed::Last, "new")] {
            let mut queue = Queue::new(1, usize::MAX);
            queue.push(envelope("old", Shed::Normal));
            queue.push(envelope("new", shed));
            assert_eq!(names(&mut queue), [kept], "{shed:?}");
        }
    }

    #[test]
    fn bytes_are_bounded_too() {
        let mut queue = Queue::new(100, 10_000);
        let large = |len| Envelope { head: vec![0; len].into(), ..envelope("", Shed::Normal) };
        assert_eq!(queue.push(large(10_001)), 1);
        assert_eq!(queue.push(large(9_000)), 0);
        assert_eq!(queue.push(large(900)), 1);
        assert_eq!(names(&mut queue).len(), 1);
        assert_eq!(queue.push(large(9_000)), 0, "its room is free again");
        assert_eq!(queue.drop_appends(), 1);
        assert_eq!(queue.push(large(9_000)), 0, "so is that of a dropped append");
    }

    proptest! {
        #[test]
        fn order_is_kept_nothing_is_invented_and_all_is_counted(
            pushes in prop::collection::vec((0u8..3, 0usize..3000, any::<bool>()), 0..300),
        ) {
            let mut queue = Queue::new(16, 20_000);
            let (mut pushed, mut dropped, mut popped) = (0, 0, Vec::new());
            for (number, (shed, len, pop)) in pushes.into_iter().enumerate() {
                let shed = [Shed::First, Shed::Normal, Shed::Last][shed as usize];
                let head = [&(number as u32).to_be_bytes()[..], &vec![0; len]].concat().into();
                pushed += 1;
                let envelope = Envelope { head, ..envelope("", shed) };
                let fits = queue.usage().try_add(&envelope);
                let lost = queue.push(envelope);
                prop_assert_eq!(fits, lost == 0, "the usage predicts each drop");
                dropped += lost;
                prop_assert!(queue.waiting.len() <= 16 && queue.bytes <= 20_000);
                if pop {
                    popped.extend(names(&mut queue));
                }
            }

            while !queue.is_empty() {
                popped.extend(names(&mut queue));
            }
            prop_assert_eq!((queue.bytes, queue.count_by_shed), (0, [0; 3]));
            prop_assert_eq!(popped.len() as u64 + dropped, pushed);
            prop_assert!(popped.is_sorted_by(|a, b| a[..4] < b[..4]));
        }
    }
}
