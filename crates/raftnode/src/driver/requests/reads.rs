//! Reads and transfers of leadership for which callers wait.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_core::{Busy, ReadError, TransferError};

use crate::waiter::Resolver;

/// The shortest interval at which the deadlines of reads are checked. A read may end this much after its deadline.
const DEADLINE_GRAIN: Duration = Duration::from_millis(50);

/// The waiting reads, from the request until this node has applied their read index (O24). Calls of
/// `confirm_leadership` take the same path (O31).
#[derive(Debug)]
pub(crate) struct Reads {
    max: usize,
    next: u64,
    waiting: BTreeMap<u64, PendingRead>,
    /// Reads whose round was confirmed, by the index that has to be applied first.
    confirmed: BTreeMap<u64, Vec<u64>>,
    /// The term in which this node leads. All calls that wait for a confirmation were made in it.
    leads_in: Option<u64>,
}

#[derive(Debug)]
struct PendingRead {
    resolver: Resolver<u64, ReadError>,
    deadline: Instant,
    /// The term in which this node led when it was asked to confirm its leadership; `None` for a read.
    leads_in: Option<u64>,
}

impl Reads {
    pub(crate) const fn new(max: usize) -> Self {
        Self { max, next: 0, waiting: BTreeMap::new(), confirmed: BTreeMap::new(), leads_in: None }
    }

    /// Adds a read and returns its token. If too many reads wait, fails the read with `Busy` and returns `None`.
    ///
    /// `leads_in` is set for a confirmation of leadership, whose caller gets that term instead of the read index.
    pub(crate) fn take(
        &mut self,
        resolver: Resolver<u64, ReadError>,
        deadline: Instant,
        leads_in: Option<u64>,
    ) -> Option<u64> {
        if self.waiting.len() >= self.max {
            resolver.resolve(Err(ReadError::Busy(Busy::Requests)));
            return None;
        }
        self.next += 1;
        self.waiting.insert(self.next, PendingRead { resolver, deadline, leads_in });
        Some(self.next)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Frees unused memory. An emptied B-tree would keep its root node.
    pub(crate) fn trim(&mut self) {
        if self.is_empty() {
            self.waiting.clear();
            self.confirmed.clear();
        }
    }

    pub(crate) fn confirm(&mut self, tokens: Vec<u64>, index: u64) {
        self.confirmed.entry(index).or_default().extend(tokens);
    }

    /// Answers the reads whose index is applied, and returns their number. Call
    /// [`note_leadership`](Self::note_leadership) first.
    pub(crate) fn answer(&mut self, applied: u64) -> u64 {
        let mut answered = 0;
        while let Some(first) = self.confirmed.first_entry()
            && *first.key() <= applied
        {
            let (index, tokens) = first.remove_entry();
            for token in tokens {
                if let Some(PendingRead { resolver, leads_in, .. }) = self.waiting.remove(&token) {
                    resolver.resolve(Ok(leads_in.unwrap_or(index)));
                    answered += 1;
                }
            }
        }
        answered
    }

    /// Records the term in which this node leads. Fails the leadership confirmations that were requested in another
    /// term.
    pub(crate) fn note_leadership(&mut self, leads_in: Option<u64>, leader: u64) {
        if self.leads_in == leads_in {
            return;
        }
        self.leads_in = leads_in;

        let outdated =
            self.tokens_where(|waiting| waiting.leads_in.is_some() && waiting.leads_in != leads_in);
        self.refuse(&outdated, &ReadError::NotLeader { leader });
    }

    /// Ends the reads whose deadline has passed, and returns their tokens in ascending order.
    pub(crate) fn expire(&mut self, now: Instant, error: &ReadError) -> Vec<u64> {
        let expired = self.tokens_where(|waiting| waiting.deadline <= now);
        if expired.is_empty() {
            return expired;
        }

        self.refuse(&expired, error);
        for tokens in self.confirmed.values_mut() {
            tokens.retain(|token| expired.binary_search(token).is_err());
        }
        expired
    }

    /// The tokens of the waiting reads that match, in ascending order.
    fn tokens_where(&self, matches: impl Fn(&PendingRead) -> bool) -> Vec<u64> {
        let matching = self.waiting.iter().filter(|(_, waiting)| matches(waiting));
        matching.map(|(token, _)| *token).collect()
    }

    fn refuse(&mut self, tokens: &[u64], error: &ReadError) {
        for token in tokens {
            if let Some(PendingRead { resolver, .. }) = self.waiting.remove(token) {
                resolver.resolve(Err(error.clone()));
            }
        }
    }

    /// When to check deadlines again.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let first = self.waiting.values().map(|waiting| waiting.deadline).min()?;
        Some(first.max(now + DEADLINE_GRAIN))
    }

