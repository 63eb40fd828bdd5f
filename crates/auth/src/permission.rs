//! Permissions on ranges of keys, and the roles that hold them.

use std::{borrow::Cow, ops::Range};

use bytes::Bytes;

/// The end of a range that has none, as etcd writes it.
const OPEN_END: &[u8] = b"\0";

/// What a permission allows, or a request needs. The numbers are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reading, comparing and watching.
    Read = 0,
    /// Putting and deleting.
    Write = 1,
    /// Both.
    ReadWrite = 2,
}

impl Access {
    /// The access with etcd's number.
    #[must_use]
    pub fn from_number(number: i32) -> Option<Self> {
        [Self::Read, Self::Write, Self::ReadWrite]
            .into_iter()
            .find(|access| *access as i32 == number)
    }
}

/// An access to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Permission {
    /// What is allowed.
    pub access: Access,
    /// The first key.
    pub key: Bytes,
    /// The first key beyond the range. Empty for `key` alone, and `\0` for all keys from `key` on.
    pub range_end: Bytes,
}

impl Permission {
    /// A permission with copies of the keys, so that it keeps no larger buffer in memory.
    #[must_use]
    pub fn new(access: Access, key: impl AsRef<[u8]>, range_end: impl AsRef<[u8]>) -> Self {
        let [key, range_end] = [key.as_ref(), range_end.as_ref()].map(Bytes::copy_from_slice);
        Self { access, key, range_end }
    }

    /// Whether the range contains at least one key, and so can be granted: etcd's `isValidPermissionRange`.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let has_keys = self.range_end.is_empty() || self.range_end == OPEN_END;
        !self.key.is_empty() && (has_keys || self.key < self.range_end)
    }

    pub(crate) fn range(&self) -> (&[u8], &[u8]) {
        (&self.key, &self.range_end)
    }
}

/// The end of a range. The order of the variants makes an open end the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<K> {
    Before(K),
    Open,
}

/// Ranges that ascend, and neither overlap nor touch. Their bounds share one buffer, so that a search takes few cache
/// misses: each range's first key, and then its end, unless that is open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ranges {
    keys: Vec<u8>,
    /// The place of each bound in `keys`.
    bounds: Vec<Range<usize>>,
}

impl Ranges {
    /// The union of permissions that ascend by key.
    fn of<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut ranges: Vec<(_, End<Cow<'_, [u8]>>)> = Vec::new();
        for Permission { key, range_end, .. } in permissions {
            let end = match &range_end[..] {
                [] => End::Before([key, &b"\0"[..]].concat().into()),
                OPEN_END => End::Open,
                end => End::Before(end.into()),
            };
            match ranges.last_mut() {
                Some((_, last)) if End::Before(key[..].into()) <= *last => {
                    *last = end.max(last.clone());
                }
                _ => ranges.push((&key[..], end)),
            }
        }

        let mut packed = Self::default();
        for (key, end) in ranges {
            packed.push(key);
            if let End::Before(end) = end {
                packed.push(&end);
            }
        }
        packed
    }

    fn push(&mut self, bound: &[u8]) {
        self.bounds.push(self.keys.len()..self.keys.len() + bound.len());
        self.keys.extend_from_slice(bound);
    }

    /// The end of the range that holds `key`.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<End<&[u8]>> {
        // First keys and ends alternate, so an odd number of bounds up to `key` means that it is within a range.
        let passed = self.bounds.partition_point(|place| self.bound(place) <= key);
        if passed.is_multiple_of(2) {
            return None;
        }
        match self.bounds.get(passed) {
            Some(place) => Some(End::Before(self.bound(place))),
            None => Some(End::Open),
        }
    }

    fn bound(&self, place: &Range<usize>) -> &[u8] {
        &self.keys[place.clone()]
    }
}

/// The end of a request's range; `None` for a single key.
pub(crate) fn end_of(range_end: &[u8]) -> Option<End<&[u8]>> {
    match range_end {
        [] => None,
        OPEN_END => Some(End::Open),
        end => Some(End::Before(end)),
    }
}

/// A set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    permissions: Vec<Permission>,
    readable: Ranges,
    writable: Ranges,
}

impl Role {
    /// A role with these permissions. Permissions with the same key and end are merged into one, which allows what any
    /// of them does. Permissions with an empty range, which old versions of etcd accepted, allow nothing and are left
    /// out.
    #[must_use]
    pub fn new(mut permissions: Vec<Permission>) -> Self {
        permissions.retain(Permission::is_valid);
        permissions.sort_by(|a, b| a.range().cmp(&b.range()));
        permissions.dedup_by(|later, kept| {
            let is_same = later.range() == kept.range();
            if is_same && later.access != kept.access {
                kept.access = Access::ReadWrite;
            }
            is_same
        });

        let readable =
            Ranges::of(permissions.iter().filter(|permission| permission.access != Access::Write));
        let writable =
            Ranges::of(permissions.iter().filter(|permission| permission.access != Access::Read));
        Self { permissions, readable, writable }
    }

    /// The permissions, ascending by key and end.
    #[must_use]
    pub fn permissions(&self) -> &[Permission] {
        &self.permissions
    }

    pub(crate) fn readable(&self) -> &Ranges {
        &self.readable
    }

    pub(crate) fn writable(&self) -> &Ranges {
        &self.writable
    }
}
