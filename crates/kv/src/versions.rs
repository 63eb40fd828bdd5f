//! Stores the versions of all keys as records in [`Pages`].
//!
//! A record has protobuf's varints, and then the value: `modified | place | key | created | version [| lease | apart]`.
//! `place` is doubled, and odd if the last two follow. `apart` is 0, or one more than the id of a long value, which is
//! not in the record. Records never leave the memory.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;

use crate::{
    borrowed::{Borrowed, ValueChanged, verify},
    pages::{PAGE_BYTES, PageCopy, Pages},
    slab::{Id, Slab},
    version::{Value, Version},
};

/// The most bytes that the seven numbers of a record take.
const MAX_HEAD: usize = 7 * 10;

/// All versions, of all keys.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    records: Pages,
    long_values: Slab<Bytes>,
    /// The long values that are borrowed.
    borrowed: BTreeMap<Id, Borrowed>,
    /// Set for good when a borrowed value is found changed. Its version may be freed before it would be copied.
    has_changed: AtomicBool,
}

/// Borrowed values of about the size of a page, and their copies once [`Copies::make`] has run.
pub(crate) enum Copies {
    Short(PageCopy),
    /// The id, the borrowed bytes and the copy of each value.
    Long(Vec<(Id, Borrowed, Bytes)>),
}

impl Copies {
    /// Allocates, copies and verifies. This needs no access to the store.
    pub(crate) fn make(&mut self) -> Result<(), ValueChanged> {
        match self {
            Self::Short(page) => page.make(),
            Self::Long(values) => values.iter_mut().try_for_each(|(_, value, copy)| {
                *copy = Bytes::copy_from_slice(&value.bytes);
                verify(copy, value.hash)
            }),
        }
    }
}

impl Versions {
    /// Adds `version`, whose value has the [hash](crate::digest::value) `hash`.
    pub(crate) fn insert(&mut self, version: &Version<'_>, hash: u64) -> Id {
        let Version { value, created, modified, version, lease, key, place } = *version;
        let apart = if value.is_long() { self.insert_long(value, hash) + 1 } else { 0 };
        let (mut head, mut len) = ([0; MAX_HEAD], 0);
        let rare = (lease != 0 || apart != 0).then_some([lease, apart.into()]);
        let place = i64::from(place) << 1 | i64::from(rare.is_some());
        for number in [modified, place, key.into(), created, version]
            .into_iter()
            .chain(rare.into_iter().flatten())
        {
            len += put_number(&mut head[len..], number);
        }
        if value.is_long() {
            self.records.insert([&head[..len], &[]])
        } else if let Some(bytes) = value.to_borrow().cloned() {
            self.records.insert_borrowing(&head[..len], Borrowed { bytes, hash })
        } else {
            self.records.insert([&head[..len], &value])
        }
    }

    fn insert_long(&mut self, value: Value<'_>, hash: u64) -> Id {
        let Some(bytes) = value.to_borrow() else { return self.long_values.insert(value.share()) };
        let id = self.long_values.insert(bytes.clone());
        self.borrowed.insert(id, Borrowed { bytes: bytes.clone(), hash });
        id
    }

    pub(crate) fn get(&self, id: Id) -> Version<'_> {
        self.decode(id).0
    }

    /// The revision and the place of the change that made the version `id`.
    pub(crate) fn made(&self, id: Id) -> (i64, u32) {
        let (mut record, _) = self.records.get(id);
        (take_number(&mut record), (take_number(&mut record) >> 1) as u32)
    }

    /// The revision of that change.
    pub(crate) fn modified(&self, id: Id) -> i64 {
        self.made(id).0
    }

    /// Removes the version `id`, and returns the length of its value.
    pub(crate) fn remove(&mut self, id: Id) -> usize {
        let (version, apart) = self.decode(id);
        let len = version.value.len();
        if let Some(apart) = apart {
            self.long_values.remove(apart);
            self.borrowed.remove(&apart);
        }
        self.records.remove(id);
        len
    }

    /// As [`Pages::start`].
    pub(crate) fn start(&self, id: Id) -> Option<&u8> {
        self.records.start(id)
    }

    /// The hash of the value of the version `id`, if that is short and borrowed. Does not read the record.
    pub(crate) fn borrowed_hash(&self, id: Id) -> Option<u64> {
        self.records.borrowed_end(id).map(|end| end.hash)
    }

    /// As [`Pages::repack`].
    pub(crate) fn repack(&mut self, bytes: usize) -> bool {
        self.records.repack(bytes)
    }

    /// Fails if `value` is borrowed and has changed, or if that was found of any value before. Call it after copying
    /// the value, so that a change just before the copy is noticed too.
    pub(crate) fn verify(&self, value: Value<'_>) -> Result<(), ValueChanged> {
        if value.borrowed_hash().is_some_and(|hash| verify(&value, hash).is_err()) {
            self.has_changed.store(true, Ordering::Relaxed);
        }
        self.check_unchanged()
    }

    /// Fails if a borrowed value was found changed.
    pub(crate) fn check_unchanged(&self) -> Result<(), ValueChanged> {
        if self.has_changed.load(Ordering::Relaxed) { Err(ValueChanged) } else { Ok(()) }
    }

    /// `value` for another version, which may keep it for good.
    pub(crate) fn keep(&self, value: Value<'_>) -> Bytes {
        if value.borrowed_hash().is_none() {
            return value.share();
        }
        let copy = Bytes::copy_from_slice(&value);
        let _ = self.verify(value); // a command cannot fail for this; the next copy, image or backup does
        copy
    }

    /// The next borrowed values to copy, if there are any.
    pub(crate) fn next_copies(&self) -> Option<Copies> {
        if let Some(page) = self.records.next_copy() {
            return Some(Copies::Short(page));
        }
        let (mut values, mut bytes) = (Vec::new(), 0);
        for (&id, value) in &self.borrowed {
            values.push((id, value.clone(), Bytes::new()));
            bytes += value.bytes.len();
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        (!values.is_empty()).then_some(Copies::Long(values))
    }

    /// Replaces borrowed values with their copies, which are made. Anything may have changed since `next_copies`.
    pub(crate) fn use_copies(&mut self, copies: &mut Copies) -> Result<(), ValueChanged> {
        let values = match copies {
            Copies::Short(page) => return self.records.use_copy(page),
            Copies::Long(values) => values,
        };
        for (id, value, copy) in values {
            // The id may have been given to another value.
            let is_same = |now: &Bytes| std::ptr::eq(&now[..], &value.bytes[..]);
            if self.long_values.get(*id).is_some_and(is_same) && self.borrowed.remove(id).is_some()
            {
                self.long_values[*id] = std::mem::take(copy);
            }
        }
        Ok(())
    }

    /// The version `id`, and the id of its value if that is long.
    fn decode(&self, id: Id) -> (Version<'_>, Option<Id>) {
        let (mut record, page) = self.records.get(id);
        let mut next = |_| take_number(&mut record);
        let [modified, place, key, created, version] = std::array::from_fn(&mut next);
        let [lease, apart] = if place & 1 == 1 { std::array::from_fn(next) } else { [0; 2] };
        let apart = (apart as Id).checked_sub(1);
        let value = match apart {
            Some(apart) => match self.borrowed.get(&apart) {
                Some(long) => Value::borrowed(long),
                None => Value::whole(&self.long_values[apart]),
            },
            None => match self.records.borrowed_end(id) {
                Some(end) => Value::borrowed(end),
                None => Value::within(record, page),
            },
        };
        let (key, place) = (key as Id, (place >> 1) as u32);
        (Version { value, created, modified, version, lease, key, place }, apart)
    }
}

