//! The callers that wait for proposals on this node.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crossbeam_utils::CachePadded;
use oarlock_core::{Applied, Busy, ChangeMembersError, ProposeError, Unknown};
use oarlock_membership::{Cluster, ProposalId};
use parking_lot::Mutex;

use super::deadlines::Deadlines;
use super::results::{Numbered, NumberedResult, deliver};
use crate::waiter::Resolver;

/// The number of outdated deadlines that may be kept, in addition to one for each waiting proposal.
const STALE_DEADLINES: usize = 1024;

/// The number of deadlines that are handled at once. Very many may pass at the same time, and ticks must not wait for
/// all.
const MAX_EXPIRED_AT_ONCE: usize = 4096;

/// The most proposals that the apply loop looks up or answers while it holds the table's lock.
pub(crate) const PER_LOCK: usize = 64;

/// Consecutive proposals whose callers were waiting at the last lookup.
#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    incarnation: u64,
    sequences: Range<u64>,
}

/// The waiting callers, by proposal. Callers register, the apply thread answers, and the node thread refuses and
/// expires.
///
/// All of them are this node's own proposals of this start, so the sequence number identifies each.
#[derive(Debug)]
pub(crate) struct Waiters<R> {
    origin: u64,
    /// The incarnation at the start. It may be raised later (O22).
    incarnation: u64,
    table: CachePadded<Mutex<ProposalTable<R>>>,
    /// Nanoseconds from `epoch` to the next deadline, or to an earlier time; `u64::MAX` for none. Written with the
    /// table's lock held, and read without it.
    earliest: CachePadded<AtomicU64>,
    pub(crate) epoch: Instant,
}

#[derive(Debug)]
struct ProposalTable<R> {
    waiting: HashMap<u64, PendingProposal<R>, BuildHasherDefault<SequenceHasher>>,
    /// May include deadlines of proposals that were answered.
    deadlines: Deadlines,
    /// The total size of the waiting proposals, which stay in memory until they are answered.
    bytes: usize,
    closed: bool,
}

#[derive(Debug)]
struct PendingProposal<R> {
    incarnation: u64,
    bytes: usize,
    waiter: Waiter<R>,
}

/// A hash that keeps consecutive sequence numbers adjacent, so that proposals that are answered together share cache
/// lines. Only this node chooses the numbers, so it needs no protection from collision attacks. The top seven bits,
/// which the hash table compares first, differ too.
#[derive(Default)]
struct SequenceHasher(u64);

impl Hasher for SequenceHasher {
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 << 57)
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = self.0.rotate_left(8) ^ number;
    }
}

/// The receiver of an answer.
#[derive(Debug)]
pub(crate) enum Waiter<R> {
    Apply(Resolver<Applied<R>, ProposeError>),
    Members(Resolver<Arc<Cluster>, ChangeMembersError>),
    Numbered(Numbered<R>),
}

impl<R> Waiter<R> {
    /// Whether a caller still waits for the answer.
    fn is_awaited(&self) -> bool {
        match self {
            Self::Apply(resolver) => resolver.is_awaited(),
            Self::Members(resolver) => resolver.is_awaited(),
            Self::Numbered(_) => true,
        }
    }

    /// Wakes a single caller. Returns the result instead if its proposal is one of many.
    #[inline]
    fn resolve(self, applied: Applied<R>) -> Option<NumberedResult<R>> {
        match self {
            Self::Apply(resolver) => resolver.resolve(Ok(applied)),
            Self::Numbered(one) => return Some((one, Ok(applied))),
            Self::Members(_) => {}
        }
        None
    }

    pub(crate) fn refuse(self, error: ProposeError) {
        match self {
            Self::Apply(resolver) => resolver.resolve(Err(error)),
            Self::Members(resolver) => resolver.resolve(Err(error.into())),
            Self::Numbered(numbered) => deliver([(numbered, Err(error))]),
        }
    }
}

/// The node thread's view of the waiters, without the type of the answers.
pub(crate) trait WaiterTable: Send + Sync + 'static {
    /// Ends a proposal without a result. Returns whether a caller was still registered for it.
    fn refuse(&self, id: ProposalId, error: ProposeError) -> bool;
    /// Answers a change of members.
    fn members(&self, id: ProposalId, result: Result<Arc<Cluster>, ChangeMembersError>);
    /// Returns the proposals whose deadline has passed, each once, for the caller to refuse. The number for each call
    /// is limited; if some remain, the next deadline is in the past.
    fn expired(&self, now: Instant) -> Vec<ProposalId>;
    /// The next deadline, or an earlier time.
    fn next_deadline(&self) -> Option<Instant>;
    /// How many wait.
    fn len(&self) -> usize;
    /// The memory of their proposals, in bytes.
    fn bytes(&self) -> usize;
    /// Frees the tables, if no caller waits.
    fn trim(&self);
    /// The node has ended. Resolves all remaining requests with *outcome unknown*, and refuses new ones.
    fn close(&self);
}

