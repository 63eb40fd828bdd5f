//! Finds the watches of a key. The index knows only ranges and ids, and nothing of streams or revisions.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use super::ranges::Ranges;
use crate::{
    id::Id,
    span::{End, Span},
};

/// The watches by key or range. A lookup visits only the matching watches.
#[derive(Debug, Default)]
pub(crate) struct Index {
    len: usize,
    /// The watches of single keys. Never iterated, so that nothing depends on the order of the map.
    keys: HashMap<Bytes, Ids>,
    ranges: Ranges,
}

/// The watches of one key: nearly always one, which takes no further memory.
#[derive(Debug)]
enum Ids {
    One(Id),
    /// Never empty.
    #[expect(
        clippy::box_collection,
        reason = "each entry of the map has room for the larger variant"
    )]
    Many(Box<BTreeSet<Id>>),
}

impl Ids {
    fn insert(&mut self, id: Id) {
        match self {
            Self::One(other) => *self = Self::Many(BTreeSet::from([*other, id]).into()),
            Self::Many(ids) => _ = ids.insert(id),
        }
    }

    /// Removes `id`. Returns whether none is left.
    fn remove(&mut self, id: Id) -> bool {
        match self {
            Self::One(one) => *one == id,
            Self::Many(ids) => {
                ids.remove(&id);
                ids.is_empty()
            }
        }
    }
}

impl Index {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds `id`, which wants the changes of `span`.
    pub(crate) fn insert(&mut self, span: &Span, id: Id) {
        self.len += 1;
        if span.end == End::Here {
            self.keys
                .entry(span.from.clone())
                .and_modify(|ids| ids.insert(id))
                .or_insert(Ids::One(id));
        } else {
            self.ranges.insert(span, id);
        }
    }

    /// Removes `id`, which was added for `span`.
    pub(crate) fn remove(&mut self, span: &Span, id: Id) {
        self.len -= 1;
        if span.end != End::Here {
            self.ranges.remove(span, id);
            return;
        }

        let is_unwatched = self.keys.get_mut(&span.from).is_some_and(|ids| ids.remove(id));
        if is_unwatched {
            self.keys.remove(&span.from);
            if self.keys.len() < self.keys.capacity() / 4 {
                self.keys.shrink_to(2 * self.keys.len());
            }
        }
    }

    /// Calls `found` for each watch that wants the changes of `key`.
    pub(crate) fn matching(&self, key: &[u8], mut found: impl FnMut(Id)) {
        self.matching_key(key, &mut found);
        self.ranges.matching(key, &mut found);
    }

    /// Calls `found` once for each watch that wants the changes of one of `keys`.
    pub(crate) fn matching_any(&self, mut keys: Vec<&[u8]>, mut found: impl FnMut(Id)) {
        keys.sort_unstable();
        keys.dedup();
        for key in &keys {
            self.matching_key(key, &mut found);
        }
        self.ranges.matching_any(&keys, &mut found);
    }

    fn matching_key(&self, key: &[u8], found: &mut impl FnMut(Id)) {
        match self.keys.get(key) {
            Some(Ids::One(id)) => found(*id),
            Some(Ids::Many(ids)) => {
                for id in ids.iter() {
                    found(*id);
                }
            }
            None => {}
        }
    }
}
