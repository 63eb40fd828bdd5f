//! An ordered map with cheap inserts in ascending key order, which is how a compacted journal is loaded (H27).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

#[derive(Default)]
pub(crate) struct AscendingMap<K, V> {
    /// The entries whose key was the highest when it was inserted.
    ascending: Vec<(K, V)>,
    others: BTreeMap<K, V>,
}

impl<K: Copy + Ord, V> AscendingMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.ascending.len() + self.others.len()
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        if self.ascending.last().is_none_or(|(last, _)| *last < key) {
            self.ascending.push((key, value));
        } else if let Some(at) = self.position(key) {
            self.ascending[at].1 = value;
        } else {
            self.others.insert(key, value);
        }
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        self.position(key).map(|at| &self.ascending[at].1).or_else(|| self.others.get(&key))
    }

    /// The entries with these keys, in ascending order.
    pub(crate) fn range(&self, keys: RangeInclusive<K>) -> impl Iterator<Item = (K, &V)> {
        let start = self.ascending.partition_point(|(key, _)| key < keys.start());
        let end = self.ascending.partition_point(|(key, _)| key <= keys.end());
        merge(&self.ascending[start..end], self.others.range(keys))
    }

    /// All entries, in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        merge(&self.ascending, self.others.iter())
    }

    fn position(&self, key: K) -> Option<usize> {
        self.ascending.binary_search_by_key(&key, |(key, _)| *key).ok()
    }
}

fn merge<'a, K: Copy + Ord, V>(
    ascending: &'a [(K, V)],
    others: impl Iterator<Item = (&'a K, &'a V)>,
) -> impl Iterator<Item = (K, &'a V)> {
    let mut entries = Vec::from_iter(ascending.iter().map(|(key, value)| (*key, value)));
    entries.extend(others.map(|(key, value)| (*key, value)));
    entries.sort_by_key(|(key, _)| *key);
    entries.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_map_matches_a_btree_map_for_any_insertion_order() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut map, mut tree) = (AscendingMap::default(), BTreeMap::new());
        for step in 0..400_u32 {
            let key = if random.bool() { step } else { random.u32(..=step) };
            map.insert(key, step);
            tree.insert(key, step);
            let first = random.u32(..=step);
            let keys = first..=first + random.u32(..8);
            assert_eq!((map.len(), map.get(first)), (tree.len(), tree.get(&first)));
            assert!(map.range(keys.clone()).eq(tree.range(keys).map(|(key, value)| (*key, value))));
        }
        assert!(map.iter().eq(tree.iter().map(|(key, value)| (*key, value))));
    }
}
