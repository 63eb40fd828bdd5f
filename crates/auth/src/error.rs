//! Why a caller or a change is refused, and why bytes cannot be read.

/// Why a request has no effect. The texts are those of etcd's `rpctypes`, which clients compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuthError {
    /// The caller has no credentials, or a new user has no name.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// The caller lacks the permission. Grant it to one of the caller's roles.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The caller's credentials were invalidated by a later change. Log in again.
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    /// The caller tried to log in while authentication is disabled. Continue without a token.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    /// Enabling authentication needs the user `root`.
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    /// Enabling authentication needs the user `root` to have the role `root`.
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    /// The change would take `root` away while authentication is enabled, or grants an empty range.
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    /// Another user has this name.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// No user has this name.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// A new role has no name.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// Another role has this name.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// No role has this name.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// The user does not have the role that is to be revoked.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role has no permission with exactly this key and end.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
}

/// The bytes are damaged, or a newer version wrote them. The error quotes none of the bytes, since they may hold a
/// hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the record of users and roles cannot be read: {0}")]
pub struct DecodeError(pub(crate) &'static str);
