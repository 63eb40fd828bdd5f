//! The state of a key from one change to the next.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    pb::KeyValue,
    slab::{Id, Slab},
};

/// All versions, of all keys.
pub(crate) type Versions = Slab<Version>;

/// The value of a version. Most of a store's memory is values, and `Bytes` would take 16 bytes more in each version,
/// and another allocation once a reader has shared it.
pub(crate) type Value = Arc<[u8]>;

/// A key from one change to the next: with a value, or deleted.
#[derive(Debug)]
pub(crate) struct Version {
    /// The value; empty after a deletion.
    pub(crate) value: Value,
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
    /// The position of the change within its revision.
    pub(crate) place: u32,
}

impl Version {
    /// The deletion of `key` at the revision `modified`.
    pub(crate) fn deletion(key: Id, modified: i64, place: u32) -> Self {
        Self { value: Value::default(), created: 0, modified, version: 0, lease: 0, key, place }
    }

    /// Whether the key is there.
    pub(crate) fn is_live(&self) -> bool {
        self.version > 0
    }

    /// The version as the API shows it. Its value is shared, not copied.
    pub(crate) fn to_key_value(&self, key: &Bytes) -> KeyValue {
        KeyValue {
            key: key.clone(),
            create_revision: self.created,
            mod_revision: self.modified,
            version: self.version,
            value: Bytes::from_owner(Value::clone(&self.value)),
            lease: self.lease,
        }
    }
}
