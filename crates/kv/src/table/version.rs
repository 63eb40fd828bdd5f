//! The state of a key from one change to the next.

use bytes::Bytes;

use crate::{id::Id, pb::KeyValue};

/// The longest value that is packed into a page with others, in bytes (K6). A longer one has an allocation of its own.
const MAX_PACKED: usize = 2 << 10;

/// The value of a version.
#[derive(Clone, Copy, Default)]
pub(crate) struct Value<'a> {
    bytes: &'a [u8],
    /// The store's memory that contains `bytes`, if a reader can share it.
    owner: Option<&'a Bytes>,
}

/// How a short value enters an answer. A long one is always shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShortValues {
    Copied,
    /// The answer keeps the value's whole page in memory.
    Shared,
}

impl<'a> Value<'a> {
    pub(crate) fn within(bytes: &'a [u8], owner: Option<&'a Bytes>) -> Self {
        Self { bytes, owner }
    }

    pub(crate) fn whole(owner: &'a Bytes) -> Self {
        Self::within(owner, Some(owner))
    }

    pub(crate) fn is_long(self) -> bool {
        self.len() > MAX_PACKED
    }

    /// The value, copied only if it is not in memory that can be shared.
    pub(crate) fn share(self) -> Bytes {
        match self.owner {
            Some(owner) => owner.slice_ref(self.bytes),
            None => Bytes::copy_from_slice(self.bytes),
        }
    }
}

impl<'a> From<&'a [u8]> for Value<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::within(bytes, None)
    }
}

impl std::ops::Deref for Value<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

/// A key from one change to the next: with a value, or deleted.
#[derive(Clone, Copy)]
pub(crate) struct Version<'a> {
    /// The value; empty after a deletion.
    pub(crate) value: Value<'a>,
    /// The revision at which the key came into being; 0 after a deletion.
    pub(crate) created: i64,
    /// The revision of the change.
    pub(crate) modified: i64,
    /// How many puts the key has seen since it came into being; 0 after a deletion.
    pub(crate) version: i64,
    /// The lease that the key is attached to, or 0.
    pub(crate) lease: i64,
    /// The key's id.
    pub(crate) key: Id,
    /// The position of the change within its revision, from 0: `Sub` in etcd's `Revision`.
    pub(crate) sub_revision: u32,
}

impl Version<'_> {
    /// The deletion of `key` at the revision `modified`.
    pub(crate) fn deletion(key: Id, modified: i64, sub_revision: u32) -> Self {
        Self {
            value: Value::default(),
            created: 0,
            modified,
            version: 0,
            lease: 0,
            key,
            sub_revision,
        }
    }

    /// Whether the key is there.
    pub(crate) fn is_live(&self) -> bool {
        self.version > 0
    }

    /// The version as the API shows it. The result keeps no other value in memory.
    pub(crate) fn to_key_value(self, key: Bytes) -> KeyValue {
        self.to_key_value_with(key, ShortValues::Copied)
    }

    pub(crate) fn to_key_value_with(self, key: Bytes, short: ShortValues) -> KeyValue {
        let is_shared = short == ShortValues::Shared || self.value.is_long();
        KeyValue {
            key,
            create_revision: self.created,
            mod_revision: self.modified,
            version: self.version,
            value: if is_shared { self.value.share() } else { Bytes::copy_from_slice(&self.value) },
            lease: self.lease,
        }
    }
}
