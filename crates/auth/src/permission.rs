//! Permissions on ranges of keys, and the roles that hold them.

use std::fmt;

use bytes::Bytes;

use crate::table::item_bytes;
use crate::tree::{End, OPEN_END, Tree};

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
}

/// A set of permissions.
#[derive(Clone, Default)]
pub struct Role {
    permissions: Tree,
    len: usize,
    bytes: u64,
}

impl Role {
    /// A role with these permissions. Permissions with the same key and end are merged into one, which allows what any
    /// of them does. Permissions with an empty range, which old versions of etcd accepted, allow nothing and are left
    /// out.
    #[must_use]
    pub fn new(permissions: Vec<Permission>) -> Self {
        let mut role = Self::default();
        for permission in permissions.into_iter().filter(Permission::is_valid) {
            role.widen(permission);
        }
        role
    }

    /// The permissions, ascending by key and end.
    pub fn permissions(&self) -> impl Iterator<Item = Permission> {
        self.permissions.iter().cloned()
    }

    /// The access that was granted to exactly the range of `permission`.
    pub(crate) fn access_to(&self, permission: &Permission) -> Option<Access> {
        self.permissions.get((&permission.key, &permission.range_end))
    }

    /// See [`Tree::reach`].
    pub(crate) fn reach<'a>(&'a self, access: Access, key: &'a [u8]) -> End<'a> {
        self.permissions.reach(access, key)
    }

    /// Adds `permission`, in place of one with the same range.
    pub(crate) fn grant(&mut self, permission: &Permission) {
        let is_new = self.permissions.insert(permission.clone());
        if is_new {
            self.len += 1;
            self.bytes += item_bytes(permission.key.len() + permission.range_end.len());
        }
    }

    /// Adds `permission`, and keeps what one with the same range allows.
    pub(crate) fn widen(&mut self, mut permission: Permission) {
        if self.access_to(&permission).is_some_and(|access| access != permission.access) {
            permission.access = Access::ReadWrite;
        }
        self.grant(&permission);
    }

    /// Removes the permission with this range. Returns whether there was one.
    pub(crate) fn revoke(&mut self, key: &Bytes, range_end: &Bytes) -> bool {
        let was_granted = self.permissions.remove((key, range_end));
        if was_granted {
            self.len -= 1;
            self.bytes -= item_bytes(key.len() + range_end.len());
        }
        was_granted
    }

    pub(crate) const fn permission_count(&self) -> usize {
        self.len
    }

    pub(crate) const fn permission_bytes(&self) -> u64 {
        self.bytes
    }
}

impl PartialEq for Role {
    fn eq(&self, other: &Self) -> bool {
        self.permissions.iter().eq(other.permissions.iter())
    }
}

impl Eq for Role {}

impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.permissions()).finish()
    }
}
