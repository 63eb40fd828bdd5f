//! Users or roles by name, each with its record.

use std::fmt;
use std::hash::{BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use rpds::HashTrieMapSync;
use twox_hash::XxHash3_64 as Xxh3;

/// A value that a [`Table`] holds.
pub(crate) trait Row {
    /// Makes the digests of equal records in different tables differ.
    const SEED: u64;

    /// The value as it is stored.
    fn record(&self, name: &str) -> Vec<u8>;
}

/// A persistent map. Every request looks up a user and its roles, and a trie takes fewer cache misses for that than a
/// tree. The hasher needs no secret key, since only root chooses names. The trie's order never shows.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Table<T> {
    /// The records are kept, so that a snapshot encodes no permission again.
    rows: HashTrieMapSync<String, (T, Bytes), BuildHasherDefault<DefaultHasher>>,
    digest: u64,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { rows: HashTrieMapSync::default(), digest: 0 }
    }
}

impl<T: Row> Table<T> {
    pub(crate) fn get(&self, name: &str) -> Option<&T> {
        self.rows.get(name).map(|(value, _)| value)
    }

    /// Sets or removes the value of `name`.
    pub(crate) fn set(&mut self, name: &str, value: Option<T>) {
        let row = value.map(|value| {
            let record = Bytes::from(value.record(name));
            (value, record)
        });

        let new = row.as_ref().map_or(0, Self::row_digest);
        let old = self.rows.get(name).map_or(0, Self::row_digest);
        self.digest = self.digest.wrapping_add(new).wrapping_sub(old);

        match row {
            Some(row) => self.rows.insert_mut(name.to_owned(), row),
            None => _ = self.rows.remove_mut(name),
        }
    }

    fn row_digest((_, record): &(T, Bytes)) -> u64 {
        Xxh3::oneshot_with_seed(T::SEED, record)
    }

    /// The sum of the digests of all records.
    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    /// The values, ascending by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.sorted().map(|(name, (value, _))| (name.as_str(), value))
    }

    /// The records, ascending by name.
    pub(crate) fn records(&self) -> Vec<Bytes> {
        self.sorted().map(|(_, (_, record))| record.clone()).collect()
    }

    fn sorted(&self) -> impl Iterator<Item = (&String, &(T, Bytes))> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        rows.sort_unstable_by_key(|(name, _)| *name);
        rows.into_iter()
    }
}

/// Leaves out the records, which hold the hashes of passwords.
impl<T: Row + fmt::Debug> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
