//! Reports the outcome of each snapshot exactly once, and limits how many are sent at a time.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::counters::Counters;
use crate::{SnapshotDone, SnapshotSendError};

/// How many snapshots may be sent at once (O10; etcd's `maxInFlightMsgSnap`).
pub(crate) const MAX_SNAPSHOTS: usize = 16;

/// Calls `done` once: with the reported result, or with [`SnapshotSendError::Stopped`] when it is dropped, for instance
/// by a panic.
pub(crate) struct SnapshotCompletion(Option<SnapshotDone>);

impl SnapshotCompletion {
    pub(crate) const fn new(done: SnapshotDone) -> Self {
        Self(Some(done))
    }

    pub(crate) fn report(mut self, result: Result<(), SnapshotSendError>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }

    /// Counts and reports the result of the transfer that has this `permit`. The permit is dropped first, so that
    /// `done` can send the next snapshot.
    pub(crate) fn finish(
        self,
        result: Result<(), SnapshotSendError>,
        counters: &Counters,
        permit: impl Borrow<SnapshotPermit>,
    ) {
        counters.peer(permit.borrow().peer, |stats| match &result {
            Ok(()) => stats.snapshots_sent += 1,
            Err(_) => stats.snapshots_failed += 1,
        });
        drop(permit);
        self.report(result);
    }
}

impl Drop for SnapshotCompletion {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(SnapshotSendError::Stopped));
        }
    }
}

/// The peers to which a snapshot is being sent: one for each peer, at most [`MAX_SNAPSHOTS`] in total.
#[derive(Default)]
pub(crate) struct InFlight(Mutex<BTreeSet<u64>>);

impl InFlight {
    /// Counts a snapshot to `peer` until the permit is dropped. `None` beyond the limits.
    pub(crate) fn begin(self: &Arc<Self>, peer: u64) -> Option<SnapshotPermit> {
        let mut peers = self.0.lock();
        if peers.len() >= MAX_SNAPSHOTS {
            return None;
        }
        let is_new = peers.insert(peer);
        is_new.then(|| SnapshotPermit { in_flight: Arc::clone(self), peer })
    }
}

/// The permission to send one snapshot.
pub(crate) struct SnapshotPermit {
    in_flight: Arc<InFlight>,
    peer: u64,
}

impl Drop for SnapshotPermit {
    fn drop(&mut self) {
        self.in_flight.0.lock().remove(&self.peer);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn an_outcome_is_reported_once_also_by_drop() {
        let (sender, receiver) = mpsc::channel();
        let done: SnapshotDone = Box::new(move |result| drop(sender.send(result)));
        SnapshotCompletion::new(done).report(Ok(()));
        assert_matches!(receiver.recv(), Ok(Ok(())));
        assert!(receiver.recv().is_err(), "it was called once and is gone");

        let (sender, receiver) = mpsc::channel();
        drop(SnapshotCompletion::new(Box::new(move |result| drop(sender.send(result)))));
        assert_matches!(receiver.recv(), Ok(Err(SnapshotSendError::Stopped)));
    }

    #[test]
    fn places_are_bounded_and_given_back() {
        let in_flight = Arc::<InFlight>::default();
        let first = in_flight.begin(0);
        assert!(first.is_some());
        assert!(in_flight.begin(0).is_none(), "one for each peer");
        let rest: Vec<_> = (1..MAX_SNAPSHOTS as u64).map(|peer| in_flight.begin(peer)).collect();
        assert!(rest.iter().all(Option::is_some));
        assert!(in_flight.begin(99).is_none(), "{MAX_SNAPSHOTS} in all");
        drop(first);
        assert!(in_flight.begin(99).is_some());
    }
}
