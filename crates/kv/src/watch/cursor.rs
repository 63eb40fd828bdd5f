//! Reading the history for one watch, a piece at a time.

use super::walk::Walk;
use crate::{
    Store,
    pb::{Event, WatchCreateRequest, watch_create_request::FilterType},
    span::Span,
    store::changes::Change,
    table::{Table, version::Version},
};

/// Changes that a watch looks at before it lets a writer pass: a fraction of a millisecond.
const PIECE: usize = 1000;
/// Bytes of events after which a response ends with the revision that it has reached.
const ENOUGH_BYTES: usize = 512 << 10;
/// The memory of an event beside its keys and values, in bytes.
const EVENT_OVERHEAD: usize = size_of::<Event>() + 32;
/// So few changes are looked at faster than the keys of a range are found.
const FEW_CHANGES: usize = 16;

/// How far a watch has read, and what it wants to see.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) span: Span,
    /// The first revision whose changes the watch has not seen.
    pub(crate) next: i64,
    /// The changes of other keys that the watch has looked at since it last caught up or walked by keys.
    misses: usize,
    wants_puts: bool,
    wants_deletions: bool,
    /// Whether events include the replaced version. That version is kept as long as the change, even at the compacted
    /// revision (K1). etcd omits it there, but Kubernetes ends a watch whose event lacks it.
    wants_previous: bool,
}

/// The next response of one watch, as far as it is found.
#[derive(Debug, Default)]
pub(crate) struct Draft {
    walk: Option<Walk>,
    /// The events, as long as they fit into the memory that the caller has reserved. Further ones are only measured.
    pub(crate) events: Vec<Event>,
    size: Size,
    /// The revision of the last change that was looked at, and the size without that revision.
    revision: i64,
    whole: Size,
    looked_at: usize,
    /// Set once a response that did not fit is measured.
    measured: Option<Measured>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    events: usize,
    bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Measured {
    size: Size,
    /// The first revision that is not in the response.
    until: i64,
    is_by_keys: bool,
}

/// Where a piece ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// At the end of the history: nothing is left to read.
    NoHistory,
    /// Between two revisions: the events found can be sent, and more history follows.
    Part,
    /// The events cannot be sent yet: continue with the same [`Draft`].
    Within,
    /// The response takes so many bytes: continue with the same [`Draft`] when they are reserved.
    Needs(usize),
}

impl Draft {
    /// Whether the events of a measured response are being made.
    pub(crate) fn is_building(&self) -> bool {
        self.measured.is_some() && self.walk.is_some()
    }

    fn is_full(&self) -> bool {
        self.looked_at >= PIECE || self.size.bytes >= ENOUGH_BYTES
    }
}

impl Cursor {
    /// A cursor that has not seen the changes from `next` on.
    pub(crate) fn new(span: Span, next: i64, request: &WatchCreateRequest) -> Self {
        Self {
            span,
            next,
            misses: 0,
            wants_puts: !request.filters.contains(&FilterType::Noput.into()),
            wants_deletions: !request.filters.contains(&FilterType::Nodelete.into()),
            wants_previous: request.prev_kv,
        }
    }

