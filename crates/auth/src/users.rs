//! Users and roles, and the one place where they change. The rules are those of etcd's `server/auth/store.go`.

use bytes::Bytes;
use rpds::RedBlackTreeSetSync;

use crate::merged::MergedRoles;
use crate::table::{Table, item_bytes};
use crate::{AuthError, Change, Identity, PasswordHash, Permission, Role};

/// The name of the user that must exist before authentication can be enabled, and of the role that may do everything.
pub const ROOT: &str = "root";

/// The highest revision that is read. Twice as much still fits a generation, and no revision is that of certificates.
pub(crate) const MAX_REVISION: u64 = u64::MAX / 4;

/// The length of every hash of bcrypt.
const HASH_LEN: usize = 60;

/// A user's password and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub(crate) password: Option<PasswordHash>,
    pub(crate) roles: RoleNames,
    /// The revision that added the user.
    pub(crate) created: u64,
    /// The revision that set the password.
    pub(crate) password_since: u64,
}

impl User {
    /// The hash of the password; `None` for a user that can authenticate only with a certificate.
    #[must_use]
    pub const fn password(&self) -> Option<&PasswordHash> {
        self.password.as_ref()
    }

    /// The names of the user's roles, ascending.
    pub fn roles(&self) -> impl Iterator<Item = &str> {
        self.roles.names.iter().map(String::as_str)
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.roles.names.contains(role)
    }

    pub(crate) fn role_count(&self) -> usize {
        self.roles.names.size()
    }
}

/// The names of a user's roles. A copy takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoleNames {
    names: RedBlackTreeSetSync<String>,
    /// Their approximate memory.
    pub(crate) bytes: u64,
}

impl RoleNames {
    pub(crate) fn of(names: Vec<String>) -> Self {
        let mut all = Self::default();
        for name in names {
            all.insert(&name);
        }
        all
    }

    /// Returns whether the name is new.
    fn insert(&mut self, name: &str) -> bool {
        let is_new = !self.names.contains(name);
        if is_new {
            self.names.insert_mut(name.to_owned());
            self.bytes += item_bytes(name.len());
        }
        is_new
    }

    /// Returns whether the name was there.
    fn remove(&mut self, name: &str) -> bool {
        let was_there = self.names.remove_mut(name);
        if was_there {
            self.bytes -= item_bytes(name.len());
        }
        was_there
    }
}

/// All users and roles, and whether authentication is enabled. The default has no users or roles, and authentication is
/// disabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Users {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    /// The revision that disabled users last; 0 if none has.
    pub(crate) disabled_at: u64,
    pub(crate) users: Table<User>,
    pub(crate) roles: Table<Role>,
    pub(crate) merged: MergedRoles,
}

impl Default for Users {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: 1,
            disabled_at: 0,
            users: Table::default(),
            roles: Table::default(),
            merged: MergedRoles::default(),
        }
    }
}

impl Users {
    /// The users and roles of a backup, at its revision. Each user comes with its password and the names of its roles.
    ///
    /// # Errors
    /// A name is empty or occurs twice, or authentication is enabled without `root`, the only user who could change
    /// that.
    pub fn from_parts(
        is_enabled: bool,
        revision: u64,
        roles: impl IntoIterator<Item = (String, Role)>,
        users: impl IntoIterator<Item = (String, Option<PasswordHash>, Vec<String>)>,
    ) -> Result<Self, AuthError> {
        let revision = revision.clamp(1, MAX_REVISION / 2); // the rest is room for changes
        let mut all = Self { revision, ..Self::default() };
        for (name, role) in roles {
            all.add_role(&name, role)?;
        }
        for (name, password, roles) in users {
            let roles = RoleNames::of(roles);
            let user = User { password, roles, created: revision, password_since: revision };
            all.add_user(&name, user)?;
        }
        if is_enabled {
            all.enable()?;
        }
        Ok(all)
    }

