//! Users or roles by name, each with its record.

use std::fmt;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::OnceLock;

use bytes::Bytes;
use rpds::HashTrieMapSync;
use twox_hash::XxHash3_64 as Xxh3;

/// A value that a [`Table`] holds.
pub(crate) trait Row: Clone {
    /// Makes the digests of equal records in different tables differ.
    const SEED: u64;

    /// The value as it is stored.
    fn record(&self, name: &str) -> Vec<u8>;

    /// The approximate memory of the value, in bytes. This takes constant time.
    fn bytes(&self) -> u64;
}

/// The approximate memory of a user, a role, a permission or a granted role whose names or keys have `len` bytes.
pub(crate) const fn item_bytes(len: usize) -> u64 {
    128 + len as u64
}

/// A persistent map. Every request looks up a user and its roles, and a trie takes fewer cache misses for that than a
/// tree. The hasher needs no secret key, since only root chooses names. The trie's order never shows.
#[derive(Clone)]
pub(crate) struct Table<T> {
    rows: HashTrieMapSync<String, Slot<T>, BuildHasherDefault<DefaultHasher>>,
    bytes: u64,
    digest: OnceLock<u64>,
}

#[derive(Clone)]
struct Slot<T> {
    value: T,
    /// The record and its digest. They are made when they are needed, since a change must not encode a whole role, and
    /// kept, so that a snapshot encodes no permission again.
    encoded: OnceLock<(Bytes, u64)>,
}

impl<T: Row> Slot<T> {
    fn encoded(&self, name: &str) -> &(Bytes, u64) {
        self.encoded.get_or_init(|| {
            let record = self.value.record(name);
            let digest = Xxh3::oneshot_with_seed(T::SEED, &record);
            (record.into(), digest)
        })
    }
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { rows: HashTrieMapSync::default(), bytes: 0, digest: OnceLock::new() }
    }
}

impl<T: Row> Table<T> {
    pub(crate) fn get(&self, name: &str) -> Option<&T> {
        self.rows.get(name).map(|slot| &slot.value)
    }

    /// The value, with the table's own copy of its name.
    pub(crate) fn get_named(&self, name: &str) -> Option<(&str, &T)> {
        self.rows.get_key_value(name).map(|(name, slot)| (name.as_str(), &slot.value))
    }

    /// Sets or removes the value of `name`.
    pub(crate) fn set(&mut self, name: &str, value: Option<T>) {
        let bytes = |value: &T| item_bytes(name.len()) + value.bytes();
        self.bytes -= self.get(name).map_or(0, bytes);
        self.bytes += value.as_ref().map_or(0, bytes);
        self.digest = OnceLock::new();

        match value {
            Some(value) => {
                self.rows.insert_mut(name.to_owned(), Slot { value, encoded: OnceLock::new() });
            }
            None => _ = self.rows.remove_mut(name),
        }
    }

    /// Changes the value of `name` in place, which copies only what another table shares. `None` if it has no value.
    pub(crate) fn update<R>(&mut self, name: &str, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        let slot = self.rows.get_mut(name)?;
        self.bytes -= slot.value.bytes();
        let result = change(&mut slot.value);
        self.bytes += slot.value.bytes();

        slot.encoded = OnceLock::new();
        self.digest = OnceLock::new();
        Some(result)
    }

    /// The approximate memory of all names and values, in bytes.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The sum of the digests of all records.
    pub(crate) fn digest(&self) -> u64 {
        let digests = || self.rows.iter().map(|(name, slot)| slot.encoded(name).1);
        *self.digest.get_or_init(|| digests().fold(0, u64::wrapping_add))
    }

    /// The values, ascending by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.sorted().map(|(name, slot)| (name.as_str(), &slot.value))
    }

    /// The names of the values that `is_wanted`, in no order.
    pub(crate) fn names_where(&self, is_wanted: impl Fn(&T) -> bool) -> Vec<String> {
        let wanted = self.rows.iter().filter(|(_, slot)| is_wanted(&slot.value));
        wanted.map(|(name, _)| name.clone()).collect()
    }

    /// The records, ascending by name.
    pub(crate) fn records(&self) -> Vec<Bytes> {
        self.sorted().map(|(name, slot)| slot.encoded(name).0.clone()).collect()
    }

    fn sorted(&self) -> impl Iterator<Item = (&String, &Slot<T>)> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        rows.sort_unstable_by_key(|(name, _)| *name);
        rows.into_iter()
    }
}

impl<T: Row + PartialEq> PartialEq for Table<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Row + Eq> Eq for Table<T> {}

/// Leaves out the records, which hold the hashes of passwords.
impl<T: Row + fmt::Debug> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
