//! Decides which streams to wake after a change, and pins history for streams that are behind. The hub knows nothing of
//! requests and responses.
//!
//! The hub runs while the store is locked for writing. So a reader that sees a change also sees the hub's notifications
//! of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use parking_lot::Mutex;

use self::index::Index;
use crate::{
    Store,
    id::{Id, Slab},
    shared::pins::{Pin, PinState, Pins},
    span::Span,
};

mod index;
mod ranges;

/// The limit of new revisions that are matched against the watches at once. If a restored store brings more, every
/// watch is notified, and filters the changes itself.
const MAX_MATCHED_REVISIONS: i64 = 1000;
/// Changes are matched one by one until they have had this many matches more than there are watches. The rest is
/// matched together, so that the next write does not wait for watches times changes (E7).
const EXTRA_MATCHES: usize = 1000;

/// All watches of a store.
#[derive(Debug, Default)]
pub(crate) struct Hub(Mutex<HubState>);

#[derive(Debug, Default)]
struct HubState {
    index: Index,
    watches: Slab<Watch>,
    streams: BTreeMap<u64, Arc<Mailbox>>,
    next_stream: u64,
    /// The streams that may be behind without a pin of their own. The next compaction checks only these.
    unpinned: BTreeSet<u64>,
    /// The revision up to which the watches were notified.
    seen: i64,
    /// Keeps the history from the first revision that can be read, so that the next compaction frees nothing before the
    /// streams that are behind have pins of their own.
    pin: Option<HistoryPin>,
}

/// A watch as the hub knows it.
#[derive(Debug)]
struct Watch {
    stream: u64,
    mailbox: Arc<Mailbox>,
    /// The watch's id on its stream.
    id: i64,
}

/// A pin, and the first revision that it keeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryPin {
    pub(crate) from: i64,
    pub(crate) pin: Pin,
}

impl HistoryPin {
    pub(crate) fn new(pins: &mut Pins, from: i64, allowance: u64) -> Self {
        Self { from, pin: pins.set(from, allowance) }
    }

    /// Whether the changes from `revision` on are still there because of this pin.
    pub(crate) fn keeps(self, revision: i64, pins: &Pins) -> bool {
        revision >= self.from && self.is_held(pins)
    }

    fn is_held(self, pins: &Pins) -> bool {
        pins.state(self.pin) == PinState::Held
    }
}

/// The state that the hub shares with one stream.
pub(crate) struct Mailbox {
    pub(crate) pending: Mutex<Pending>,
    /// A lower bound for the revisions that the stream's lagging watches still have to read.
    pub(crate) behind_from: AtomicI64,
    pub(crate) wake: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// The ids of watches with new changes, each with the revision of the first such change.
    pub(crate) watches: BTreeMap<i64, i64>,
    /// The stream's pin on compacted history.
    pub(crate) kept: Option<HistoryPin>,
}

impl Mailbox {
    pub(crate) fn new(wake: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { pending: Mutex::default(), behind_from: AtomicI64::new(i64::MAX), wake }
    }

    /// Notes that changes from `revision` on may concern a watch. Returns whether the mailbox was empty, so that the
    /// stream has to be woken.
    fn notify(&self, watch: i64, revision: i64) -> bool {
        let mut pending = self.pending.lock();
        let is_first = pending.watches.is_empty();
        pending.watches.entry(watch).or_insert(revision);
        is_first
    }

    /// The first revision that the stream still has to read, if it is behind.
    fn needs_from(&self) -> i64 {
        let pending = self.pending.lock();
        let told = pending.watches.values().copied().min().unwrap_or(i64::MAX);
        told.min(self.behind_from.load(Ordering::Relaxed))
    }
}

impl fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("news", &self.pending).finish_non_exhaustive()
    }
}

impl Hub {
    /// Adds a stream, and returns its number.
    pub(crate) fn open(&self, mailbox: &Arc<Mailbox>) -> u64 {
        let mut inner = self.0.lock();
        inner.next_stream += 1;
        let stream = inner.next_stream;
        inner.streams.insert(stream, Arc::clone(mailbox));
        stream
    }

    /// Removes a stream without watches.
    pub(crate) fn close(&self, stream: u64) {
        let mut inner = self.0.lock();
        inner.streams.remove(&stream);
        inner.unpinned.remove(&stream);
    }

    /// Wakes every stream, whatever it watches.
    pub(crate) fn wake_all(&self) {
        let streams: Vec<_> = self.0.lock().streams.values().cloned().collect();
        for stream in &streams {
            (stream.wake)();
        }
    }

