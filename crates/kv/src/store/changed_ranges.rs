//! Which keys the compacted revision changed, if its changes were given up (K1). A watch of other keys may begin there.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Store,
    span::{End, Span},
};

/// The limit of ranges. More keys than that share ranges with their closest neighbours. Images depend on this number.
pub(crate) const MAX_RANGES: usize = 1024;
/// How many bytes of a key count. Images depend on this number.
pub(crate) const MAX_BOUND: usize = 256;

/// The first and the last key of each range, ascending. Without ranges, nothing is known.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedRanges(pub(crate) Arc<[(Bytes, Bytes)]>);

fn bound(key: &[u8]) -> &[u8] {
    &key[..key.len().min(MAX_BOUND)]
}

fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

impl ChangedRanges {
    pub(crate) fn new<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut keys: Vec<&[u8]> = keys.map(bound).collect();
        keys.sort_unstable();
        keys.dedup();

        // A range ends where a key has the shortest prefix in common with the next one.
        let prefixes = keys.windows(2).map(|pair| common_prefix_len(pair[0], pair[1]));
        let mut gaps: Vec<(usize, usize)> = prefixes.zip(0..).collect();
        if gaps.len() >= MAX_RANGES {
            gaps.select_nth_unstable(MAX_RANGES - 1);
            gaps.truncate(MAX_RANGES - 1);
        }
        let mut lasts: Vec<usize> = gaps.into_iter().map(|(_, last)| last).collect();
        lasts.sort_unstable();
        lasts.extend(keys.len().checked_sub(1));

        let firsts = std::iter::once(0).chain(lasts.iter().map(|last| last + 1));
        let ranges = firsts.zip(&lasts).map(|(first, &last)| {
            (Bytes::copy_from_slice(keys[first]), Bytes::copy_from_slice(keys[last]))
        });
        Self(ranges.collect())
    }

    /// The ranges of a revision that changed no key: only the empty key, which no watch includes.
    pub(crate) fn of_skip() -> Self {
        Self(Arc::new([(Bytes::new(), Bytes::new())]))
    }

    /// Whether the ranges name a key that can exist.
    fn has_keys(&self) -> bool {
        self.0.iter().any(|(_, last)| !last.is_empty())
    }

    fn overlap(&self, span: &Span) -> bool {
        let next = self.0.partition_point(|(_, last)| **last < *bound(&span.from));
        self.0.get(next).is_some_and(|(first, _)| match &span.end {
            End::Here => *first <= span.from,
            End::Before(end) => first < end,
            End::Never => true,
        })
    }
}

impl Store {
    /// The revision that a new watch from `start` is told, if that is too early. After a restore it is the compacted
    /// revision, as in etcd: clients read the keys there, and the next one may not exist yet.
    pub(crate) fn compact_revision_for(&self, start: i64) -> i64 {
        let is_restored = self.level() >= crate::Level::History && !self.changed_ranges.has_keys();
        if is_restored && start < self.compacted { self.compacted } else { self.first_change }
    }

    /// The first revision that a watch of `span` from `revision` on has to read: the next one, if `revision` was
    /// compacted with its changes, and none of them was in `span`.
    pub(crate) fn first_needed(&self, span: &Span, revision: i64) -> i64 {
        if revision != self.compacted || self.changed_ranges.0.is_empty() {
            return revision;
        }
        let is_unaffected = !self.changed_ranges.overlap(span) || self.is_older_key(span, revision);
        if is_unaffected { revision + 1 } else { revision }
    }

    /// Whether `span` is a single key that was live at `revision`, and last changed before it.
    fn is_older_key(&self, span: &Span, revision: i64) -> bool {
        if span.end != End::Here {
            return false;
        }
        let Some(id) = self.table.find(&span.from).key else { return false };
        self.table.at(id, revision).is_some_and(|version| version.modified < revision)
    }
}
