//! The linearizable reads of one thread, grouped into rounds that each need one read index (O24).

use std::{collections::VecDeque, future::poll_fn, pin::Pin, task::Poll, time::Duration};

use tokio::time::Instant;

use crate::error::Error;

/// The age of the newest round from which another may begin beside it. Nearby members answer sooner, so their reads
/// share one round at a time.
const OVERLAP_AFTER: Duration = Duration::from_millis(5);
/// The limit for open rounds. The node merges them into fewer rounds of messages (O56).
const MAX_ROUNDS: usize = 128;
/// The limit for the reads of all rounds and those that wait for the next, in bytes. A read that is cancelled stays
/// until its round ends, while its client can send another.
const MAX_BYTES: usize = 16 << 20;

pub(super) struct Rounds<R> {
    /// The reads that wait for the next round.
    waiting: Vec<R>,
    waiting_bytes: usize,
    /// The oldest comes first.
    open: VecDeque<Round<R>>,
    open_bytes: usize,
}

/// Reads that wait until the state shows everything that was acknowledged before the round began.
struct Round<R> {
    confirmed: Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>,
    reads: Vec<R>,
    bytes: usize,
    begun: Instant,
}

impl<R> Rounds<R> {
    pub(super) const fn new() -> Self {
        Self { waiting: Vec::new(), waiting_bytes: 0, open: VecDeque::new(), open_bytes: 0 }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting_bytes + self.open_bytes < MAX_BYTES
    }

    /// Adds a read to the next round. `bytes` is its memory, and is not 0.
    pub(super) fn push(&mut self, read: R, bytes: usize) {
        self.waiting_bytes += bytes;
        self.waiting.push(read);
    }

    /// Begins a round for the waiting reads, which lasts until the future from `confirm` resolves. If that is too
    /// early, returns when to call again.
    pub(super) fn begin<F>(&mut self, confirm: impl FnOnce() -> F) -> Option<Instant>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        if self.waiting_bytes == 0 || self.open.len() >= MAX_ROUNDS {
            return None;
        }
        let now = Instant::now();
        let due = self.open.back().map_or(now, |newest| newest.begun + OVERLAP_AFTER);
        if now < due {
            return Some(due);
        }

        let reads = std::mem::take(&mut self.waiting);
        let bytes = std::mem::take(&mut self.waiting_bytes);
        self.open_bytes += bytes;
        self.open.push_back(Round { confirmed: Box::pin(confirm()), reads, bytes, begun: now });
        None
    }

    /// Resolves with the reads and the result of a round that has ended; never if none is open. Poll it after each
    /// [`begin`](Self::begin), because a round's first poll makes its request.
    pub(super) async fn next_ended(&mut self) -> (Vec<R>, Result<(), Error>) {
        poll_fn(|cx| {
            // The node answers in order, so the rounds in between need no poll.
            let newest = self.open.len().checked_sub(1);
            let oldest = (self.open.len() > 1).then_some(0);
            for at in newest.into_iter().chain(oldest) {
                if let Poll::Ready(result) = self.open[at].confirmed.as_mut().poll(cx)
                    && let Some(round) = self.open.remove(at)
                {
                    self.open_bytes -= round.bytes;
                    return Poll::Ready((round.reads, result));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Drops the reads for which `keep` returns false. Their bytes count until their round ends.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut R) -> bool) {
        for round in &mut self.open {
            round.reads.retain_mut(&mut keep);
        }
        self.waiting.retain_mut(keep);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{advance, sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_read_ends_one_round_trip_after_its_own_round_began() {
        const ROUND_TRIP: Duration = Duration::from_millis(200);
        let confirm = || async {
            sleep(ROUND_TRIP).await;
            Ok(())
        };
        let mut rounds = Rounds::new();
        for _ in 0..10 {
            rounds.push(Instant::now(), 1);
            assert_eq!(rounds.begin(confirm), None);
            assert!(timeout(OVERLAP_AFTER, rounds.next_ended()).await.is_err());
        }
        for _ in 0..10 {
            let (arrivals, _) = rounds.next_ended().await;
            assert_eq!(arrivals, [Instant::now() - ROUND_TRIP]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_are_spaced_and_bounded_in_number() {
        let mut rounds = Rounds::new();
        for due in [None, Some(Instant::now() + OVERLAP_AFTER)] {
            rounds.push((), 1);
            assert_eq!((rounds.begin(pending), rounds.open.len()), (due, 1));
        }
        for _ in 0..2 * MAX_ROUNDS {
            advance(OVERLAP_AFTER).await;
            rounds.push((), 1);
            assert_eq!(rounds.begin(pending), None);
        }
        assert_eq!(rounds.open.len(), MAX_ROUNDS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_frees_its_bytes_when_it_ends_even_without_its_reads() {
        let mut rounds = Rounds::new();
        rounds.push((), MAX_BYTES);
        rounds.retain(|()| false);
        rounds.begin(|| ready(Err(Error::TimedOut)));
        assert!(!rounds.has_room());
        assert!(rounds.next_ended().await.0.is_empty());
        assert!(rounds.has_room());
    }
}
