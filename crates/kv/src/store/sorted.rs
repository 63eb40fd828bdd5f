//! Reads in another order than that of the keys.

use std::{cmp::Ordering, collections::BinaryHeap};

use crate::{
    id::Id,
    pb::{
        KeyValue, RangeRequest,
        range_request::{SortOrder, SortTarget},
    },
    span::Span,
    store::read::{PIECE, passes, size},
    table::{
        ReadPoint, Table,
        order::{BLOCK, BlockPart},
    },
};

/// The most keys that a [`search`] visits. It holds the store's lock meanwhile.
const MAX_SEARCHED: usize = 4 * PIECE;

/// The order of an answer. Keys that it does not tell apart ascend by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Order {
    target: SortTarget,
    is_descending: bool,
}

impl Order {
    pub(super) fn of(request: &RangeRequest) -> Self {
        let is_descending = request.sort_order() == SortOrder::Descend;
        Self { target: request.sort_target(), is_descending }
    }

    pub(super) fn compare(self, a: &KeyValue, b: &KeyValue) -> Ordering {
        let ascending = match self.target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        let order = if self.is_descending { ascending.reverse() } else { ascending };
        order.then_with(|| a.key.cmp(&b.key))
    }
}

/// The first keys in some order, of those that were offered. It never holds more than its limit (S7).
#[derive(Debug)]
pub(super) struct Best {
    order: Order,
    limit: usize,
    /// The last key of the answer is on top.
    heap: BinaryHeap<Ranked>,
    /// Bytes of the keys and values in `heap`.
    pub(super) bytes: u64,
}

#[derive(Debug)]
struct Ranked(KeyValue, Order);

impl Best {
    pub(super) fn new(order: Order, limit: usize) -> Self {
        Self { order, limit, heap: BinaryHeap::new(), bytes: 0 }
    }

    /// Keeps the key if it is among the first so far. `outline` needs only the fields that the order compares, and
    /// `whole` is called only for a key that is kept.
    pub(super) fn offer(&mut self, outline: &KeyValue, whole: impl FnOnce() -> KeyValue) {
        if self.heap.len() == self.limit {
            if self.heap.peek().is_some_and(|last| self.order.compare(&last.0, outline).is_lt()) {
                return;
            }
            self.bytes -= self.heap.pop().map_or(0, |last| size(&last.0));
        }

        let kv = whole();
        self.bytes += size(&kv);
        self.heap.push(Ranked(kv, self.order));
    }

    /// The keys, in no order.
    pub(super) fn into_keys(self) -> Vec<KeyValue> {
        self.heap.into_iter().map(|ranked| ranked.0).collect()
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        self.1.compare(&self.0, &other.0)
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}

/// The result of a [`search`].
pub(super) struct Candidates {
    /// The keys of the answer, and perhaps some that follow them.
    pub(super) ids: Vec<Id>,
    /// The keys that have passed the filters. It exceeds the limit if the whole range has more than that.
    pub(super) passed: u64,
}

/// Whether the index of keys helps to find the first keys of a read that does not ascend by key.
pub(super) fn is_searchable(request: &RangeRequest) -> bool {
    matches!(request.sort_target(), SortTarget::Key | SortTarget::Create)
}

/// Finds the first `limit` keys of a [searchable](is_searchable) read without a visit to each key of `span`. Adds the
/// keys that it visits to `looked`.
///
/// `None` if the range is too small to gain anything, or if the search takes too long.
pub(super) fn search(
    table: &Table,
    request: &RangeRequest,
    span: &Span,
    moment: ReadPoint,
    limit: usize,
    looked: &mut usize,
) -> Option<Candidates> {
    let (from, to) = table.positions(span);
    if limit > BLOCK || table.order.width(from, to) <= BLOCK {
        return None;
    }

    let parts = table.order.parts(from, to, moment.revision).collect();
    if request.sort_target() == SortTarget::Key {
        search_backwards(table, request, parts, moment, limit, looked)
    } else {
        search_by_creation(table, request, parts, moment, limit, looked)
    }
}

/// Searches for the last keys by name.
fn search_backwards(
    table: &Table,
    request: &RangeRequest,
    parts: Vec<BlockPart<'_>>,
    moment: ReadPoint,
    limit: usize,
    looked: &mut usize,
) -> Option<Candidates> {
    let mut ids = Vec::new();
    for (visited, id) in parts.into_iter().flat_map(|part| part.ids).rev().enumerate() {
        if ids.len() > limit {
            break;
        }
        if visited == MAX_SEARCHED {
            return None;
        }

        *looked += 1;
        if table.at_moment(*id, moment).is_some_and(|version| passes(request, &version)) {
            ids.push(*id);
        }
    }
    Some(Candidates { passed: ids.len() as u64, ids })
}

/// Searches for the oldest or newest keys, as locks and elections ask for them. It visits the most promising blocks
/// first, and ends when no other can have a better key.
fn search_by_creation(
    table: &Table,
    request: &RangeRequest,
    parts: Vec<BlockPart<'_>>,
    moment: ReadPoint,
    limit: usize,
    looked: &mut usize,
) -> Option<Candidates> {
    // A lower rank comes first in the answer.
    let sign = if Order::of(request).is_descending { -1 } else { 1 };
    let max_created = Some(request.max_create_revision).filter(|max| *max != 0);
    let mut promising = Vec::new();
    for part in parts {
        let oldest = request.min_create_revision.max(*part.created().start());
        let newest = max_created.unwrap_or(i64::MAX).min(*part.created().end());
        if oldest <= newest {
            promising.push((i64::min(sign * oldest, sign * newest), part));
        }
    }
    promising.sort_unstable_by_key(|(best_rank, _)| *best_rank);

    let mut ranked: Vec<(i64, Id)> = Vec::new();
    let mut last_rank = i64::MAX;
    let mut visited = 0;
    for (best_rank, part) in promising {
        if ranked.len() > limit && best_rank > last_rank {
            break;
        }
        visited += part.ids.len();
        if visited > MAX_SEARCHED {
            return None;
        }
        *looked += part.ids.len();

        let mut oldest = i64::MAX;
        for version in part.ids.iter().filter_map(|id| table.at_moment(*id, moment)) {
            oldest = oldest.min(version.created);
            if passes(request, &version) {
                ranked.push((sign * version.created, version.key));
            }
        }
        part.note_oldest(oldest);
        if ranked.len() >= limit {
            (last_rank, _) = *ranked.select_nth_unstable(limit - 1).1;
        }
    }

    let best = ranked.iter().filter(|(rank, _)| *rank <= last_rank);
    Some(Candidates { ids: best.map(|(_, id)| *id).collect(), passed: ranked.len() as u64 })
}

#[cfg(test)]
mod tests;