    /// Reads the next piece, and makes no more than `reserved` bytes of events. The caller has checked that the changes
    /// from `next` on are not freed.
    pub(crate) fn read(&mut self, store: &Store, draft: &mut Draft, reserved: usize) -> Piece {
        let mut walk = match (draft.walk.take(), draft.measured) {
            (Some(walk), Some(_)) => walk,
            (None, Some(Measured { size, until, is_by_keys })) => {
                if size.bytes > reserved {
                    return Piece::Needs(size.bytes);
                }
                draft.events.reserve_exact(size.events);
                if is_by_keys {
                    Walk::by_keys(&self.span, self.next, until - 1)
                } else {
                    Walk::through_history(self.next)
                }
            }
            (Some(walk), None) if walk.last().is_some() => walk,
            (_, None) if self.is_cheaper_by_keys(&store.table) => {
                *draft = Draft::default();
                self.misses = 0;
                Walk::by_keys(&self.span, self.next, store.revision())
            }
            (walk, None) => walk.unwrap_or_else(|| Walk::through_history(self.next)),
        };

        let reserved = if draft.measured.is_some() { usize::MAX } else { reserved };
        let is_prepared = walk.prepare(&store.table, PIECE);
        let until = if is_prepared { self.gather(store, &mut walk, draft, reserved) } else { None };
        let Some(until) = until else {
            draft.walk = Some(walk);
            return Piece::Within; // a revision comes whole (E3)
        };

        draft.events.truncate(draft.size.events);
        if draft.events.len() < draft.size.events {
            let measured = Measured { size: draft.size, until, is_by_keys: walk.last().is_some() };
            *draft = Draft { measured: Some(measured), ..Draft::default() };
            return Piece::Within;
        }

        self.next = self.next.max(until);
        if self.next <= store.revision() {
            return Piece::Part;
        }
        self.misses = 0;
        Piece::NoHistory
    }

    /// Whether the watch has looked at as many changes of other keys as a walk by keys would visit, with at least as
    /// many to come. So it does about twice the work of the better way at most (E7).
    fn is_cheaper_by_keys(&self, table: &Table) -> bool {
        let backlog = table.count_since(self.next);
        backlog > FEW_CHANGES && self.has_few_changed(table, backlog.min(self.misses + PIECE / 10))
    }

    /// Whether a walk by keys would visit at most `most` keys and blocks.
    fn has_few_changed(&self, table: &Table, most: usize) -> bool {
        let (from, to) = table.positions(&self.span);
        table.order.has_few_changed(from, to, self.next, most)
    }

    /// Adds the next changes to `draft`. If the response is complete, returns the first revision that is not in it.
    fn gather(
        &mut self,
        store: &Store,
        walk: &mut Walk,
        draft: &mut Draft,
        reserved: usize,
    ) -> Option<i64> {
        let table = &store.table;
        let until = draft.measured.map(|measured| measured.until);
        let end = until.unwrap_or(walk.last().unwrap_or(store.revision()) + 1);

        let mut changes = walk.changes(table);
        for _ in 0..PIECE {
            let Some(version) = changes.next().filter(|version| version.modified < end) else {
                return Some(end);
            };
            if version.modified > draft.revision {
                if until.is_none() && draft.is_full() {
                    return Some(version.modified);
                }
                draft.revision = version.modified;
                draft.whole = draft.size;
            }
            draft.looked_at += 1;
            self.add(table, version, draft, reserved);
        }

        // Whole revisions do not wait for one that takes further pieces.
        let is_ready = until.is_none() && draft.whole.events > 0;
        if !is_ready {
            return None;
        }
        draft.size = draft.whole;
        Some(draft.revision)
    }

    /// Adds the event for `version`, unless the watch's range or filters exclude it.
    fn add(&mut self, table: &Table, version: Version<'_>, draft: &mut Draft, reserved: usize) {
        let change = Change::new(table, version);
        if !self.span.contains(change.key()) {
            self.misses += 1;
            return;
        }
        let is_wanted = if version.is_live() { self.wants_puts } else { self.wants_deletions };
        if !is_wanted {
            return;
        }

        let has_previous = self.wants_previous && version.created != version.modified;
        let previous =
            if has_previous { table.at(version.key, version.modified - 1) } else { None };
        let short = table.short_values(draft.size.bytes as u64);

        draft.size.events += 1;
        draft.size.bytes += EVENT_OVERHEAD + change.key().len() + version.value.len();
        if let Some(previous) = previous {
            draft.size.bytes += change.key().len() + previous.value.len();
        }

        if draft.size.bytes <= reserved {
            let name = &table.keys[version.key].name;
            let prev_kv =
                previous.map(|previous| previous.to_key_value_with(name.to_bytes(), short));
            draft.events.push(Event { prev_kv, ..change.event_with(short) });
        }
    }
}