impl<R> Waiters<R> {
    /// For the proposals of this member in this incarnation.
    pub(crate) fn new(origin: u64, incarnation: u64) -> Self {
        let table = ProposalTable {
            waiting: HashMap::default(),
            deadlines: Deadlines::default(),
            bytes: 0,
            closed: false,
        };
        Self {
            origin,
            incarnation,
            table: CachePadded::new(Mutex::new(table)),
            earliest: CachePadded::new(AtomicU64::new(u64::MAX)),
            epoch: Instant::now(),
        }
    }

    /// Registers a waiter for a proposal of `bytes`. Returns false if the waiter was refused instead, because the node
    /// has ended or the waiting proposals would come to more than `max_bytes`; a single one is always taken.
    pub(crate) fn register(
        &self,
        id: ProposalId,
        deadline: Instant,
        (bytes, max_bytes): (usize, usize),
        waiter: Waiter<R>,
    ) -> bool {
        let mut table = self.table.lock();
        if let Err(error) = table.check_room(bytes, max_bytes) {
            drop(table);
            waiter.refuse(error);
            return false;
        }

        let pending = PendingProposal { incarnation: id.incarnation, bytes, waiter };
        self.insert(&mut table, id, deadline, pending);
        true
    }

    /// As [`register`](Self::register), for several proposals with one lock. Returns those that are to be refused.
    pub(crate) fn register_many(
        &self,
        deadline: Instant,
        max_bytes: usize,
        waiters: impl IntoIterator<Item = (ProposalId, usize, Waiter<R>)>,
    ) -> Vec<(ProposalId, Waiter<R>, ProposeError)> {
        let mut refused = Vec::new();
        let mut table = self.table.lock();
        for (id, bytes, waiter) in waiters {
            if let Err(error) = table.check_room(bytes, max_bytes) {
                refused.push((id, waiter, error));
                continue;
            }
            let pending = PendingProposal { incarnation: id.incarnation, bytes, waiter };
            self.insert(&mut table, id, deadline, pending);
        }
        refused
    }

    #[inline]
    fn insert(
        &self,
        table: &mut ProposalTable<R>,
        id: ProposalId,
        deadline: Instant,
        pending: PendingProposal<R>,
    ) {
        debug_assert!(self.is_own(id));
        if table.deadlines.len() > 2 * table.waiting.len() + STALE_DEADLINES {
            table.deadlines.retain(|sequence| table.waiting.contains_key(&sequence));
        }

        if table.deadlines.push((deadline, id.sequence)) {
            let deadline = self.since_epoch(deadline);
            if deadline < self.earliest.load(Ordering::Relaxed) {
                self.earliest.store(deadline, Ordering::Relaxed);
            }
        }

        table.bytes += pending.bytes;
        table.waiting.insert(id.sequence, pending);
    }

    /// Answers a proposal with its result, if its caller waits on this node.
    pub(crate) fn answer(&self, id: ProposalId, applied: Applied<R>) {
        if let Some(pending) = self.take_pending(id)
            && let Some(numbered) = pending.waiter.resolve(applied)
        {
            deliver([numbered]);
        }
    }

    /// The same for several proposals of this node. Results for the same [`Results`](super::results::Results) are
    /// delivered together.
    pub(crate) fn answer_all(&self, mut answers: impl Iterator<Item = (ProposalId, Applied<R>)>) {
        let mut chunk = Vec::new();
        let mut numbered = Vec::new();
        loop {
            chunk.extend(answers.by_ref().take(PER_LOCK).map(|(id, applied)| (id, applied, None)));
            if chunk.is_empty() {
                return deliver(numbered);
            }

            let mut table = self.table.lock();
            for (id, _, pending) in &mut chunk {
                debug_assert!(self.is_own(*id));
                *pending = table.take(*id);
            }
            drop(table); // a caller that is woken may propose at once

            for (_, applied, pending) in chunk.drain(..) {
                if let Some(result) = pending.and_then(|pending| pending.waiter.resolve(applied)) {
                    numbered.push(result);
                }
            }
        }
    }