    /// Notes that a stream is behind, and has no pin of its own.
    pub(crate) fn mark_unpinned(&self, stream: u64) {
        self.0.lock().unpinned.insert(stream);
    }

    /// Adds the watch `id` of a stream that is open. The caller has locked `store`, so that no change is missed.
    pub(crate) fn add(
        &self,
        stream: u64,
        id: i64,
        span: &Span,
        store: &Store,
        pins: &Mutex<Pins>,
    ) -> Id {
        let mut inner = self.0.lock();
        inner.seen = store.revision();
        if inner.pin.is_none() {
            inner.pin = Some(HistoryPin::new(&mut pins.lock(), store.first_change(), u64::MAX));
        }

        inner.unpinned.insert(stream);
        let mailbox = Arc::clone(&inner.streams[&stream]);
        let watch = inner.watches.insert(Watch { stream, mailbox, id });
        inner.index.insert(span, watch);
        watch
    }

    /// Removes a watch.
    pub(crate) fn remove(&self, watch: Id, span: &Span) {
        let mut inner = self.0.lock();
        inner.index.remove(span, watch);
        inner.watches.remove(watch);
    }

    /// Notifies the watches of new changes in `store`, which the caller has locked for writing. Returns the streams to
    /// wake after unlocking.
    ///
    /// A stream that is behind may have `allowance` bytes of compacted history kept for it.
    pub(crate) fn changed(
        &self,
        store: &Store,
        pins: &Mutex<Pins>,
        allowance: u64,
    ) -> Vec<Arc<Mailbox>> {
        let mut inner = self.0.lock();
        if inner.index.is_empty() {
            if let Some(kept) = inner.pin.take() {
                pins.lock().remove(kept.pin);
            }
            return Vec::new();
        }

        let first_change = store.first_change();
        let mut pins = pins.lock();
        let woken = inner.notify(store, &pins);
        // Replacing the store has ended all earlier pins.
        if inner.pin.is_none_or(|kept| kept.from < first_change || !kept.is_held(&pins)) {
            inner.keep(first_change, &mut pins, allowance);
        }
        woken
    }
}

impl HubState {
    /// Notes which watches the new changes concern.
    fn notify(&mut self, store: &Store, pins: &Pins) -> Vec<Arc<Mailbox>> {
        let mut woken = Vec::new();
        let first = self.seen + 1;
        let count = store.revision() - self.seen;
        if count <= 0 {
            return woken;
        }
        self.seen = store.revision();

        let mut notify = |watch: &Watch, revision| {
            if watch.mailbox.notify(watch.id, revision) {
                self.unpinned.insert(watch.stream);
                woken.push(Arc::clone(&watch.mailbox));
            }
        };
        let are_there =
            first >= store.first_change() || self.pin.is_some_and(|kept| kept.keeps(first, pins));
        if !are_there || count > MAX_MATCHED_REVISIONS {
            for (_, watch) in self.watches.iter() {
                notify(watch, first);
            }
            return woken;
        }

        let mut matches = 0;
        let mut changes = store.table.changes_since(first, 0);
        while let Some(version) = changes.next() {
            let key = &store.table.keys[version.key].name;
            self.index.matching(key, |watch| {
                matches += 1;
                notify(&self.watches[watch], version.modified);
            });
            if matches > self.index.len() + EXTRA_MATCHES {
                let keys = changes.map(|change| &*store.table.keys[change.key].name).collect();
                let from = version.modified;
                self.index.matching_any(keys, |watch| notify(&self.watches[watch], from));
                break;
            }
        }
        woken
    }

    /// After a compaction up to `first_change`, pins the history that each lagging stream still has to read.
    fn keep(&mut self, first_change: i64, pins: &mut Pins, allowance: u64) {
        // History that a restored store lacks cannot be pinned.
        let former = self.pin.filter(|kept| kept.is_held(pins));
        let first_kept = former.map_or(first_change, |kept| kept.from);
        self.unpinned.retain(|stream| {
            let mailbox = &self.streams[stream];
            let needed = mailbox.needs_from();
            let from = needed.max(first_kept);
            let mut pending = mailbox.pending.lock();
            let is_kept = pending.kept.is_some_and(|kept| kept.is_held(pins));
            if from < first_change && !is_kept {
                pending.kept = Some(HistoryPin::new(pins, from, allowance));
                return false;
            }
            !is_kept && needed < i64::MAX
        });

        self.pin = Some(HistoryPin::new(pins, first_change, u64::MAX));
        if let Some(kept) = former {
            pins.remove(kept.pin);
        }
    }
}
