//! Users and changes as protobuf. The messages here are the format: logs and snapshots hold them for ever.

use bytes::Bytes;
use prost::Message;

use crate::table::Row;
use crate::users::MAX_REVISION;
use crate::{Access, Change, DecodeError, PasswordHash, Permission, Role, TokenHash, User, Users};

#[derive(Message)]
#[prost(skip_debug)]
struct UsersRecord {
    #[prost(bool, tag = "1")]
    is_enabled: bool,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(uint64, tag = "3")]
    disabled_at: u64,
    /// Each is a [`UserRecord`].
    #[prost(bytes = "bytes", repeated, tag = "4")]
    users: Vec<Bytes>,
    /// Each is a [`RoleRecord`].
    #[prost(bytes = "bytes", repeated, tag = "5")]
    roles: Vec<Bytes>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct UserRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "bytes", optional, tag = "2")]
    password: Option<Bytes>,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(uint64, tag = "4")]
    created: u64,
    #[prost(uint64, tag = "5")]
    password_since: u64,
}

#[derive(Message)]
struct RoleRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<PermissionRecord>,
}

#[derive(Message)]
struct PermissionRecord {
    #[prost(int32, tag = "1")]
    access: i32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    range_end: Bytes,
}

#[derive(Message)]
#[prost(skip_debug)]
struct ChangeRecord {
    /// From 1, in the order of the variants of [`Change`].
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    user: String,
    #[prost(string, tag = "3")]
    role: String,
    /// Of a password or a token.
    #[prost(bytes = "bytes", optional, tag = "4")]
    hash: Option<Bytes>,
    #[prost(message, optional, tag = "5")]
    permission: Option<PermissionRecord>,
    #[prost(uint64, tag = "6")]
    issued: u64,
}

const MALFORMED: DecodeError = DecodeError("it is malformed");

impl Users {
    /// The state as bytes, with the hashes of the passwords. Equal states give equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let &Self { is_enabled, revision, disabled_at, .. } = self;
        let (users, roles) = (self.users.records(), self.roles.records());
        UsersRecord { is_enabled, revision, disabled_at, users, roles }.encode_to_vec()
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// The bytes do not describe a state that changes can lead to, or are not encoded as this version encodes them.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let record = UsersRecord::decode(bytes).map_err(|_| MALFORMED)?;
        if !(1..=MAX_REVISION).contains(&record.revision) {
            return Err(DecodeError("its revision is impossible"));
        }
        let mut all = Self::default();
        (all.revision, all.disabled_at) = (record.revision, record.disabled_at);
        let misnamed = |_| DecodeError("a name is empty, or occurs twice");
        for role in record.roles {
            let RoleRecord { name, permissions } =
                RoleRecord::decode(role).map_err(|_| MALFORMED)?;
            let permissions = permissions.iter().map(PermissionRecord::read);
            all.add_role(&name, Role::new(permissions.collect::<Result<_, _>>()?))
                .map_err(misnamed)?;
        }
        for user in record.users {
            let UserRecord { name, password, roles, created, password_since } =
                UserRecord::decode(user).map_err(|_| MALFORMED)?;
            let password = password.as_deref().map(PasswordHash::new);
            let user =
                User { password, roles: roles.into_iter().collect(), created, password_since };
            all.add_user(&name, user).map_err(misnamed)?;
        }

        if record.is_enabled {
            all.enable().map_err(|_| DecodeError("users are enabled without root"))?;
        }

        // Protobuf skips unknown fields, and a restriction of a newer version must not get lost so.
        if all.encode() == bytes {
            Ok(all)
        } else {
            Err(DecodeError("it has unknown or disordered fields"))
        }
    }
}

impl Change {
    /// The change as bytes, with its hash if it has one.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let record = |kind, user: &str, role: &str| ChangeRecord {
            kind,
            user: user.to_owned(),
            role: role.to_owned(),
            ..ChangeRecord::default()
        };
        let hash = |hash: &[u8]| Bytes::copy_from_slice(hash);
        let record = match self {
            Self::Enable => record(1, "", ""),
            Self::Disable => record(2, "", ""),
            Self::AddUser { user, password } => ChangeRecord {
                hash: password.as_ref().map(|it| hash(&it.0)),
                ..record(3, user, "")
            },
            Self::DeleteUser { user } => record(4, user, ""),
            Self::ChangePassword { user, password } => {
                ChangeRecord { hash: Some(hash(&password.0)), ..record(5, user, "") }
            }
            Self::GrantRole { user, role } => record(6, user, role),
            Self::RevokeRole { user, role } => record(7, user, role),
            Self::AddRole { role } => record(8, "", role),
            Self::DeleteRole { role } => record(9, "", role),
            Self::GrantPermission { role, permission } => ChangeRecord {
                permission: Some(PermissionRecord::of(permission)),
                ..record(10, "", role)
            },
            Self::RevokePermission { role, key, range_end } => {
                let range =
                    PermissionRecord { access: 0, key: key.clone(), range_end: range_end.clone() };
                ChangeRecord { permission: Some(range), ..record(11, "", role) }
            }
            Self::Login { token, issued } => {
                ChangeRecord { hash: Some(hash(&token.0)), issued: *issued, ..record(12, "", "") }
            }
        };
        record.encode_to_vec()
    }

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// The bytes are damaged, or hold a change of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let ChangeRecord { kind, user, role, hash, permission, issued } =
            ChangeRecord::decode(bytes).map_err(|_| MALFORMED)?;
        let password = hash.as_deref().map(PasswordHash::new);
        let permission = || permission.as_ref().ok_or(MALFORMED)?.read();
        Ok(match kind {
            1 => Self::Enable,
            2 => Self::Disable,
            3 => Self::AddUser { user, password },
            4 => Self::DeleteUser { user },
            5 => Self::ChangePassword { user, password: password.ok_or(MALFORMED)? },
            6 => Self::GrantRole { user, role },
            7 => Self::RevokeRole { user, role },
            8 => Self::AddRole { role },
            9 => Self::DeleteRole { role },
            10 => Self::GrantPermission { role, permission: permission()? },
            11 => {
                let Permission { key, range_end, .. } = permission()?;
                Self::RevokePermission { role, key, range_end }
            }
            12 => {
                let token = hash.and_then(|hash| hash[..].try_into().ok()).ok_or(MALFORMED)?;
                Self::Login { token: TokenHash(token), issued }
            }
            _ => return Err(DecodeError("it is a change of an unknown kind")),
        })
    }
}

impl Row for User {
    const SEED: u64 = 1;

    fn record(&self, name: &str) -> Vec<u8> {
        let record = UserRecord {
            name: name.to_owned(),
            password: self.password.as_ref().map(|hash| hash.0.clone()),
            roles: self.roles.iter().cloned().collect(),
            created: self.created,
            password_since: self.password_since,
        };
        record.encode_to_vec()
    }
}

impl Row for Role {
    const SEED: u64 = 2;

    fn record(&self, name: &str) -> Vec<u8> {
        let permissions = self.permissions().iter().map(PermissionRecord::of).collect();
        RoleRecord { name: name.to_owned(), permissions }.encode_to_vec()
    }
}

impl PermissionRecord {
    fn of(Permission { access, key, range_end }: &Permission) -> Self {
        Self { access: *access as i32, key: key.clone(), range_end: range_end.clone() }
    }

    fn read(&self) -> Result<Permission, DecodeError> {
        let access = Access::from_number(self.access).ok_or(DecodeError("an access is unknown"))?;
        Ok(Permission::new(access, &self.key, &self.range_end))
    }
}