    pub(crate) fn refuse_all(&mut self, error: &ReadError) {
        for PendingRead { resolver, .. } in std::mem::take(&mut self.waiting).into_values() {
            resolver.resolve(Err(error.clone()));
        }
    }
}

/// Transfers of leadership in progress.
#[derive(Debug)]
pub(crate) struct Transfers {
    max: usize,
    waiting: Vec<(u64, Resolver<(), TransferError>, Instant)>,
}

impl Transfers {
    pub(crate) const fn new(max: usize) -> Self {
        Self { max, waiting: Vec::new() }
    }

    /// Whether the limit of waiting transfers is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.waiting.len() >= self.max
    }

    pub(crate) fn take(
        &mut self,
        to: u64,
        resolver: Resolver<(), TransferError>,
        deadline: Instant,
    ) {
        self.waiting.push((to, resolver, deadline));
    }

    /// This node knows a new leader, or none (0). Resolves the transfers to that leader.
    pub(crate) fn leader(&mut self, leader: u64) {
        for (_, resolver, _) in self.waiting.extract_if(.., |(to, ..)| *to == leader) {
            resolver.resolve(Ok(()));
        }
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        for (_, resolver, _) in self.waiting.extract_if(.., |(.., at)| *at <= now) {
            resolver.resolve(Err(TransferError::TimedOut));
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.waiting.iter().map(|(.., at)| *at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waiter::pending;

    #[test]
    fn a_read_is_answered_when_its_index_is_applied_and_not_before() {
        let mut reads = Reads::new(10);
        let (resolver, read) = pending();
        let token = reads.take(resolver, Instant::now(), None).expect("there is room");
        assert_eq!(reads.answer(9), 0, "its round is not over");
        reads.confirm(vec![token], 5);
        assert_eq!(reads.answer(4), 0, "answered from a state that is too old");
        assert_eq!(reads.answer(5), 1);
        assert_eq!(read.wait(), Ok(5));
    }

    #[test]
    fn only_the_term_that_was_asked_for_is_confirmed() {
        let mut reads = Reads::new(10);
        reads.note_leadership(Some(4), 1);
        let mut ask = || {
            let (resolver, answer) = pending();
            let token = reads.take(resolver, Instant::now(), Some(4)).expect("there is room");
            reads.confirm(vec![token], 5);
            answer
        };
        let (early, late) = (ask(), ask());
        assert_eq!(reads.answer(5), 2);
        assert_eq!((early.wait(), late.wait()), (Ok(4), Ok(4)));

        let (resolver, answer) = pending();
        let token = reads.take(resolver, Instant::now(), Some(4)).expect("there is room");
        let (resolver, read) = pending();
        let of_a_read = reads.take(resolver, Instant::now(), None).expect("there is room");
        reads.confirm(vec![token, of_a_read], 6);
        reads.note_leadership(Some(6), 1);
        assert_eq!(reads.answer(6), 1);
        assert_eq!(read.wait(), Ok(6), "whoever leads");
        assert_eq!(answer.wait(), Err(ReadError::NotLeader { leader: 1 }));
    }

    #[test]
    fn reads_and_transfers_that_wait_are_bounded() {
        let mut reads = Reads::new(2);
        let mut take = || {
            let (resolver, read) = pending();
            (reads.take(resolver, Instant::now(), None), read)
        };
        let waiting = [take(), take()];
        assert!(waiting.iter().all(|(token, _)| token.is_some()));
        let (token, refused) = take();
        assert_eq!(token, None);
        assert_eq!(refused.wait(), Err(ReadError::Busy(Busy::Requests)));
        reads.confirm(waiting.iter().filter_map(|(token, _)| *token).collect(), 5);
        reads.answer(5);
        assert!(reads.take(pending().0, Instant::now(), None).is_some(), "there is room again");

        let mut transfers = Transfers::new(1);
        assert!(!transfers.is_full());
        transfers.take(2, pending().0, Instant::now());
        assert!(transfers.is_full());
        transfers.expire(Instant::now());
        assert!(!transfers.is_full());
    }
}