    /// Returns whether a caller still wants the result of a proposal. If its [`Pending`](crate::Pending) was dropped,
    /// this removes the waiter, which frees its share of the limit.
    ///
    /// As many as `following` more proposals may be asked for next. They are looked up now, and noted in `lookahead`.
    #[inline]
    pub(crate) fn look_up_caller(
        &self,
        id: ProposalId,
        following: usize,
        lookahead: &mut Lookahead,
    ) -> bool {
        if !self.is_own(id) {
            return false; // without taking the lock: all that a follower applies for others
        }
        if lookahead.incarnation != id.incarnation || !lookahead.sequences.contains(&id.sequence) {
            *lookahead = self.look_ahead(id, PER_LOCK.min(following + 1));
        }
        !lookahead.sequences.is_empty()
    }

    fn look_ahead(&self, first: ProposalId, most: usize) -> Lookahead {
        let ProposalId { incarnation, sequence, .. } = first;
        let mut table = self.table.lock();
        let sequences = (sequence..u64::MAX).take(most);
        let count = sequences
            .take_while(|sequence| table.is_awaited(incarnation, *sequence))
            .count() as u64;
        let abandoned = if count == 0 { table.take(first) } else { None };

        drop(table);
        drop(abandoned);
        Lookahead { incarnation, sequences: sequence..sequence + count }
    }

    const fn is_own(&self, id: ProposalId) -> bool {
        id.origin == self.origin && id.incarnation >= self.incarnation
    }

    pub(crate) fn take(&self, id: ProposalId) -> Option<Waiter<R>> {
        self.take_pending(id).map(|pending| pending.waiter)
    }

    fn take_pending(&self, id: ProposalId) -> Option<PendingProposal<R>> {
        if self.is_own(id) { self.table.lock().take(id) } else { None }
    }

    fn since_epoch(&self, time: Instant) -> u64 {
        let nanos = time.saturating_duration_since(self.epoch).as_nanos();
        u64::try_from(nanos).unwrap_or(u64::MAX - 1)
    }
}

impl<R> ProposalTable<R> {
    #[inline]
    fn check_room(&self, bytes: usize, max_bytes: usize) -> Result<(), ProposeError> {
        if self.closed {
            return Err(ProposeError::Stopped);
        }
        if !self.waiting.is_empty() && self.bytes.saturating_add(bytes) > max_bytes {
            return Err(ProposeError::Busy(Busy::Requests));
        }
        Ok(())
    }

    #[inline]
    fn is_awaited(&self, incarnation: u64, sequence: u64) -> bool {
        let Some(pending) = self.waiting.get(&sequence) else { return false };
        pending.incarnation == incarnation && pending.waiter.is_awaited()
    }

    #[inline]
    fn take(&mut self, id: ProposalId) -> Option<PendingProposal<R>> {
        match self.waiting.entry(id.sequence) {
            Entry::Occupied(found) if found.get().incarnation == id.incarnation => {
                self.bytes -= found.get().bytes;
                self.deadlines.note_answer(id.sequence);
                Some(found.remove())
            }
            _ => None,
        }
    }
}