/// Writes a varint to the beginning of `to`, and returns its length.
fn put_number(to: &mut [u8], number: i64) -> usize {
    let (mut rest, mut len) = (number.cast_unsigned(), 0);
    while rest >= 0x80 {
        to[len] = rest as u8 | 0x80;
        (rest, len) = (rest >> 7, len + 1);
    }
    to[len] = rest as u8;
    len + 1
}

fn take_number(record: &mut &[u8]) -> i64 {
    let (mut number, mut shift) = (0, 0);
    while let Some(byte) = record.split_off_first() {
        number |= i64::from(byte & 0x7f) << shift;
        shift += 7;
        if *byte < 0x80 {
            break;
        }
    }
    number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extreme_numbers_and_values_around_the_limit_read_back() {
        let (mut versions, bytes) = (Versions::default(), [9; 70_000]);
        for number in [0, 127, 128, -1, i64::MIN, i64::MAX] {
            for len in [0, 2048, 2049, bytes.len()] {
                let put = Version {
                    value: bytes[..len].into(),
                    created: number / 2,
                    version: number / 3,
                    lease: number,
                    ..Version::deletion(Id::MAX, number / 5, u32::MAX - 1)
                };
                let id = versions.insert(&put, 0);
                let (got, name) = (versions.get(id), Bytes::new());
                assert_eq!(got.to_key_value(name.clone()), put.to_key_value(name));
                assert_eq!((got.key, versions.made(id)), (put.key, (put.modified, put.place)));
                assert_eq!(versions.remove(id), len);
            }
        }
        assert_eq!(versions.long_values.iter().count(), 0);
    }

    /// `Shared::copy_borrowed` holds no lock between the beginning of a copy and its use.
    #[test]
    fn copies_of_borrowed_values_are_right_whatever_changes_meanwhile() {
        for seed in 0..4 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let log: Bytes = std::iter::repeat_with(|| rng.u8(..)).take(50_000).collect();
            let (mut versions, mut model) = (Versions::default(), Vec::new());
            let lengths = if seed % 2 == 0 { 1500..2048 } else { 2000..9000 };
            for round in 0..300 {
                let mut copies = versions.next_copies();
                let changes = rng.choice([0, 1, 400]).expect("not empty");
                for _ in 0..rng.usize(..=changes).min(model.len()) {
                    let (id, _): (Id, Bytes) = model.swap_remove(rng.usize(..model.len()));
                    versions.remove(id);
                }
                if round % 100 == 99 {
                    (versions, model) = (Versions::default(), Vec::new()); // a snapshot replaces the store
                }
                versions.repack(rng.usize(..2 * PAGE_BYTES));
                for _ in 0..rng.usize(..=changes) {
                    let bytes =
                        log.slice(rng.usize(..40_000)..).slice(..rng.usize(lengths.clone()));
                    let value = Value::lent(&bytes, &bytes);
                    let id = versions.insert(
                        &Version { value, ..Version::deletion(0, 2, 0) },
                        crate::digest::value(&bytes),
                    );
                    model.push((id, bytes));
                }
                if let Some(copies) = &mut copies {
                    copies.make().expect("unchanged");
                    versions.use_copies(copies).expect("unchanged");
                }
                let is_right = |(id, bytes): &(Id, Bytes)| versions.get(*id).value[..] == bytes[..];
                assert!(model.iter().all(is_right), "seed {seed}: a stale copy is used");
            }
            while let Some(mut copies) = versions.next_copies() {
                copies.make().expect("unchanged");
                versions.use_copies(&mut copies).expect("unchanged");
            }
            drop(model);
            assert!(log.is_unique(), "seed {seed}: a buffer is kept");
        }
    }
}
