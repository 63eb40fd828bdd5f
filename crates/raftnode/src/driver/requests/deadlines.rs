//! The deadlines of proposals, earliest first.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Instant;

/// A time, and the sequence number of its proposal.
pub(super) type Deadline = (Instant, u64);

/// A priority queue. Most proposals have the same timeout and are answered in order, so their deadlines pass through a
/// plain queue. A heap takes the others.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    in_order: VecDeque<Deadline>,
    others: BinaryHeap<Reverse<Deadline>>,
}

impl Deadlines {
    pub(super) fn len(&self) -> usize {
        self.in_order.len() + self.others.len()
    }

    /// Adds a deadline. Returns whether it may be the earliest.
    #[inline]
    pub(super) fn push(&mut self, deadline: Deadline) -> bool {
        if self.in_order.back().is_some_and(|last| *last > deadline) {
            self.others.push(Reverse(deadline));
            return true;
        }
        self.in_order.push_back(deadline);
        self.in_order.len() == 1
    }

    pub(super) fn first(&self) -> Option<Deadline> {
        let other = self.others.peek().map(|Reverse(deadline)| deadline);
        self.in_order.front().into_iter().chain(other).min().copied()
    }

    pub(super) fn remove_first(&mut self) {
        if self.first().as_ref() == self.in_order.front() {
            self.in_order.pop_front();
        } else {
            self.others.pop();
        }
    }

    /// Removes the deadline of an answered proposal, if that needs no search.
    #[inline]
    pub(super) fn note_answer(&mut self, sequence: u64) {
        if self.in_order.front().is_some_and(|(_, first)| *first == sequence) {
            self.in_order.pop_front();
        }
    }

    #[cold]
    pub(super) fn retain(&mut self, is_waiting: impl Fn(u64) -> bool) {
        self.in_order.retain(|(_, sequence)| is_waiting(*sequence));
        self.others.retain(|Reverse((_, sequence))| is_waiting(*sequence));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;

    #[test]
    fn deadlines_leave_in_order_however_they_came() {
        let (mut random, start) = (fastrand::Rng::with_seed(1), Instant::now());
        let (mut deadlines, mut model) = (Deadlines::default(), BTreeSet::new());
        for sequence in 0..10_000 {
            if random.bool() {
                let deadline = (start + Duration::from_secs(sequence + random.u64(..20)), sequence);
                model.insert(deadline);
                assert!(deadlines.push(deadline) || model.first() != Some(&deadline));
            } else {
                deadlines.remove_first();
                model.pop_first();
            }
            assert_eq!((deadlines.first(), deadlines.len()), (model.first().copied(), model.len()));
        }
    }
}
