//! The answers that one session keeps.

use std::collections::VecDeque;

use bytes::Bytes;

/// A smaller capacity is never given back.
const MIN_CAPACITY: usize = 8;

/// Answers by ascending sequence number. They nearly always come at the back, and leave at the front.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers(VecDeque<(u64, Bytes)>);

impl Answers {
    pub(crate) fn get(&self, sequence: u64) -> Option<&Bytes> {
        let (found, answer) = self.0.get(self.count_before(sequence))?;
        (*found == sequence).then_some(answer)
    }

    /// Adds the answer to a request that has none yet.
    pub(crate) fn insert(&mut self, sequence: u64, answer: Bytes) {
        self.0.insert(self.count_before(sequence), (sequence, answer));
    }

    /// Removes the first answer, unless its sequence number is above `finished`.
    pub(crate) fn pop_finished(&mut self, finished: u64) -> Option<(u64, Bytes)> {
        let (first, _) = self.0.front()?;
        if *first > finished {
            return None;
        }

        // The limit of bytes counts answers, so the list must not stay as long as it was in a burst.
        if self.0.capacity() > MIN_CAPACITY.max(4 * self.0.len()) {
            self.0.shrink_to(2 * self.0.len());
        }
        self.0.pop_front()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(u64, Bytes)> {
        self.0.iter()
    }

    fn count_before(&self, sequence: u64) -> usize {
        match self.0.back() {
            Some((last, _)) if *last >= sequence => {
                self.0.partition_point(|(other, _)| *other < sequence)
            }
            _ => self.0.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_found_in_any_order_and_a_burst_leaves_no_memory_behind() {
        let answer = |sequence: u64| Bytes::from(sequence.to_string());
        let mut answers = Answers::default();
        for sequence in (0..1000).map(|n| n * 7 % 1000) {
            assert_eq!(answers.get(sequence), None);
            answers.insert(sequence, answer(sequence));
        }
        for sequence in 0..999 {
            assert_eq!(answers.get(sequence), Some(&answer(sequence)));
            assert_eq!(answers.pop_finished(998), Some((sequence, answer(sequence))));
        }
        assert_eq!(answers.pop_finished(998), None);
        assert!(answers.0.capacity() <= MIN_CAPACITY);
    }
}
