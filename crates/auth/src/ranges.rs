//! The keys that permissions allow, indexed for checks.

use std::{borrow::Cow, ops::Range, sync::Arc};

use bytes::Bytes;

use crate::Access;

/// The end of a range that has none, as etcd writes it.
pub(crate) const OPEN_END: &[u8] = b"\0";

/// The end of a range. The order of the variants makes an open end the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<K> {
    Before(K),
    Open,
}

/// Ranges that ascend, and neither overlap nor touch. Their bounds share one buffer, so that a search takes few cache
/// misses: each range's first key, and then its end, unless that is open.
#[derive(Debug, Default)]
pub(crate) struct Ranges {
    keys: Vec<u8>,
    /// The place of each bound in `keys`.
    bounds: Vec<Range<usize>>,
}

/// The first key of a range, and its end.
type Span<'a> = (&'a [u8], End<Cow<'a, [u8]>>);

impl Ranges {
    /// The union of `spans`.
    fn of<'a>(spans: impl Iterator<Item = Span<'a>>) -> Self {
        let mut spans = Vec::from_iter(spans);
        spans.sort_by_key(|(key, _)| *key); // merges runs that are sorted already
        spans.dedup_by(|(key, end), (_, last)| {
            let touches = End::Before(Cow::Borrowed(*key)) <= *last;
            if touches && end > last {
                std::mem::swap(end, last);
            }
            touches
        });

        let mut packed = Self::default();
        for (key, end) in spans {
            packed.push(key);
            if let End::Before(end) = end {
                packed.push(&end);
            }
        }
        packed
    }

    fn spans(&self) -> impl Iterator<Item = Span<'_>> {
        self.bounds.chunks(2).map(|places| {
            let end = places.get(1).map_or(End::Open, |end| End::Before(self.bound(end).into()));
            (self.bound(&places[0]), end)
        })
    }

    fn push(&mut self, bound: &[u8]) {
        self.bounds.push(self.keys.len()..self.keys.len() + bound.len());
        self.keys.extend_from_slice(bound);
    }

    /// The end of the range that holds `key`.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<End<&[u8]>> {
        // First keys and ends alternate, so an odd number of bounds up to `key` means that it is within a range.
        let passed = self.bounds.partition_point(|place| self.bound(place) <= key);
        if passed.is_multiple_of(2) {
            return None;
        }
        match self.bounds.get(passed) {
            Some(place) => Some(End::Before(self.bound(place))),
            None => Some(End::Open),
        }
    }

    fn bound(&self, place: &Range<usize>) -> &[u8] {
        &self.keys[place.clone()]
    }
}

/// The end of a request's range; `None` for a single key.
pub(crate) fn end_of(range_end: &[u8]) -> Option<End<&[u8]>> {
    match range_end {
        [] => None,
        OPEN_END => Some(End::Open),
        end => Some(End::Before(end)),
    }
}

/// The keys that some permissions allow.
#[derive(Debug)]
pub(crate) struct Layer {
    pub(crate) readable: Ranges,
    pub(crate) writable: Ranges,
}

impl Layer {
    /// The layer of permissions, each with its key and end.
    pub(crate) fn of<'a>(
        permissions: impl IntoIterator<Item = (&'a (Bytes, Bytes), &'a Access)> + Copy,
    ) -> Self {
        let all_but = |other: Access| {
            let allowing = permissions.into_iter().filter(|(_, access)| **access != other);
            Ranges::of(allowing.map(|((key, range_end), _)| span(key, range_end)))
        };
        Self { readable: all_but(Access::Write), writable: all_but(Access::Read) }
    }

    pub(crate) fn union(layers: &[Arc<Self>]) -> Self {
        Self {
            readable: Ranges::of(layers.iter().flat_map(|layer| layer.readable.spans())),
            writable: Ranges::of(layers.iter().flat_map(|layer| layer.writable.spans())),
        }
    }

    /// The number of bounds, which tells how long a union takes.
    pub(crate) fn size(&self) -> usize {
        self.readable.bounds.len() + self.writable.bounds.len()
    }
}

fn span<'a>(key: &'a [u8], range_end: &'a [u8]) -> Span<'a> {
    let end = match end_of(range_end) {
        None => End::Before([key, b"\0"].concat().into()),
        Some(End::Before(end)) => End::Before(end.into()),
        Some(End::Open) => End::Open,
    };
    (key, end)
}

/// Layers of which each is more than twice as large as the next. So there are logarithmically many, and a permission
/// that is added is copied logarithmically often.
#[derive(Clone, Debug)]
pub(crate) struct Layers(Vec<Arc<Layer>>);

impl Layers {
    pub(crate) fn new(layer: Layer) -> Self {
        Self(vec![Arc::new(layer)])
    }

    pub(crate) fn push(&mut self, layer: Layer) {
        let mut layer = Arc::new(layer);
        while let Some(last) = self.0.pop_if(|last| last.size() <= 2 * layer.size()) {
            layer = Arc::new(Layer::union(&[last, layer]));
        }
        self.0.push(layer);
    }

    pub(crate) fn as_slice(&self) -> &[Arc<Layer>] {
        &self.0
    }
}
