//! Frees compacted history in short bursts, so that a command waits for one burst at most.
//!
//! Each command also frees some compacted history, in proportion to the changes that it makes (K6).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use oarlock_kv::{Shared, Store};
use tokio::sync::Mutex;

use super::peak::Peak;

/// How many changes are freed under one lock.
const CHANGES_PER_LOCK: usize = 100;
/// How long pieces follow one another. Each command of a batch may wait for a piece meanwhile.
const BURST: Duration = Duration::from_micros(500);
/// The pause after a burst: the shortest one that tokio's timer offers.
const PAUSE: Duration = Duration::from_millis(1);

/// Frees the memory of one store. Clones take turns.
#[derive(Clone, Debug)]
pub(crate) struct Purger {
    store: Shared,
    /// Held for a burst and its pause. Otherwise several callers would fill each other's pauses.
    burst_lock: Arc<Mutex<()>>,
    peak: Arc<Mutex<Peak>>,
}

impl Purger {
    pub(crate) fn new(store: Shared) -> Self {
        Self { store, burst_lock: Arc::default(), peak: Arc::default() }
    }

    /// Frees deleted and overwritten values, also while nothing is written. Each command frees a few; after a command
    /// that deletes many keys, others are left.
    pub(crate) async fn run(self) {
        let mut pauses = tokio::time::interval(Duration::from_secs(1));
        loop {
            pauses.tick().await;
            self.peak.lock().await.publish(self.store.with(Store::size));
            self.free_all().await;
        }
    }

    /// Frees all that it can, and lets the allocator return that memory to the system.
    pub(crate) async fn defragment(&self) {
        self.free_all().await;
        let mut peak = self.peak.lock().await;
        *peak = Peak::default();
        peak.publish(self.store.with(Store::size));
    }

    /// Frees what was deleted, overwritten and compacted until now, except what a reader still needs.
    pub(crate) async fn free_all(&self) {
        self.free_while(|| true).await;
    }

    /// As [`free_all`](Self::free_all), but stops once `is_needed` returns false. Returns its last result.
    pub(crate) async fn free_while(&self, is_needed: impl Fn() -> bool) -> bool {
        while is_needed() {
            let _burst_lock = self.burst_lock.lock().await;
            if !is_needed() || self.burst() {
                return is_needed();
            }
            tokio::time::sleep(PAUSE).await;
        }
        false
    }

    /// Returns whether nothing is left to free.
    fn burst(&self) -> bool {
        let begun = Instant::now();
        while !self.store.purge(CHANGES_PER_LOCK) {
            if begun.elapsed() >= BURST {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use oarlock_kv::{
        Answer,
        pb::{Compaction, PutRequest, command::Op},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_second_caller_frees_nothing_in_the_pause_of_the_first() {
        let mut store = Store::default();
        let put = Op::Put(PutRequest { key: "key".into(), ..Default::default() });
        for _ in 0..100_000 {
            drop(store.apply(&put, Answer::Unwanted));
        }
        let compaction = Op::Compaction(Compaction { revision: store.revision() });
        store.apply(&compaction, Answer::Unwanted).expect("the latest revision");
        let purger = Purger::new(Shared::new(store, 0));
        let history = || purger.store.with(Store::size).history_bytes;

        let [mut first, mut second] = [(); 2].map(|()| Box::pin(purger.free_all()));
        let mut context = Context::from_waker(Waker::noop());
        assert!(first.as_mut().poll(&mut context).is_pending(), "one burst frees everything");
        let left = history();
        assert!(second.as_mut().poll(&mut context).is_pending());
        assert_eq!(history(), left, "the pause is filled");
        tokio::join!(first, second);
        assert!(history() < 1000);
    }
}
