//! Speeds up the binary search in sorted names by abbreviating them. It knows nothing of versions or revisions.

use std::hint::black_box;

use crate::table::name::Name;

/// For each name of a sorted list, the eight bytes after the prefix that all names share.
///
/// A cache miss on a name takes longer than the rest of a search, so a name is read only if these bytes are equal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Abbreviations {
    prefix: Name,
    /// The eight bytes as big-endian numbers, which sort like the names.
    parts: Vec<u64>,
}

impl Abbreviations {
    /// Abbreviates `names`, which are sorted.
    pub(crate) fn new<'a>(names: impl DoubleEndedIterator<Item = &'a [u8]> + Clone) -> Self {
        let Some((first, last)) = names.clone().next().zip(names.clone().next_back()) else {
            return Self::default();
        };
        let prefix = Name::new(&first[..common(first, last)]);
        Self { parts: names.map(|name| part(name, prefix.len())).collect(), prefix }
    }

    /// How many names are before `key`; `name` gives the one at a position.
    pub(crate) fn seek<'a>(&self, key: &[u8], name: impl Fn(usize) -> &'a [u8]) -> usize {
        let head = &key[..key.len().min(self.prefix.len())];
        if *head != *self.prefix {
            return if head < &self.prefix[..] { 0 } else { self.parts.len() };
        }

        let search = self.search(key);
        let part = search.part;
        let mut low = search.finish();
        let mut high = low;
        if self.parts.get(low) == Some(&part) {
            let rest = &self.parts[low + 1..];
            let is_tied = rest.first() == Some(&part);
            high += 1 + if is_tied { rest.partition_point(|other| *other == part) } else { 0 };
        }

        // Only the names whose abbreviation equals the key's have to be read.
        while low < high {
            let middle = low.midpoint(high);
            if *name(middle) < *key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Finds the position of `key` if it is there and its abbreviation is unique; otherwise any number. Reads no name.
    pub(crate) fn search(&self, key: &[u8]) -> Search<'_> {
        Search { part: part(key, self.prefix.len()), below: 0, open: &self.parts }
    }

    /// Inserts `added` at the position `at`. Returns false, and inserts nothing, if `added` lacks the common prefix.
    /// The caller then has to abbreviate all names again.
    pub(crate) fn insert(&mut self, at: usize, added: &[u8]) -> bool {
        // The first name sets the prefix, which only gets shorter.
        let fits = !self.parts.is_empty() && added.starts_with(&self.prefix);
        if fits {
            self.parts.insert(at, part(added, self.prefix.len()));
        }
        fits
    }

    /// Removes the name at the position `at`.
    pub(crate) fn remove(&mut self, at: usize) {
        self.parts.remove(at);
    }

    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.parts.capacity()
    }
}

/// A search that counts the abbreviations below `part`. A round reads several, so its cache misses overlap.
pub(crate) struct Search<'a> {
    part: u64,
    /// How many are known to be less, and those that follow and are not decided.
    below: usize,
    open: &'a [u64],
}

impl Search<'_> {
    const WAYS: usize = 8;

    /// The rounds that leave at most [`Self::WAYS`] of `len` abbreviations.
    pub(crate) const fn rounds(len: usize) -> u32 {
        (len - 1).ilog(Self::WAYS)
    }

    /// The last abbreviation of each way, and the length of a way.
    fn lasts(&self) -> (impl Iterator<Item = &u64>, usize) {
        let step = self.open.len().div_ceil(Self::WAYS).max(1);
        (self.open.iter().skip(step - 1).step_by(step), step)
    }

    /// Brings what the next round reads into the processor's caches.
    pub(crate) fn load(&self) {
        black_box(self.lasts().0.fold(0, |sum, last| sum ^ last));
    }

    /// Takes a round.
    pub(crate) fn narrow(&mut self) {
        let (lasts, step) = self.lasts();
        let skipped = step * lasts.filter(|last| **last < self.part).count();
        self.below += skipped;
        self.open = &self.open[skipped..self.open.len().min(skipped + step)];
    }

    pub(crate) fn finish(mut self) -> usize {
        while self.open.len() > 2 * Self::WAYS {
            self.narrow();
        }
        self.below + self.open.iter().filter(|other| **other < self.part).count()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_were_inserted_one_by_one_are_found_with_one_look() {
        let names: Vec<Vec<u8>> =
            (0..300).map(|at| format!("/a/long/prefix/{at:03}").into()).collect();
        let mut short = Abbreviations::default();
        for (at, name) in names.iter().enumerate() {
            if !short.insert(at, name) {
                short = Abbreviations::new(names[..=at].iter().map(Vec::as_slice));
            }
            for (wanted, key) in names[..=at].iter().enumerate() {
                let look = |at| {
                    assert_eq!(at, wanted, "another name is read");
                    &key[..]
                };
                assert_eq!(short.seek(key, look), wanted);
            }
        }
    }
}
