//! Limits the watches of one connection, whose streams share them.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use oarlock_kv::{pb::WatchCreateRequest, watch::Settings};

/// The watches of all streams of one connection. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionWatches(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    watches: AtomicUsize,
    /// Bytes of their keys and range ends.
    key_bytes: AtomicUsize,
}

impl ConnectionWatches {
    /// The share of a new stream. The limits in `settings` apply to all streams of the connection together.
    pub(crate) fn share(self, settings: &Settings) -> WatchShare {
        let limits = (settings.watches, settings.key_bytes);
        WatchShare { all: self, watches: 0, key_bytes: 0, limits }
    }
}

/// The stream's share of its connection's limits.
#[derive(Debug)]
pub(crate) struct WatchShare {
    all: ConnectionWatches,
    watches: usize,
    key_bytes: usize,
    /// The limits for `watches` and for `key_bytes`.
    limits: (usize, usize),
}

impl WatchShare {
    /// Whether the connection may have one more watch.
    pub(crate) fn has_room(&self, create: &WatchCreateRequest) -> bool {
        let Counts { watches, key_bytes } = &*self.all.0;
        let more = create.key.len() + create.range_end.len();
        watches.load(Ordering::Relaxed) < self.limits.0
            && key_bytes.load(Ordering::Relaxed).saturating_add(more) <= self.limits.1
    }

    /// Updates the stream's counts, and with them the connection's.
    pub(crate) fn set(&mut self, watches: usize, key_bytes: usize) {
        let counts = &*self.all.0;
        for (count, share, now) in [
            (&counts.watches, &mut self.watches, watches),
            (&counts.key_bytes, &mut self.key_bytes, key_bytes),
        ] {
            count.fetch_add(now, Ordering::Relaxed);
            count.fetch_sub(std::mem::replace(share, now), Ordering::Relaxed);
        }
    }
}

impl Drop for WatchShare {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_of_one_connection_share_its_limits() {
        let settings = Settings::default().watches(3).key_bytes(10);
        let connection = ConnectionWatches::default();
        let [mut one, mut other] = [(); 2].map(|()| connection.clone().share(&settings));
        let create =
            |key: &'static str| WatchCreateRequest { key: key.into(), ..Default::default() };
        one.set(2, 4);
        other.set(0, 3);
        assert!(other.has_room(&create("123")));
        assert!(!other.has_room(&create("1234")), "bytes");
        other.set(1, 3);
        assert!(!one.has_room(&create("")) && !other.has_room(&create("")), "watches");
        assert!(ConnectionWatches::default().share(&settings).has_room(&create("1234")));
        drop(one);
        assert!(other.has_room(&create("1234567")));
    }
}
