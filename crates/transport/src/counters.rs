//! The counters behind [`Stats`].

use std::collections::BTreeMap;
use std::mem::DropGuard;

use parking_lot::Mutex;

use crate::{PeerStats, Refusal, Stats};

/// Beyond this number, only added peers are counted, because any process can send a hello with any id.
const MAX_PEERS: usize = 1024;

/// One lock for all counters. It is taken once per frame and held for nanoseconds, never during a call of other code.
#[derive(Default)]
pub(crate) struct Counters(Mutex<Stats>);

impl Counters {
    pub(crate) fn snapshot(&self) -> Stats {
        self.0.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Stats)) {
        change(&mut self.0.lock());
    }

    /// Changes the counters of a known peer. Removed peers are ignored.
    pub(crate) fn peer(&self, id: u64, change: impl FnOnce(&mut PeerStats)) {
        if let Some(peer) = self.0.lock().peers.get_mut(&id) {
            change(peer);
        }
    }

    /// Adds one to a gauge of a known peer, until the result is dropped.
    pub(crate) fn raise(&self, id: u64, gauge: fn(&mut PeerStats) -> &mut u64) -> impl Drop {
        self.peer(id, |peer| *gauge(peer) += 1);
        // A peer that was removed and added again has new counters.
        DropGuard::new(self, move |counters| {
            counters.peer(id, |peer| *gauge(peer) = gauge(peer).saturating_sub(1));
        })
    }

    pub(crate) fn add_peer(&self, id: u64) {
        self.0.lock().peers.entry(id).or_default();
    }

    /// As [`add_peer`](Self::add_peer), for a peer that was admitted but not added.
    pub(crate) fn admit_peer(&self, id: u64) {
        let mut stats = self.0.lock();
        if stats.peers.len() < MAX_PEERS {
            stats.peers.entry(id).or_default();
        }
    }

    pub(crate) fn remove_peer(&self, id: u64) {
        self.0.lock().peers.remove(&id);
    }

    pub(crate) fn refused(&self, refusal: &Refusal) {
        increment(&mut self.0.lock().refused, refusal.label());
    }

    pub(crate) fn refused_us(&self, id: u64, refusal: &Refusal) {
        self.peer(id, |peer| increment(&mut peer.refused_us, refusal.label()));
    }
}

pub(crate) fn increment(counts: &mut BTreeMap<&'static str, u64>, label: &'static str) {
    *counts.entry(label).or_default() += 1;
}