impl<R: Send + 'static> WaiterTable for Waiters<R> {
    fn refuse(&self, id: ProposalId, error: ProposeError) -> bool {
        let Some(waiter) = self.take(id) else { return false };
        waiter.refuse(error);
        true
    }

    fn members(&self, id: ProposalId, result: Result<Arc<Cluster>, ChangeMembersError>) {
        if let Some(Waiter::Members(resolver)) = self.take(id) {
            resolver.resolve(result);
        }
    }

    fn expired(&self, now: Instant) -> Vec<ProposalId> {
        let earliest = self.earliest.load(Ordering::Relaxed);
        if earliest == u64::MAX || earliest > self.since_epoch(now) {
            return Vec::new();
        }

        let mut expired = Vec::new();
        let mut table = self.table.lock();
        for _ in 0..MAX_EXPIRED_AT_ONCE {
            let Some((deadline, sequence)) = table.deadlines.first() else {
                break;
            };
            let incarnation = table.waiting.get(&sequence).map(|pending| pending.incarnation);
            if incarnation.is_some() && deadline > now {
                break;
            }
            table.deadlines.remove_first();
            if let Some(incarnation) = incarnation {
                expired.push(ProposalId { origin: self.origin, incarnation, sequence });
            }
        }

        let next = table.deadlines.first().map(|(deadline, _)| self.since_epoch(deadline));
        self.earliest.store(next.unwrap_or(u64::MAX), Ordering::Relaxed);
        expired
    }

    fn next_deadline(&self) -> Option<Instant> {
        let nanos = self.earliest.load(Ordering::Relaxed);
        (nanos != u64::MAX).then(|| self.epoch + Duration::from_nanos(nanos))
    }

    fn len(&self) -> usize {
        self.table.lock().waiting.len()
    }

    fn bytes(&self) -> usize {
        self.table.lock().bytes
    }

    fn trim(&self) {
        let mut table = self.table.lock();
        if table.waiting.is_empty() {
            table.waiting = HashMap::default();
            table.deadlines = Deadlines::default();
            self.earliest.store(u64::MAX, Ordering::Relaxed);
        }
    }

    fn close(&self) {
        let waiting = {
            let mut table = self.table.lock();
            table.closed = true;
            table.deadlines = Deadlines::default();
            table.bytes = 0;
            self.earliest.store(u64::MAX, Ordering::Relaxed);
            std::mem::take(&mut table.waiting)
        };

        let mut numbered = Vec::new();
        for waiting in waiting.into_values() {
            let error = ProposeError::OutcomeUnknown(Unknown::Stopped);
            match waiting.waiter {
                Waiter::Numbered(one) => numbered.push((one, Err(error))),
                waiter => waiter.refuse(error),
            }
        }
        deliver(numbered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::requests::results::Results;
    use crate::waiter::pending;

    const MAX_BYTES: usize = 9;
    const ID: ProposalId = ProposalId { origin: 1, incarnation: 1, sequence: 1 };

    fn waiters<R>() -> Waiters<R> {
        Waiters::new(1, 1)
    }

    #[test]
    fn a_proposal_is_answered_once() {
        let waiters = waiters();
        let (resolver, answer) = pending();
        waiters.register(ID, Instant::now(), (1, MAX_BYTES), Waiter::Apply(resolver));
        let applied = Applied { index: 5, term: 2, output: "a" };
        waiters.answer(ID, applied);
        waiters.refuse(ID, ProposeError::NoLeader);
        assert_eq!(answer.wait(), Ok(applied));
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn the_results_of_a_batch_are_delivered_together() {
        struct Counts(Mutex<Vec<usize>>);
        impl Results<()> for Counts {
            fn take(&self, results: Vec<(u64, Result<Applied<()>, ProposeError>)>) {
                self.0.lock().push(results.len());
            }
        }
        let (waiters, counts) = (waiters(), Arc::new(Counts(Mutex::default())));
        let ids = || (0..3 * PER_LOCK as u64).map(|sequence| ProposalId { sequence, ..ID });
        for id in ids() {
            let one = Numbered { number: id.sequence, results: Some(Arc::clone(&counts) as _) };
            waiters.register(id, Instant::now(), (0, MAX_BYTES), Waiter::Numbered(one));
        }
        waiters.answer_all(ids().map(|id| (id, Applied { index: 5, term: 2, output: () })));
        assert_eq!(*counts.0.lock(), [3 * PER_LOCK]);
    }

    #[test]
    fn the_same_number_of_another_member_or_start_is_another_proposal() {
        let waiters = waiters();
        let (resolver, answer) = pending();
        waiters.register(ID, Instant::now(), (1, MAX_BYTES), Waiter::Apply(resolver));
        let applied = Applied { index: 5, term: 2, output: "a" };
        waiters.answer(ProposalId { origin: 2, ..ID }, applied);
        waiters.refuse(ProposalId { incarnation: 2, ..ID }, ProposeError::NoLeader);
        assert!(!answer.is_ready());
    }

    #[test]
    fn only_who_waits_here_and_has_not_given_up_is_awaited() {
        let waiters: Waiters<()> = waiters();
        let is_awaited = |id| waiters.look_up_caller(id, 0, &mut Lookahead::default());
        assert!(!is_awaited(ID), "nobody registered");
        let (resolver, answer) = pending();
        waiters.register(ID, Instant::now(), (1, MAX_BYTES), Waiter::Apply(resolver));
        assert!(is_awaited(ID));
        assert!(!is_awaited(ProposalId { origin: 2, ..ID }));
        assert!(!is_awaited(ProposalId { incarnation: 2, ..ID }));
        drop(answer);
        assert!(!is_awaited(ID));
        assert_eq!((waiters.len(), waiters.table.lock().bytes), (0, 0), "its room is free again");
    }

    #[test]
    fn a_lookahead_covers_only_callers_that_wait_for_these_very_proposals() {
        let (waiters, mut lookahead) = (waiters::<()>(), Lookahead::default());
        let waits = |sequence: u64| sequence % 100 != 7;
        let mut answers = Vec::new();
        for sequence in 0..300 {
            let (id, (resolver, answer)) = (ProposalId { sequence, ..ID }, pending());
            waiters.register(id, Instant::now(), (0, MAX_BYTES), Waiter::Apply(resolver));
            answers.extend(waits(sequence).then_some(answer));
        }

        for sequence in 0..300 {
            let id = ProposalId { sequence, ..ID };
            assert_eq!(
                waiters.look_up_caller(id, 300, &mut lookahead),
                waits(sequence),
                "{sequence}"
            );
        }

        let last = ProposalId { sequence: 299, ..ID };
        assert!(!waiters.look_up_caller(ProposalId { origin: 2, ..last }, 0, &mut lookahead));
        assert!(!waiters.look_up_caller(ProposalId { incarnation: 2, ..last }, 0, &mut lookahead));
        assert_eq!(waiters.len(), answers.len());
    }

    #[test]
    fn the_deadline_names_who_has_waited_too_long_once() {
        let waiters: Waiters<()> = waiters();
        let (resolver, answer) = pending();
        let now = Instant::now();
        waiters.register(ID, now + Duration::from_secs(1), (1, MAX_BYTES), Waiter::Apply(resolver));
        assert!(waiters.expired(now).is_empty());
        assert!(waiters.next_deadline().is_some_and(|next| next <= now + Duration::from_secs(1)));
        assert_eq!(waiters.expired(now + Duration::from_secs(1)), [ID]);
        waiters.refuse(ID, ProposeError::NoLeader);
        assert_eq!(answer.wait(), Err(ProposeError::NoLeader));
        assert!(waiters.expired(now + Duration::from_secs(9)).is_empty());
        assert_eq!(waiters.next_deadline(), None);
    }

    #[test]
    fn many_deadlines_are_looked_at_in_pieces() {
        let waiters: Waiters<()> = waiters();
        let now = Instant::now();
        for sequence in 0..MAX_EXPIRED_AT_ONCE as u64 + 1 {
            let id = ProposalId { sequence, ..ID };
            waiters.register(id, now, (0, MAX_BYTES), Waiter::Apply(pending().0));
        }
        assert_eq!(waiters.expired(now).len(), MAX_EXPIRED_AT_ONCE);
        assert!(waiters.next_deadline().is_some_and(|next| next <= now), "the others wait");
        assert_eq!(waiters.expired(now).len(), 1);
        assert_eq!(waiters.next_deadline(), None);
    }

    #[test]
    fn deadlines_of_what_was_answered_do_not_pile_up() {
        let waiters: Waiters<()> = waiters();
        let late = Instant::now() + Duration::from_mins(1);
        let (resolver, _stays) = pending();
        waiters.register(ID, late, (1, MAX_BYTES), Waiter::Apply(resolver));
        for sequence in 2..10 * STALE_DEADLINES as u64 {
            let (resolver, answer) = pending();
            let id = ProposalId { sequence, ..ID };
            waiters.register(id, late, (1, MAX_BYTES), Waiter::Apply(resolver));
            waiters.refuse(id, ProposeError::NoLeader);
            assert!(answer.is_ready());
        }
        assert!(waiters.table.lock().deadlines.len() < 2 * STALE_DEADLINES);
        assert_eq!(waiters.expired(late), [ID]);
    }

    #[test]
    fn whoever_waits_when_the_node_ends_is_told_that_the_outcome_is_unknown() {
        let waiters: Waiters<()> = waiters();
        let (resolver, answer) = pending();
        waiters.register(ID, Instant::now(), (1, MAX_BYTES), Waiter::Apply(resolver));
        waiters.close();
        assert_eq!(answer.wait(), Err(ProposeError::OutcomeUnknown(Unknown::Stopped)));
        let (resolver, answer) = pending();
        waiters.register(ID, Instant::now(), (1, MAX_BYTES), Waiter::Apply(resolver));
        assert_eq!(answer.wait(), Err(ProposeError::Stopped));
    }

    #[test]
    fn proposals_that_wait_are_bounded_in_bytes() {
        let waiters: Waiters<()> = waiters();
        let id = |sequence| ProposalId { sequence, ..ID };
        let register = |sequence, bytes| {
            let (resolver, answer) = pending();
            waiters.register(id(sequence), Instant::now(), (bytes, 100), Waiter::Apply(resolver));
            answer
        };
        let _large = register(1, 200); // a single one may exceed the limit
        let busy = Err(ProposeError::Busy(Busy::Requests));
        assert_eq!(register(2, 1).wait(), busy);
        waiters.refuse(id(1), ProposeError::NoLeader);
        let _small = (register(3, 60), register(4, 40));
        assert_eq!(register(5, 1).wait(), busy);
    }
}
