//! The scheduled events, ordered by time, and then by the order in which they were scheduled.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Events lie still in `slots`; only times and numbers move as the heap is sorted.
pub(super) struct Queue<T> {
    /// Time, number, slot.
    order: BinaryHeap<Reverse<(u64, u64, usize)>>,
    slots: Vec<Option<T>>,
    free: Vec<usize>,
    pushed: u64,
}

impl<T> Queue<T> {
    pub(super) const fn new() -> Self {
        Self { order: BinaryHeap::new(), slots: Vec::new(), free: Vec::new(), pushed: 0 }
    }

    pub(super) fn push(&mut self, time: u64, what: T) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(what);
        self.pushed += 1;
        self.order.push(Reverse((time, self.pushed, slot)));
    }

    /// The next event, and when it happens.
    pub(super) fn peek(&self) -> Option<(u64, &T)> {
        let Reverse((time, _, slot)) = self.order.peek()?;
        Some((*time, self.slots[*slot].as_ref()?))
    }

    pub(super) fn pop(&mut self) -> Option<(u64, T)> {
        let Reverse((time, _, slot)) = self.order.pop()?;
        self.free.push(slot);
        Some((time, self.slots[slot].take()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_and_then_in_the_order_of_their_planning() {
        let mut queue = Queue::new();
        for (time, what) in [(5, 'c'), (3, 'a'), (5, 'd'), (4, 'b')] {
            queue.push(time, what);
        }
        assert_eq!(queue.peek(), Some((3, &'a')));
        assert_eq!(queue.pop(), Some((3, 'a')));
        queue.push(5, 'e');
        let rest: String = std::iter::from_fn(|| queue.pop()).map(|(_, what)| what).collect();
        assert_eq!(rest, "bcde");
    }
}
