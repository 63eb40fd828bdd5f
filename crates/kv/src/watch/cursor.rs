//! Reading the history for one watch, a piece at a time.

use crate::{
    Store,
    changes::Change,
    pb::{Event, WatchCreateRequest, watch_create_request::FilterType},
    span::{End, Span},
    table::Table,
    version::{Short, Version},
};

/// Changes that a watch looks at before it lets a writer pass: a fraction of a millisecond.
const PIECE: usize = 1000;
/// Bytes of events after which a response ends with the revision that it has reached.
const ENOUGH_BYTES: usize = 256 << 10;
/// The approximate size of an event without its keys and values, in bytes.
const EVENT_OVERHEAD: usize = 64;

/// How far a watch has read, and what it wants to see.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) span: Span,
    /// The first revision whose changes the watch has not seen.
    pub(crate) next: i64,
    wants_puts: bool,
    wants_deletions: bool,
    /// Whether events include the replaced version. That version is kept as long as the change, even at the compacted
    /// revision (K1). etcd omits it there, but Kubernetes ends a watch whose event lacks it.
    wants_previous: bool,
}

/// The events gathered for the next response.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) events: Vec<Event>,
    bytes: usize,
    /// How many changes of the cursor's next revision have been looked at.
    looked_at: usize,
}

/// Where a piece ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// At the end of the history: nothing is left to read.
    Latest,
    /// Between two revisions: the events found can be sent, and more history follows.
    Part,
    /// Within a revision that has more changes than a piece. The events cannot be sent yet: continue with the same
    /// [`Found`].
    Within,
}

impl Cursor {
    /// A cursor that has not seen the changes from `next` on.
    pub(crate) fn new(span: Span, next: i64, request: &WatchCreateRequest) -> Self {
        let wants = |filter: FilterType| !request.filters.contains(&filter.into());
        Self {
            span,
            next,
            wants_puts: wants(FilterType::Noput),
            wants_deletions: wants(FilterType::Nodelete),
            wants_previous: request.prev_kv,
        }
    }

    /// Reads the next piece. The caller has checked that the changes from `next` on are not freed.
    pub(crate) fn read(&mut self, store: &Store, found: &mut Found) -> Piece {
        let (mut looked_at, mut whole) = (0, 0);
        for version in changes(&store.table, &self.span, self.next, found.looked_at) {
            let is_full = looked_at >= PIECE || found.bytes >= ENOUGH_BYTES;
            if version.modified > self.next {
                (self.next, found.looked_at, whole) = (version.modified, 0, found.events.len());
                if is_full {
                    return Piece::Part;
                }
            } else if looked_at >= PIECE {
                if whole == 0 {
                    return Piece::Within; // E3
                }
                found.events.truncate(whole);
                return Piece::Part;
            }
            looked_at += 1;
            found.looked_at += 1;
            let short = store.table.short_values(found.bytes as u64);
            if let Some(event) = self.event(&store.table, version, short) {
                found.bytes += event_bytes(&event);
                found.events.push(event);
            }
        }
        self.next = self.next.max(store.revision() + 1);
        Piece::Latest
    }

    /// The event for `version`, unless the watch's range or filters exclude it.
    fn event(&self, table: &Table, version: Version<'_>, short: Short) -> Option<Event> {
        let is_wanted = if version.is_live() { self.wants_puts } else { self.wants_deletions };
        let change = Change::new(table, version);
        if !is_wanted || !self.span.contains(change.key()) {
            return None;
        }
        let is_creation = version.created == version.modified;
        let prev_kv =
            if self.wants_previous && !is_creation { change.previous_with(short) } else { None };
        Some(Event { prev_kv, ..change.event_with(short) })
    }
}

/// The changes from `revision` on, without the first `skipped`: those of the key if `span` is a single key, otherwise
/// those of all keys.
fn changes<'a>(
    table: &'a Table,
    span: &Span,
    revision: i64,
    skipped: usize,
) -> impl Iterator<Item = Version<'a>> + use<'a> {
    let one = (span.end == End::Here).then(|| table.changes_of(&span.from, revision).skip(skipped));
    let all = one.is_none().then(|| table.changes_since(revision, skipped));
    one.into_iter().flatten().chain(all.into_iter().flatten())
}

fn event_bytes(event: &Event) -> usize {
    let kvs = [&event.kv, &event.prev_kv].into_iter().flatten();
    EVENT_OVERHEAD + kvs.map(|kv| kv.key.len() + kv.value.len()).sum::<usize>()
}
