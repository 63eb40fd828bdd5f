//! Speeds up the binary search in sorted names by abbreviating them. It knows nothing of versions or revisions.

use bytes::Bytes;

/// For each name of a sorted list, the eight bytes after the prefix that all names share.
///
/// A cache miss on a name takes longer than the rest of a search, so a name is read only if these bytes are equal.
#[derive(Debug, Default)]
pub(crate) struct Abbreviations {
    prefix: Bytes,
    /// The eight bytes as big-endian numbers, which sort like the names.
    parts: Vec<u64>,
}

impl Abbreviations {
    /// Abbreviates `names`, which are sorted.
    pub(crate) fn new<'a>(names: impl DoubleEndedIterator<Item = &'a Bytes> + Clone) -> Self {
        let Some((first, last)) = names.clone().next().zip(names.clone().next_back()) else {
            return Self::default();
        };
        let prefix = first.slice(..common(first, last));
        Self { parts: names.map(|name| part(name, prefix.len())).collect(), prefix }
    }

    /// How many names are before `key`; `name` gives the one at a position.
    pub(crate) fn seek<'a>(&self, key: &[u8], name: impl Fn(usize) -> &'a Bytes) -> usize {
        let head = &key[..key.len().min(self.prefix.len())];
        if head != self.prefix {
            return if head < &self.prefix[..] { 0 } else { self.parts.len() };
        }
        let part = part(key, self.prefix.len());
        let (mut low, mut high) = (0, self.parts.len());
        while low < high {
            let middle = low.midpoint(high);
            let is_before = match self.parts[middle] {
                other if other == part => *name(middle) < *key,
                other => other < part,
            };
            if is_before { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Inserts `added` at the position `at`. Returns false, and inserts nothing, if `added` lacks the common prefix.
    /// The caller then has to abbreviate all names again.
    pub(crate) fn insert(&mut self, at: usize, added: &Bytes) -> bool {
        let fits = added.starts_with(&self.prefix);
        if fits {
            self.parts.insert(at, part(added, self.prefix.len()));
        }
        fits
    }

    /// Removes the name at the position `at`.
    pub(crate) fn remove(&mut self, at: usize) {
        self.parts.remove(at);
    }
}

/// The length of the common prefix of `a` and `b`.
fn common(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// The eight bytes of `name` from `from` on, padded with zeros.
fn part(name: &[u8], from: usize) -> u64 {
    let rest = name.get(from..).unwrap_or_default();
    let mut bytes = [0; 8];
    let len = rest.len().min(8);
    bytes[..len].copy_from_slice(&rest[..len]);
    u64::from_be_bytes(bytes)
}
