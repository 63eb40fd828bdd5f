//! Logins, and the changes of users and roles.

use super::{Client, prefix_end};
use crate::pb;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

/// The refusals after which etcd's clients log in and repeat a call.
const NEEDS_LOGIN: [&str; 3] = [
    "etcdserver: user name is empty",
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
];

/// etcd's `READWRITE`.
const READ_WRITE: i32 = 2;

/// A user's name and password.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The name.
    pub name: String,
    /// The password.
    pub password: String,
}

impl Credentials {
    /// The user `name`, with a password that follows from the name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        Self { name: name.to_owned(), password: format!("password-of-{name}") }
    }
}

/// Keys from `key` up to `end`, which is not among them.
#[derive(Clone, Debug)]
pub struct KeyRange {
    /// The first key.
    pub key: String,
    /// The end; empty for `key` alone.
    pub end: String,
}

impl KeyRange {
    /// All keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &str) -> Self {
        Self { key: prefix.to_owned(), end: prefix_end(prefix) }
    }
}

/// A call of the `Auth` service that changes something. Each user has one role, of the same name, and the password of
/// [`Credentials::of`].
#[derive(Clone, Copy, Debug)]
pub enum UserChange<'a> {
    /// `AuthEnable`.
    Enable,
    /// `UserAdd`.
    AddUser(&'a str),
    /// `UserDelete`.
    DeleteUser(&'a str),
    /// `UserChangePassword`, to the same one. It ends the user's tokens.
    RenewPassword(&'a str),
    /// `UserGrantRole`.
    GrantRole(&'a str),
    /// `UserRevokeRole`.
    RevokeRole(&'a str),
    /// `RoleAdd`.
    AddRole(&'a str),
    /// `RoleDelete`.
    DeleteRole(&'a str),
    /// `RoleGrantPermission`, to read and write.
    GrantPermission(&'a str, &'a KeyRange),
    /// `RoleRevokePermission`.
    RevokePermission(&'a str, &'a KeyRange),
}

impl Client {
    /// This client as a user. If a call is refused for its token, or for the lack of one, the client logs in, and
    /// repeats the call once.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<Credentials>) -> Self {
        Self { credentials, ..self }
    }

    /// Logs in, and returns the token.
    ///
    /// # Errors
    /// The server's error.
    pub fn authenticate(&self, credentials: &Credentials) -> Result<String, Status> {
        let request = texts(&credentials.name, &credentials.password, "");
        let codec = ProstCodec::<_, pb::AuthResponse>::default();
        Ok(self.call_by("/etcdserverpb.Auth/Authenticate", request, codec, None)?.token)
    }

    /// Makes `call` with the present token, and with a new one if that is refused.
    pub(super) fn with_token<A>(
        &self,
        call: impl Fn(Option<&str>) -> Result<A, Status>,
    ) -> Result<A, Status> {
        let token = self.token.lock().clone();
        match (call(token.as_deref()), &self.credentials) {
            (Err(status), Some(credentials)) if NEEDS_LOGIN.contains(&status.message()) => {
                let token = self.authenticate(credentials)?;
                *self.token.lock() = Some(token.clone());
                call(Some(&token))
            }
            (answer, _) => answer,
        }
    }

    /// Makes a change, and returns the store's revision at its entry.
    ///
    /// # Errors
    /// The server's error.
    pub fn change_users(&self, change: UserChange<'_>) -> Result<i64, Status> {
        let with_password = |user| texts(user, &Credentials::of(user).password, "");
        let (path, request) = match change {
            UserChange::Enable => ("/etcdserverpb.Auth/AuthEnable", texts("", "", "")),
            UserChange::AddUser(user) => ("/etcdserverpb.Auth/UserAdd", with_password(user)),
            UserChange::DeleteUser(user) => ("/etcdserverpb.Auth/UserDelete", texts(user, "", "")),
            UserChange::RenewPassword(user) => {
                ("/etcdserverpb.Auth/UserChangePassword", with_password(user))
            }
            UserChange::GrantRole(user) => {
                ("/etcdserverpb.Auth/UserGrantRole", texts(user, user, ""))
            }
            UserChange::RevokeRole(user) => {
                ("/etcdserverpb.Auth/UserRevokeRole", texts(user, user, ""))
            }
            UserChange::AddRole(role) => ("/etcdserverpb.Auth/RoleAdd", texts(role, "", "")),
            UserChange::DeleteRole(role) => ("/etcdserverpb.Auth/RoleDelete", texts(role, "", "")),
            UserChange::RevokePermission(role, KeyRange { key, end }) => {
                ("/etcdserverpb.Auth/RoleRevokePermission", texts(role, key, end))
            }
            UserChange::GrantPermission(role, range) => {
                let KeyRange { key, end } = range.clone();
                let permission = Some(pb::Permission { access: READ_WRITE, key, range_end: end });
                let request = pb::GrantPermissionRequest { role: role.to_owned(), permission };
                return self.call("/etcdserverpb.Auth/RoleGrantPermission", request).map(revision);
            }
        };
        self.call(path, request).map(revision)
    }

    /// Adds the user `name`, who may read and write `ranges`. The user `root` may do everything.
    ///
    /// # Errors
    /// The server's error.
    pub fn add_user(&self, name: &str, ranges: &[KeyRange]) -> Result<(), Status> {
        UserChange::new_user(name, ranges).try_for_each(|it| self.change_users(it).map(drop))
    }
}

impl<'a> UserChange<'a> {
    /// The changes that add the user `name`, who may read and write `ranges`.
    pub fn new_user(name: &'a str, ranges: &'a [KeyRange]) -> impl Iterator<Item = Self> {
        let permissions = ranges.iter().map(move |range| Self::GrantPermission(name, range));
        let empty = [Self::AddUser(name), Self::AddRole(name), Self::GrantRole(name)];
        empty.into_iter().chain(permissions)
    }
}

/// Whether a call was refused for its caller, and so has no effect.
#[must_use]
pub fn is_denial(status: &Status) -> bool {
    status.code() == Code::PermissionDenied
        || status.message().starts_with("etcdserver: authentication failed")
        || NEEDS_LOGIN.contains(&status.message())
}

fn texts(first: &str, second: &str, third: &str) -> pb::AuthRequest {
    pb::AuthRequest { first: first.into(), second: second.into(), third: third.into() }
}

fn revision(answer: pb::AuthResponse) -> i64 {
    answer.header.unwrap_or_default().revision
}
