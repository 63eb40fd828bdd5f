//! What the server sends on a watch stream, and when.
//!
//! Each watch reads the shared history when its client is ready. etcd instead moves watches between three groups, by
//! how far they lag, and had several bugs there (etcd issues 15220, 17507, 17529).
//!
//! A progress request waits until all watches of its stream have caught up. etcd drops it, so under constant writes a
//! client might never get an answer.
//!
//! Negative watch ids are refused, because −1 also means "no watch".

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::{
    cursor::{Cursor, Draft, Piece},
    split::split,
};
use crate::{
    Shared, Store,
    id::Id,
    pb::{ResponseHeader, WatchResponse},
    shared::hub::{HistoryPin, Mailbox},
};

/// Pieces of history that one call of [`Stream::next`] reads at most: a few milliseconds.
const PIECES: usize = 16;
/// The id in responses that are about no watch, or about all.
pub(crate) const NO_WATCH: i64 = -1;

/// How a stream behaves, and its limits.
///
/// ```
/// let settings = oarlock_kv::watch::Settings::default().watches(1000).fragment_bytes(1 << 20);
/// assert_eq!(settings.watches, 1000);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The interval of progress notifications for idle watches that asked for them. Defaults to 10 minutes, as in etcd.
    /// Give streams that begin together slightly different intervals, so that their notifications are spread out.
    pub progress_interval: Duration,
    /// The size in bytes beyond which a response is split, if the client asked for that. Defaults to 2 MiB, as in etcd.
    pub fragment_bytes: usize,
    /// The limit of watches on the stream. Defaults to 100,000; etcd has no limit.
    pub watches: usize,
    /// The limit for the keys and range ends of all these watches, in bytes. Defaults to 64 MiB; etcd has no limit.
    pub key_bytes: usize,
}

impl Settings {
    /// Sets [`progress_interval`](Self#structfield.progress_interval).
    #[must_use]
    pub fn progress_interval(mut self, progress_interval: Duration) -> Self {
        self.progress_interval = progress_interval;
        self
    }

    /// Sets [`fragment_bytes`](Self#structfield.fragment_bytes).
    #[must_use]
    pub fn fragment_bytes(mut self, fragment_bytes: usize) -> Self {
        self.fragment_bytes = fragment_bytes;
        self
    }

    /// Sets [`watches`](Self#structfield.watches).
    #[must_use]
    pub fn watches(mut self, watches: usize) -> Self {
        self.watches = watches;
        self
    }

    /// Sets [`key_bytes`](Self#structfield.key_bytes).
    #[must_use]
    pub fn key_bytes(mut self, key_bytes: usize) -> Self {
        self.key_bytes = key_bytes;
        self
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_mins(10),
            fragment_bytes: 2 << 20,
            watches: 100_000,
            key_bytes: 64 << 20,
        }
    }
}

/// One client's watches. Open it with [`Shared::watch`], pass requests to [`receive`](Self::receive), and send the
/// responses of [`next`](Self::next). The [module](crate::watch) shows the loop.
///
/// What the client can rely on, for each watch:
/// - Its `created` response comes before everything else, and nothing comes after its `canceled` response.
/// - It gets every change that it wants exactly once, in the order of revisions, from its start revision on.
/// - All changes of one revision are in one response, which may be split if the client asked for that. The parts follow
///   one another.
/// - A response's header names a revision up to which the watch has received everything.
#[derive(Debug)]
pub struct Stream {
    pub(super) shared: Shared,
    pub(super) settings: Settings,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) number: u64,
    /// The watches by id. `None` is a watch that a compaction has ended: its id stays in use until the client cancels
    /// it, as in etcd. Boxed, because the nodes of the map are half empty.
    pub(super) watches: BTreeMap<i64, Option<Box<Watch>>>,
    /// Where the search for an unused id begins.
    pub(super) next_id: i64,
    /// Bytes of the keys and range ends of `watches`.
    pub(super) key_bytes: usize,
    /// Answers to requests, in their order.
    pub(super) answers: VecDeque<WatchResponse>,
    /// The rest of a response that was split: nothing may come between its parts.
    pub(super) parts: VecDeque<WatchResponse>,
    /// The watches that may have changes to read, by their tickets. They are served round-robin.
    behind: BTreeMap<u64, i64>,
    next_ticket: u64,
    /// The next response of the first watch in `behind`.
    draft: Draft,
    /// The number of reads since the oldest needed revision was last computed.
    turns: usize,
    /// The stream's pin on compacted history, as last read from the mailbox.
    kept: Option<HistoryPin>,
    /// Whether the client has requested the progress of all its watches.
    pub(super) is_progress_requested: bool,
    /// The number of watches that want periodic progress notifications.
    pub(super) progress_watches: usize,
    /// The watches whose progress notification is due.
    due: VecDeque<i64>,
    next_tick: Option<Duration>,
}

