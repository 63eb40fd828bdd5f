//! The changes of a range of keys in the order in which they were made, found in one of two ways (E7).
//!
//! A walk through the history visits the changes of all keys. A walk by keys visits the keys of the range once, in
//! blocks that have changed, and then only their changes. Both hold positions and no ids, so they stay valid when a
//! snapshot replaces the store.

use std::{cmp::Reverse, collections::BinaryHeap};

use crate::{
    span::Span,
    table::{Table, version::Version},
};

/// The revision and the sub-revision of a change.
type Position = (i64, u32);

#[derive(Debug)]
pub(super) struct Walk {
    /// The first change that was not returned yet.
    next: Position,
    by_keys: Option<ByKeys>,
}

#[derive(Debug)]
struct ByKeys {
    /// The keys that were not visited yet.
    unvisited: Option<Span>,
    /// The last revision of the walk. Later ones may have changed keys that were visited before.
    last: i64,
    /// The next change of each key that has one.
    heads: BinaryHeap<Reverse<Position>>,
}

impl ByKeys {
    fn push(&mut self, version: Option<Version<'_>>) {
        if let Some(version) = version
            && version.modified <= self.last
        {
            self.heads.push(Reverse((version.modified, version.sub_revision)));
        }
    }
}

impl Walk {
    /// Returns the changes of all keys from `revision` on.
    pub(super) fn through_history(revision: i64) -> Self {
        Self { next: (revision, 0), by_keys: None }
    }

    /// Returns the changes of `span` from `revision` up to `last`.
    pub(super) fn by_keys(span: &Span, revision: i64, last: i64) -> Self {
        let by_keys = ByKeys { unvisited: Some(span.clone()), last, heads: BinaryHeap::new() };
        Self { next: (revision, 0), by_keys: Some(by_keys) }
    }

    /// The last revision of a walk by keys.
    pub(super) fn last(&self) -> Option<i64> {
        self.by_keys.as_ref().map(|keys| keys.last)
    }

    /// Visits at most `most` keys. Returns whether [`changes`](Self::changes) can be called.
    pub(super) fn prepare(&mut self, table: &Table, most: usize) -> bool {
        let Some(keys) = &mut self.by_keys else { return true };
        let Some(span) = keys.unvisited.take() else { return true };

        let (from, _) = self.next;
        let (mut at, end) = table.positions(&span);
        for visited in 0.. {
            let Some(id) = table.order.get(at).filter(|_| at < end) else { break };
            if visited == most {
                keys.unvisited = Some(Span { from: table.keys[id].name.to_bytes(), ..span });
                return false;
            }
            if let Some(next) = table.order.skip_unchanged(at, from) {
                at = next;
                continue;
            }

            if table.versions.modified(table.keys[id].newest) >= from {
                keys.push(table.history(id, from, None).find(|version| version.modified >= from));
            }
            at = table.order.after(at);
        }
        true
    }

    /// The changes that were not returned yet.
    pub(super) fn changes<'a>(&mut self, table: &'a Table) -> impl Iterator<Item = Version<'a>> {
        let mut history = self.by_keys.is_none().then(|| changes_from(table, self.next));
        std::iter::from_fn(move || {
            let version = match &mut self.by_keys {
                None => history.as_mut()?.next()?,
                Some(keys) => {
                    let Reverse(position) = keys.heads.pop()?;
                    let version = changes_from(table, position).next()?;
                    keys.push(table.history(version.key, position.0, Some(position)).next());
                    version
                }
            };
            self.next = (version.modified, version.sub_revision + 1);
            Some(version)
        })
    }
}

/// The changes of all keys from a position on.
fn changes_from(
    table: &Table,
    (revision, sub_revision): Position,
) -> impl Iterator<Item = Version<'_>> {
    table.changes_since(revision, sub_revision as usize)
}
