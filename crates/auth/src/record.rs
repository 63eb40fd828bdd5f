//! Users and changes as protobuf. The messages here are the format: logs and snapshots hold them for ever.

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::table::Row;
use crate::users::{MAX_REVISION, RoleNames};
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
    /// A [`ChangeKind`]. It is not declared as one, because prost would read a missing field as the first kind.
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

/// The stored number of each variant of [`Change`].
#[derive(Clone, Copy, Debug, Enumeration)]
enum ChangeKind {
    Enable = 1,
    Disable = 2,
    AddUser = 3,
    DeleteUser = 4,
    ChangePassword = 5,
    GrantRole = 6,
    RevokeRole = 7,
    AddRole = 8,
    DeleteRole = 9,
    GrantPermission = 10,
    RevokePermission = 11,
    Login = 12,
}

const MALFORMED: DecodeError = DecodeError("it is malformed");
const MISNAMED: DecodeError = DecodeError("a name is empty, or occurs twice");

impl Users {
    /// The state as bytes, with the hashes of the passwords. Equal states give equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let &Self { is_enabled, revision, disabled_at, .. } = self;
        let users = self.users.records();
        let roles = self.roles.records();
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

        let mut all =
            Self { revision: record.revision, disabled_at: record.disabled_at, ..Self::default() };
        for role in record.roles {
            let RoleRecord { name, permissions } =
                RoleRecord::decode(role).map_err(|_| MALFORMED)?;
            let permissions = permissions.iter().map(PermissionRecord::read);
            let role = Role::new(permissions.collect::<Result<_, _>>()?);
            all.add_role(&name, role).map_err(|_| MISNAMED)?;
        }

        for user in record.users {
            let UserRecord { name, password, roles, created, password_since } =
                UserRecord::decode(user).map_err(|_| MALFORMED)?;
            let password = password.as_deref().map(PasswordHash::new);
            let user = User { password, roles: RoleNames::of(roles), created, password_since };
            all.add_user(&name, user).map_err(|_| MISNAMED)?;
        }

        if record.is_enabled {
            all.enable().map_err(|_| DecodeError("users are enabled without root"))?;
        }

        // Protobuf skips unknown fields, and a restriction of a newer version must not get lost so.
        if all.encode() != bytes {
            return Err(DecodeError("it has unknown or disordered fields"));
        }
        Ok(all)
    }
}

impl Change {
    /// The change as bytes, with its hash if it has one.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let record = match self {
            Self::Enable => ChangeRecord::new(ChangeKind::Enable),
            Self::Disable => ChangeRecord::new(ChangeKind::Disable),
            Self::AddUser { user, password } => ChangeRecord::new(ChangeKind::AddUser)
                .with_user(user)
                .with_hash(password.as_ref().map(PasswordHash::expose)),
            Self::DeleteUser { user } => ChangeRecord::new(ChangeKind::DeleteUser).with_user(user),
            Self::ChangePassword { user, password } => {
                ChangeRecord::new(ChangeKind::ChangePassword)
                    .with_user(user)
                    .with_hash(Some(password.expose()))
            }
            Self::GrantRole { user, role } => {
                ChangeRecord::new(ChangeKind::GrantRole).with_user(user).with_role(role)
            }
            Self::RevokeRole { user, role } => {
                ChangeRecord::new(ChangeKind::RevokeRole).with_user(user).with_role(role)
            }
            Self::AddRole { role } => ChangeRecord::new(ChangeKind::AddRole).with_role(role),
            Self::DeleteRole { role } => ChangeRecord::new(ChangeKind::DeleteRole).with_role(role),
            Self::GrantPermission { role, permission } => {
                ChangeRecord::new(ChangeKind::GrantPermission)
                    .with_role(role)
                    .with_permission(PermissionRecord::of(permission))
            }
            Self::RevokePermission { role, key, range_end } => {
                let range =
                    PermissionRecord { access: 0, key: key.clone(), range_end: range_end.clone() };
                ChangeRecord::new(ChangeKind::RevokePermission)
                    .with_role(role)
                    .with_permission(range)
            }
            Self::Login { token, issued } => ChangeRecord {
                issued: *issued,
                ..ChangeRecord::new(ChangeKind::Login).with_hash(Some(&token.0))
            },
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
        let kind = ChangeKind::try_from(kind.cast_signed())
            .map_err(|_| DecodeError("it is a change of an unknown kind"))?;
        let password = hash.as_deref().map(PasswordHash::new);

        Ok(match kind {
            ChangeKind::Enable => Self::Enable,
            ChangeKind::Disable => Self::Disable,
            ChangeKind::AddUser => Self::AddUser { user, password },
            ChangeKind::DeleteUser => Self::DeleteUser { user },
            ChangeKind::ChangePassword => {
                Self::ChangePassword { user, password: password.ok_or(MALFORMED)? }
            }
            ChangeKind::GrantRole => Self::GrantRole { user, role },
            ChangeKind::RevokeRole => Self::RevokeRole { user, role },
            ChangeKind::AddRole => Self::AddRole { role },
            ChangeKind::DeleteRole => Self::DeleteRole { role },
            ChangeKind::GrantPermission => {
                Self::GrantPermission { role, permission: permission.ok_or(MALFORMED)?.read()? }
            }
            ChangeKind::RevokePermission => {
                let Permission { key, range_end, .. } = permission.ok_or(MALFORMED)?.read()?;
                Self::RevokePermission { role, key, range_end }
            }
            ChangeKind::Login => {
                let token = hash.and_then(|hash| hash[..].try_into().ok()).ok_or(MALFORMED)?;
                Self::Login { token: TokenHash(token), issued }
            }
        })
    }
}

impl Row for User {
    const SEED: u64 = 1;

    fn record(&self, name: &str) -> Vec<u8> {
        let record = UserRecord {
            name: name.to_owned(),
            password: self.password.as_ref().map(|hash| hash.0.clone()),
            roles: self.roles().map(str::to_owned).collect(),
            created: self.created,
            password_since: self.password_since,
        };
        record.encode_to_vec()
    }

    fn bytes(&self) -> u64 {
        self.roles.bytes + self.password.as_ref().map_or(0, |hash| hash.0.len() as u64)
    }
}

impl Row for Role {
    const SEED: u64 = 2;

    fn record(&self, name: &str) -> Vec<u8> {
        let permissions = self.permissions().map(|it| PermissionRecord::of(&it)).collect();
        RoleRecord { name: name.to_owned(), permissions }.encode_to_vec()
    }

    fn bytes(&self) -> u64 {
        self.permission_bytes()
    }
}

impl ChangeRecord {
    fn new(kind: ChangeKind) -> Self {
        Self { kind: kind as u32, ..Self::default() }
    }

    fn with_user(self, user: &str) -> Self {
        Self { user: user.to_owned(), ..self }
    }

    fn with_role(self, role: &str) -> Self {
        Self { role: role.to_owned(), ..self }
    }

    fn with_hash(self, hash: Option<&[u8]>) -> Self {
        Self { hash: hash.map(Bytes::copy_from_slice), ..self }
    }

    fn with_permission(self, permission: PermissionRecord) -> Self {
        Self { permission: Some(permission), ..self }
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