/// What a stream has to send, from [`Stream::next_within`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Next {
    /// A response. If it is a fragment, the memory of the whole response is in use until the last fragment is sent.
    Response(WatchResponse),
    /// The next response takes this many bytes: reserve them, and call again.
    Needs(usize),
    /// Nothing to send, as when [`Stream::next`] returns `None`.
    Idle,
}

/// One watch.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) cursor: Cursor,
    /// The watch's id in the hub.
    pub(super) number: Id,
    /// The start that the client asked for; 0 if none.
    pub(super) start: i64,
    /// Whether the watch is in the stream's queue `behind`, and its position there.
    pub(super) is_behind: bool,
    pub(super) ticket: u64,
    pub(super) splits: bool,
    pub(super) wants_progress: bool,
    /// Whether the watch had events since the last tick.
    pub(super) had_events: bool,
}

impl Watch {
    /// Whether the watch may be told of progress up to the latest `revision`. Progress never overtakes changes (E4).
    fn has_reached(&self, revision: i64) -> bool {
        !self.is_behind && self.start <= revision
    }
}

pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

fn progress_response(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { header: header(revision), watch_id, ..Default::default() }
}

/// Tells a client that compaction has overtaken its watch.
pub(super) fn compacted_response(watch_id: i64, store: &Store) -> WatchResponse {
    // If the changes of the compacted revision were dropped, this is the revision after it. So a new watch from there
    // succeeds.
    let compact_revision = store.first_change();
    WatchResponse {
        header: header(0),
        watch_id,
        canceled: true,
        compact_revision,
        ..Default::default()
    }
}

impl Shared {
    /// Opens a watch stream for one client. `wake` is called when there may be something to send: by the thread that
    /// changes the store, or by [`Stream::next`] itself before it returns `None` within a long history.
    ///
    /// `wake` must not block or use the store. It must remember a call that comes before the task waits, as
    /// `Thread::unpark` and tokio's `Notify::notify_one` do.
    pub fn watch(&self, settings: Settings, wake: impl Fn() + Send + Sync + 'static) -> Stream {
        let mailbox = Arc::new(Mailbox::new(Box::new(wake)));
        Stream {
            number: self.0.hub.open(&mailbox),
            shared: self.clone(),
            settings,
            mailbox,
            watches: BTreeMap::new(),
            next_id: 0,
            key_bytes: 0,
            answers: VecDeque::new(),
            parts: VecDeque::new(),
            behind: BTreeMap::new(),
            next_ticket: 0,
            draft: Draft::default(),
            turns: 0,
            kept: None,
            is_progress_requested: false,
            progress_watches: 0,
            due: VecDeque::new(),
            next_tick: None,
        }
    }
}

impl Stream {
    /// The next response to send. `None` until the stream is woken, gets a request, or
    /// [`next_progress`](Self::next_progress) is due.
    ///
    /// `now` is the time since any fixed moment.
    pub fn next(&mut self, now: Duration) -> Option<WatchResponse> {
        match self.next_within(now, usize::MAX) {
            Next::Response(response) => Some(response),
            Next::Needs(_) | Next::Idle => None,
        }
    }