    /// Whether authentication is enabled, so that callers are checked.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// The auth revision. It begins at 1, and rises with every change of a user or role. It also rises when
    /// authentication is disabled, but not when it is enabled.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// A number that rises with every change, including the enabling of authentication. As long as the number is
    /// unchanged, so are all rights.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.revision.wrapping_mul(2).wrapping_add(self.is_enabled as u64)
    }

    /// A hash of the whole state, to compare copies. It is 0 for the default.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let state = (self.generation() - 2) ^ self.disabled_at.rotate_left(32);
        let rows = self.users.digest().wrapping_add(self.roles.digest());
        rows.wrapping_add(state.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// The approximate memory of the users, roles and permissions, in bytes. This takes constant time.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.users.bytes() + self.roles.bytes()
    }

    /// The most that `change` adds to [`bytes`](Self::bytes), but for a new password's hash of the usual length. So
    /// it is 0 for a change that can take rights away, such as a grant that replaces a permission, and a limit never
    /// stands in the way of those.
    #[must_use]
    pub fn added_bytes(&self, change: &Change) -> u64 {
        match change {
            Change::AddUser { user, password } => {
                item_bytes(user.len() + password.as_ref().map_or(0, |hash| hash.expose().len()))
            }
            Change::ChangePassword { password, .. } => {
                password.expose().len().saturating_sub(HASH_LEN) as u64
            }
            Change::AddRole { role } | Change::GrantRole { role, .. } => item_bytes(role.len()),
            Change::GrantPermission { role, permission } => {
                let replaced = self.role(role).and_then(|role| role.access_to(permission));
                let len = permission.key.len() + permission.range_end.len();
                if replaced.is_some() { 0 } else { item_bytes(len) }
            }
            _ => 0,
        }
    }

    /// Whether `change` may take the access to a key from some user. If not, what was allowed before it still is,
    /// for valid credentials.
    #[must_use]
    pub fn may_restrict(&self, change: &Change) -> bool {
        match change {
            Change::Login { .. }
            | Change::AddUser { .. }
            | Change::ChangePassword { .. }
            | Change::AddRole { .. }
            | Change::GrantRole { .. } => false,
            Change::GrantPermission { role, permission } => {
                let replaced = self.role(role).and_then(|role| role.access_to(permission));
                replaced.is_some_and(|access| access != permission.access)
            }
            _ => true,
        }
    }

    /// The user with this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// The role with this name.
    #[must_use]
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// All users, ascending by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter()
    }

    /// All roles, ascending by name.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.roles.iter()
    }

    /// Applies a change, if `caller` is allowed to make it.
    ///
    /// # Errors
    /// After an error, the change has had no effect.
    pub fn apply(&mut self, caller: &Identity, change: &Change) -> Result<(), AuthError> {
        if let Change::Login { .. } = change {
            if !self.is_enabled {
                return Err(AuthError::NotEnabled);
            }
            return self.rights(caller).map(drop);
        }

        self.rights(caller)?.check_root()?; // judged when it is applied (U1)
        let next = self.revision + 1;
        let is_new_revision = self.change(change, next)?;
        if is_new_revision {
            self.revision = next;
            self.merged = MergedRoles::default();
        }
        Ok(())
    }

    /// Returns whether the change makes the revision `next`.
    fn change(&mut self, change: &Change, next: u64) -> Result<bool, AuthError> {
        let takes_root = match change {
            Change::DeleteUser { user: name } | Change::DeleteRole { role: name } => name == ROOT,
            Change::RevokeRole { user, role } => user == ROOT && role == ROOT,
            _ => false,
        };
        if self.is_enabled && takes_root {
            return Err(AuthError::InvalidManagement);
        }

        match change {
            Change::Login { .. } => return Ok(false),
            Change::Enable => return self.enable().map(|()| false),
            Change::Disable if !self.is_enabled => return Ok(false),
            Change::Disable => {
                self.is_enabled = false;
                self.disabled_at = next;
            }
            Change::AddUser { user: name, password } => {
                let user = User {
                    password: password.clone(),
                    roles: RoleNames::default(),
                    created: next,
                    password_since: next,
                };
                self.add_user(name, user)?;
            }
            Change::DeleteUser { user } => {
                self.existing_user(user)?;
                self.users.set(user, None);
            }
            Change::ChangePassword { user: name, password } => {
                let mut user = self.existing_user(name)?;
                user.password = user.password.map(|_| password.clone());
                self.users.set(name, Some(User { password_since: next, ..user }));
            }
            Change::GrantRole { user, role } => return self.grant_role(user, role),
            Change::RevokeRole { user, role } => self.revoke_role(user, role)?,
            Change::AddRole { role } => self.add_role(role, Role::default())?,
            Change::DeleteRole { role } => self.delete_role(role)?,
            Change::GrantPermission { role, permission } => {
                self.grant_permission(role, permission)?;
            }
            Change::RevokePermission { role, key, range_end } => {
                self.revoke_permission(role, key, range_end)?;
            }
        }
        Ok(true)
    }

    pub(crate) fn enable(&mut self) -> Result<(), AuthError> {
        let root = self.user(ROOT).ok_or(AuthError::NoRootUser)?;
        if !root.has_role(ROOT) {
            return Err(AuthError::NoRootRole);
        }
        self.is_enabled = true;
        Ok(())
    }

    pub(crate) fn add_user(&mut self, name: &str, user: User) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.user(name).is_some() {
            return Err(AuthError::UserExists);
        }
        self.users.set(name, Some(user));
        Ok(())
    }

    pub(crate) fn add_role(&mut self, name: &str, role: Role) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.role(name).is_some() {
            return Err(AuthError::RoleExists);
        }
        self.roles.set(name, Some(role));
        Ok(())
    }

    fn existing_user(&self, name: &str) -> Result<User, AuthError> {
        self.user(name).cloned().ok_or(AuthError::UserNotFound)
    }

    /// Returns whether the user did not have the role yet.
    fn grant_role(&mut self, name: &str, role: &str) -> Result<bool, AuthError> {
        let mut user = self.existing_user(name)?;
        if role != ROOT && self.role(role).is_none() {
            return Err(AuthError::RoleNotFound);
        }

        let is_new = user.roles.insert(role);
        if is_new {
            self.users.set(name, Some(user));
        }
        Ok(is_new)
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Result<(), AuthError> {
        let mut user = self.existing_user(name)?;
        if !user.roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }
        self.users.set(name, Some(user));
        Ok(())
    }

    fn delete_role(&mut self, role: &str) -> Result<(), AuthError> {
        self.role(role).ok_or(AuthError::RoleNotFound)?;
        self.roles.set(role, None);
        for name in self.users.names_where(|user| user.has_role(role)) {
            self.revoke_role(&name, role)?;
        }
        Ok(())
    }

    fn grant_permission(&mut self, name: &str, permission: &Permission) -> Result<(), AuthError> {
        if !permission.is_valid() {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.update(name, |role| role.grant(permission)).ok_or(AuthError::RoleNotFound)
    }

    fn revoke_permission(
        &mut self,
        name: &str,
        key: &Bytes,
        range_end: &Bytes,
    ) -> Result<(), AuthError> {
        match self.roles.update(name, |role| role.revoke(key, range_end)) {
            Some(true) => Ok(()),
            Some(false) => Err(AuthError::PermissionNotGranted),
            None => Err(AuthError::RoleNotFound),
        }
    }
}
