//! Stores the versions of all keys as records in [`Pages`].
//!
//! A record has protobuf's varints, and then the value: `modified | place | key | created | version [| lease | apart]`.
//! `place` is doubled, and odd if the last two follow. `apart` is 0, or one more than the id of a long value, which is
//! not in the record. Records never leave the memory.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    pages::{PAGE_BYTES, PageCopy, Pages},
    slab::{Id, Slab},
    version::{Value, Version},
};

/// The most bytes that the seven numbers of a record take.
const MAX_HEAD: usize = 7 * 10;

/// The shortest value that is borrowed, in bytes. To copy a shorter one at once costs no more.
pub(crate) const MIN_BORROWED: usize = 256;

/// All versions, of all keys.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    records: Pages,
    long_values: Slab<Bytes>,
    /// The long values that are borrowed.
    borrowed: BTreeSet<Id>,
}

/// Borrowed values of about the size of a page, and their copies once [`Copies::make`] has run.
pub(crate) enum Copies {
    Short(PageCopy),
    /// The id, the borrowed bytes and the copy of each value.
    Long(Vec<(Id, Bytes, Bytes)>),
}

impl Copies {
    /// Allocates and copies. This needs no access to the store.
    pub(crate) fn make(&mut self) {
        match self {
            Self::Short(page) => page.make(),
            Self::Long(values) => {
                values
                    .iter_mut()
                    .for_each(|(_, value, copy)| *copy = Bytes::copy_from_slice(value));
            }
        }
    }
}

impl Versions {
    pub(crate) fn insert(&mut self, version: &Version<'_>) -> Id {
        let Version { value, created, modified, version, lease, key, place } = *version;
        let apart = if value.is_long() { self.insert_long(value) + 1 } else { 0 };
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
        } else if value.is_borrowed() && value.len() >= MIN_BORROWED {
            self.records.insert_borrowing(&head[..len], value.share())
        } else {
            self.records.insert([&head[..len], &value])
        }
    }

    fn insert_long(&mut self, value: Value<'_>) -> Id {
        let id = self.long_values.insert(value.share());
        if value.is_borrowed() {
            self.borrowed.insert(id);
        }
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

    /// Whether the value of the version `id` is short and borrowed. Does not read the record.
    pub(crate) fn is_borrowed_short(&self, id: Id) -> bool {
        self.records.borrowed_end(id).is_some()
    }

    /// As [`Pages::repack`].
    pub(crate) fn repack(&mut self, bytes: usize) -> bool {
        self.records.repack(bytes)
    }

    /// The next borrowed values to copy, if there are any.
    pub(crate) fn next_copies(&self) -> Option<Copies> {
        if let Some(page) = self.records.next_copy() {
            return Some(Copies::Short(page));
        }
        let (mut values, mut bytes) = (Vec::new(), 0);
        for &id in &self.borrowed {
            values.push((id, self.long_values[id].clone(), Bytes::new()));
            bytes += self.long_values[id].len();
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        (!values.is_empty()).then_some(Copies::Long(values))
    }

    /// Replaces borrowed values with their copies, which are made. Anything may have changed since `next_copies`.
    pub(crate) fn use_copies(&mut self, copies: &mut Copies) {
        match copies {
            Copies::Short(page) => self.records.use_copy(page),
            Copies::Long(values) => {
                for (id, value, copy) in values {
                    // The id may have been given to another value.
                    let is_same = self
                        .long_values
                        .get(*id)
                        .is_some_and(|now| std::ptr::eq(&now[..], &value[..]));
                    if is_same && self.borrowed.remove(id) {
                        self.long_values[*id] = std::mem::take(copy);
                    }
                }
            }
        }
    }

    /// The version `id`, and the id of its value if that is long.
    fn decode(&self, id: Id) -> (Version<'_>, Option<Id>) {
        let (mut record, page) = self.records.get(id);
        let mut next = |_| take_number(&mut record);
        let [modified, place, key, created, version] = std::array::from_fn(&mut next);
        let [lease, apart] = if place & 1 == 1 { std::array::from_fn(next) } else { [0; 2] };
        let apart = (apart as Id).checked_sub(1);
        let value = match apart.map(|apart| (&self.long_values[apart], apart)) {
            Some((long, apart)) if self.borrowed.contains(&apart) => Value::borrowed(long, long),
            Some((long, _)) => Value::whole(long),
            None => match self.records.borrowed_end(id) {
                Some(end) => Value::borrowed(end, end),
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
                let id = versions.insert(&put);
                let (got, name) = (versions.get(id), Bytes::new());
                assert_eq!(got.to_key_value(&name), put.to_key_value(&name));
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
                    let value = Value::borrowed(&bytes, &bytes);
                    let id = versions.insert(&Version { value, ..Version::deletion(0, 2, 0) });
                    model.push((id, bytes));
                }
                if let Some(copies) = &mut copies {
                    copies.make();
                    versions.use_copies(copies);
                }
                let is_right = |(id, bytes): &(Id, Bytes)| versions.get(*id).value[..] == bytes[..];
                assert!(model.iter().all(is_right), "seed {seed}: a stale copy is used");
            }
            while let Some(mut copies) = versions.next_copies() {
                copies.make();
                versions.use_copies(&mut copies);
            }
            drop(model);
            assert!(log.is_unique(), "seed {seed}: a buffer is kept");
        }
    }
}