    /// As [`next`](Self::next), but events that take more than `reserved` bytes of memory are only measured, and the
    /// response is not built. Once you have passed the bytes that [`Next::Needs`] asked for, they count as in use until
    /// the next response is sent.
    pub fn next_within(&mut self, now: Duration, reserved: usize) -> Next {
        // A revision comes whole, and a watch's creation before its events (E1, E3).
        let waiting = self.parts.pop_front().or_else(|| self.next_answer());
        if let Some(response) = waiting {
            return Next::Response(response);
        }

        self.tick(now);
        let shared = self.shared.clone();
        for _ in 0..PIECES {
            let store = shared.0.store.read();
            self.take_pending(&store);
            if !self.draft.is_building()
                && let Some(progress) = self.progress(&store)
            {
                return Next::Response(progress);
            }

            let Some((_, &id)) = self.behind.first_key_value() else {
                self.release(&store);
                return Next::Idle;
            };
            let next = self.read(id, &store, reserved);
            self.release(&store);
            drop(store);
            match next {
                Some(Next::Response(response)) => return self.first_part(response),
                Some(next) => return next,
                None => {}
            }
        }

        (self.mailbox.wake)(); // there is more to read, after a pause for others
        Next::Idle
    }

    /// `response`, or its first fragment if its watch asked for fragments.
    fn first_part(&mut self, response: WatchResponse) -> Next {
        let watch = self.watches.get(&response.watch_id).and_then(Option::as_deref);
        if !watch.is_some_and(|watch| watch.splits) {
            return Next::Response(response);
        }
        self.parts = split(response, self.settings.fragment_bytes);
        self.parts.pop_front().map_or(Next::Idle, Next::Response)
    }

    /// The next answer to a request. Frees the empty queue, which grows large if a client creates many watches at once.
    fn next_answer(&mut self) -> Option<WatchResponse> {
        let answer = self.answers.pop_front();
        if self.answers.is_empty() {
            self.answers = VecDeque::new();
        }
        answer
    }

    /// When to call [`next`](Self::next) even if nothing else happens.
    #[must_use]
    pub fn next_progress(&self) -> Option<Duration> {
        self.next_tick
    }

    /// Takes the notifications from the mailbox. The store is locked, so no change is seen before its notification.
    fn take_pending(&mut self, store: &Store) {
        let mut pending = self.mailbox.pending.lock();
        let watches = std::mem::take(&mut pending.watches);
        self.kept = pending.kept;
        drop(pending);
        for (id, revision) in watches {
            self.set_behind(id, revision, store);
        }
    }

    /// Notes that changes from `revision` on may concern the watch `id`.
    pub(super) fn set_behind(&mut self, id: i64, revision: i64, store: &Store) {
        let Some(Some(watch)) = self.watches.get_mut(&id) else { return };
        if watch.is_behind {
            return; // it will read them in any case
        }
        watch.cursor.next = watch.cursor.next.max(revision); // E2: not before its start, and not again
        if watch.cursor.next <= store.revision() {
            watch.is_behind = true;
            self.next_ticket += 1;
            watch.ticket = self.next_ticket;
            self.behind.insert(watch.ticket, id);
            self.mailbox.behind_from.fetch_min(watch.cursor.next, Ordering::Relaxed);
        }
    }

    /// Removes the watch with `ticket` from `behind`.
    pub(super) fn forget_behind(&mut self, ticket: u64) {
        if self.behind.first_key_value().is_some_and(|(first, _)| *first == ticket) {
            self.draft = Draft::default();
        }
        self.behind.remove(&ticket);
    }

