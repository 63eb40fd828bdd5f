//! Stores the versions of all keys as records in [`Pages`].
//!
//! A record has protobuf's varints, and then the value: `modified | sub_revision | key | created | version [| lease |
//! apart]`. `sub_revision` is doubled, and odd if the last two follow. `apart` is 0, or one more than the id of a long
//! value, which is not in the record. Records never leave the memory.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::{
    id::{Id, Slab},
    table::{
        pages::Pages,
        version::{Value, Version},
    },
};

/// The most bytes that the seven numbers of a record take.
const MAX_HEAD: usize = 7 * 10;

/// All versions, of all keys.
#[derive(Debug, Default)]
pub(crate) struct Versions {
    records: Pages,
    long_values: Slab<Bytes>,
}

impl Versions {
    pub(crate) fn insert(&mut self, version: &Version<'_>) -> Id {
        let Version { value, created, modified, version, lease, key, sub_revision } = *version;
        let (apart, packed) = if value.is_long() {
            (self.long_values.insert(value.share()) + 1, &[][..])
        } else {
            (0, &value[..])
        };

        let rare = (lease != 0 || apart != 0).then_some([lease, apart.into()]);
        let sub_revision = i64::from(sub_revision) << 1 | i64::from(rare.is_some());
        let common = [modified, sub_revision, key.into(), created, version];

        let mut head = [0; MAX_HEAD];
        let mut len = 0;
        for number in common.into_iter().chain(rare.into_iter().flatten()) {
            len += put_number(&mut head[len..], number);
        }
        self.records.insert([&head[..len], packed])
    }

    pub(crate) fn get(&self, id: Id) -> Version<'_> {
        self.decode(id).0
    }

    /// The revision and the sub-revision of the change that made the version `id`.
    pub(crate) fn made(&self, id: Id) -> (i64, u32) {
        let (mut record, _) = self.records.get(id);
        let modified = take_number(&mut record);
        let sub_revision = take_number(&mut record) >> 1;
        (modified, sub_revision as u32)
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
        }
        self.records.remove(id);
        len
    }

    /// As [`Pages::start`].
    pub(crate) fn start(&self, id: Id) -> Option<&u8> {
        self.records.start(id)
    }

    /// As [`Pages::repack`].
    pub(crate) fn repack(&mut self, bytes: usize) -> bool {
        self.records.repack(bytes)
    }

    /// The version `id`, and the id of its value if that is long.
    fn decode(&self, id: Id) -> (Version<'_>, Option<Id>) {
        let (mut record, page) = self.records.get(id);
        let [modified, sub_revision, key, created, version] = take_numbers(&mut record);
        let [lease, apart] = if sub_revision & 1 == 1 { take_numbers(&mut record) } else { [0; 2] };

        let apart = (apart as Id).checked_sub(1);
        let value = match apart {
            Some(apart) => Value::whole(&self.long_values[apart]),
            None => Value::within(record, page),
        };
        let key = key as Id;
        let sub_revision = (sub_revision >> 1) as u32;
        (Version { value, created, modified, version, lease, key, sub_revision }, apart)
    }
}

/// Writes a varint to the beginning of `to`, and returns its length.
fn put_number(mut to: &mut [u8], number: i64) -> usize {
    encode_varint(number.cast_unsigned(), &mut to);
    encoded_len_varint(number.cast_unsigned())
}

fn take_number(record: &mut &[u8]) -> i64 {
    decode_varint(record).expect("the record was written by `put_number`").cast_signed()
}

fn take_numbers<const N: usize>(record: &mut &[u8]) -> [i64; N] {
    std::array::from_fn(|_| take_number(record))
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
                assert_eq!(got.to_key_value(name.clone()), put.to_key_value(name));
                assert_eq!(
                    (got.key, versions.made(id)),
                    (put.key, (put.modified, put.sub_revision))
                );
                assert_eq!(versions.remove(id), len);
            }
        }
        assert_eq!(versions.long_values.iter().count(), 0);
    }
}
