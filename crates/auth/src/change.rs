//! The changes of users and roles.

use std::fmt;

use bytes::Bytes;

use crate::Permission;

/// A change of users and roles, as it is stored in the log. All but [`Login`](Self::Login) need the role `root` while
/// authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each field is the name of a user or role, or says what it is")]
pub enum Change {
    /// Enables authentication: from now on, callers are checked.
    Enable,
    /// Disables authentication: callers are no longer checked, and all credentials become invalid. Users and roles
    /// stay.
    Disable,
    /// Adds a user. A user without a password can authenticate only with a certificate.
    AddUser { user: String, password: Option<PasswordHash> },
    /// Deletes a user.
    DeleteUser { user: String },
    /// Replaces a password, which invalidates the user's credentials. A user without a password stays without one.
    ChangePassword { user: String, password: PasswordHash },
    /// Gives a role to a user. The role `root` need not exist.
    GrantRole { user: String, role: String },
    /// Revokes a role from a user.
    RevokeRole { user: String, role: String },
    /// Adds a role without permissions.
    AddRole { role: String },
    /// Deletes a role, and revokes it from all users.
    DeleteRole { role: String },
    /// Adds a permission, or replaces the access of the one with the same key and end.
    GrantPermission { role: String, permission: Permission },
    /// Removes the permission with exactly this key and end.
    RevokePermission { role: String, key: Bytes, range_end: Bytes },
    /// Changes nothing, and succeeds if the caller's credentials are still valid. The owner of the log then admits the
    /// token, unless `issued`, the time of its issue in seconds since 1970, shows that the entry is only being
    /// replayed.
    Login { token: TokenHash, issued: u64 },
}

/// A password's hash, such as bcrypt's text. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash(pub(crate) Bytes);

impl PasswordHash {
    /// A copy of these bytes.
    #[must_use]
    pub fn new(hash: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(hash))
    }

    /// The bytes, to verify a password or to write a backup.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

/// A token's hash, such as its SHA-256. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TokenHash(pub [u8; 32]);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(..)")
    }
}

/// The most characters of a name, and bytes of a key, that a line shows.
const MAX_SHOWN: usize = 200;

/// One line for people, without hashes. Names and keys are quoted, escaped and shortened.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable => f.write_str("enable users"),
            Self::Disable => f.write_str("disable users"),
            Self::AddUser { user, .. } => write!(f, "add user {}", name(user)),
            Self::DeleteUser { user } => write!(f, "delete user {}", name(user)),
            Self::ChangePassword { user, .. } => {
                write!(f, "change the password of user {}", name(user))
            }
            Self::GrantRole { user, role } => {
                write!(f, "grant role {} to user {}", name(role), name(user))
            }
            Self::RevokeRole { user, role } => {
                write!(f, "revoke role {} from user {}", name(role), name(user))
            }
            Self::AddRole { role } => write!(f, "add role {}", name(role)),
            Self::DeleteRole { role } => write!(f, "delete role {}", name(role)),
            Self::GrantPermission { role, permission: Permission { access, key, range_end } } => {
                write!(f, "grant {access:?} on {} to role {}", range(key, range_end), name(role))
            }
            Self::RevokePermission { role, key, range_end } => {
                write!(f, "revoke {} from role {}", range(key, range_end), name(role))
            }
            Self::Login { .. } => f.write_str("log in"),
        }
    }
}

fn name(text: &str) -> String {
    match text.char_indices().nth(MAX_SHOWN) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

fn range(key: &[u8], end: &[u8]) -> String {
    let shown = |key: &[u8]| match key.split_at_checked(MAX_SHOWN) {
        Some((start, [_, ..])) => format!("\"{}\"...", start.escape_ascii()),
        _ => format!("\"{}\"", key.escape_ascii()),
    };
    if end.is_empty() { shown(key) } else { format!("{} to {}", shown(key), shown(end)) }
}