    /// Reads a piece of the history for the watch `id`, the first of those that are behind.
    fn read(&mut self, id: i64, store: &Store, reserved: usize) -> Option<Next> {
        let watch = self.watches.get_mut(&id)?.as_mut()?;
        let next = store.first_needed(&watch.cursor.span, watch.cursor.next);
        if next != watch.cursor.next {
            watch.cursor.next = next;
            self.draft = Draft::default();
        }
        let is_there = next >= store.first_change()
            || self.kept.is_some_and(|kept| kept.keeps(next, &self.shared.0.pins.lock()));
        if !is_there {
            self.end(id);
            return Some(Next::Response(compacted_response(id, store))); // the watch has fallen behind a compaction (E5)
        }

        watch.is_behind = match watch.cursor.read(store, &mut self.draft, reserved) {
            Piece::Within => return None,
            Piece::Needs(bytes) => return Some(Next::Needs(bytes)),
            Piece::Part => true,
            Piece::NoHistory => false,
        };
        self.behind.remove(&watch.ticket);
        if watch.is_behind {
            self.next_ticket += 1;
            watch.ticket = self.next_ticket;
            self.behind.insert(watch.ticket, id);
        }

        let events = std::mem::take(&mut self.draft).events;
        if events.is_empty() {
            return None;
        }
        watch.had_events = true;
        let header = header(watch.cursor.next - 1);
        Some(Next::Response(WatchResponse { header, watch_id: id, events, ..Default::default() }))
    }

    /// Unpins the history that no watch needs any more.
    fn release(&mut self, store: &Store) {
        // Scans the lagging watches only once per round.
        self.turns += 1;
        if self.turns < self.behind.len() {
            return;
        }
        self.turns = 0;

        let lagging = self.behind.values().filter_map(|id| self.watches.get(id)?.as_deref());
        let from = lagging.map(|watch| watch.cursor.next).min().unwrap_or(i64::MAX);
        self.mailbox.behind_from.store(from, Ordering::Relaxed);

        let Some(kept) = self.kept.filter(|kept| kept.from < from) else { return };
        let mut pins = self.shared.0.pins.lock();
        let is_needed = from < store.first_change() && kept.keeps(from, &pins);
        self.kept = is_needed.then(|| HistoryPin::new(&mut pins, from, self.shared.0.allowance));
        pins.remove(kept.pin);
        drop(pins);

        self.mailbox.pending.lock().kept = self.kept;
        if self.kept.is_none() && from < i64::MAX {
            self.shared.0.hub.mark_unpinned(self.number);
        }
    }

    /// Queues the progress notifications, if their interval has passed.
    fn tick(&mut self, now: Duration) {
        if self.progress_watches == 0 {
            self.next_tick = None;
            return;
        }
        let after = now.saturating_add(self.settings.progress_interval);
        if now < *self.next_tick.get_or_insert(after) {
            return;
        }
        self.next_tick = Some(after);

        self.due = VecDeque::new();
        for (id, watch) in &mut self.watches {
            let Some(watch) = watch.as_deref_mut().filter(|watch| watch.wants_progress) else {
                continue;
            };
            if !watch.had_events {
                self.due.push_back(*id);
            }
            watch.had_events = false;
        }
    }

    /// The next progress notification that is due, for one watch or for all. The watches must have received all changes
    /// up to the latest revision.
    fn progress(&mut self, store: &Store) -> Option<WatchResponse> {
        let revision = store.revision();
        while let Some(id) = self.due.pop_front() {
            let watch = self.watches.get(&id).and_then(Option::as_deref);
            if watch.is_some_and(|watch| watch.has_reached(revision)) {
                return Some(progress_response(id, revision));
            }
        }

        if !self.is_progress_requested || !self.behind.is_empty() {
            return None;
        }
        self.is_progress_requested = false;
        let mut watches = self.watches.values().filter_map(Option::as_deref).peekable();
        let have_all_reached =
            watches.peek().is_some() && watches.all(|watch| watch.has_reached(revision));
        have_all_reached.then(|| progress_response(NO_WATCH, revision))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.behind.clear();
        let ids: Vec<i64> = self.watches.keys().copied().collect();
        for id in ids {
            self.end(id);
        }

        self.shared.0.hub.close(self.number);
        let kept = self.mailbox.pending.lock().kept.take();
        if let Some(kept) = kept {
            self.shared.0.pins.lock().remove(kept.pin);
        }
    }
}
