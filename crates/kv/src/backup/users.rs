//! Users and roles as etcd's buckets hold them (`api/authpb/auth.proto`, `server/storage/schema/auth.go`).

use std::io;

use bytes::Bytes;
use oarlock_auth::{Access, PasswordHash, Permission, Role, Users};
use prost::Message;

use super::{BackupError, bolt::Writer, schema};

#[derive(Message)]
#[prost(skip_debug)]
pub(super) struct UserEntry {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) password: Vec<u8>,
    #[prost(string, repeated, tag = "3")]
    pub(super) roles: Vec<String>,
    /// Missing for a user that etcd 3.3 or earlier added.
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<UserOptions>,
}

#[derive(Message)]
pub(super) struct UserOptions {
    #[prost(bool, tag = "1")]
    no_password: bool,
}

#[derive(Message)]
pub(super) struct RoleEntry {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) permissions: Vec<PermissionEntry>,
}

#[derive(Message)]
pub(super) struct PermissionEntry {
    #[prost(int32, tag = "1")]
    pub(super) access: i32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) range_end: Bytes,
}

/// Writes the three buckets. They are empty if no user or role was ever added.
pub(super) fn write(writer: &mut Writer<'_>, users: &Users) -> io::Result<()> {
    if *users != Users::default() {
        writer.put(schema::AUTH_ENABLED, &[users.is_enabled().into()])?;
        writer.put(schema::AUTH_REVISION, &users.revision().to_be_bytes())?;
    }
    writer.end_bucket(schema::AUTH)?;

    for (name, role) in users.roles() {
        let permissions = role.permissions().map(|permission| PermissionEntry {
            access: permission.access as i32,
            key: permission.key.clone(),
            range_end: permission.range_end.clone(),
        });
        let entry = RoleEntry { name: name.to_owned(), permissions: permissions.collect() };
        writer.put(name.as_bytes(), &entry.encode_to_vec())?;
    }
    writer.end_bucket(schema::ROLES)?;

    for (name, user) in users.users() {
        let entry = UserEntry {
            name: name.to_owned(),
            password: user.password().map_or_else(Vec::new, |hash| hash.expose().to_vec()),
            roles: user.roles().map(str::to_owned).collect(),
            options: Some(UserOptions { no_password: user.password().is_none() }),
        };
        writer.put(name.as_bytes(), &entry.encode_to_vec())?;
    }
    writer.end_bucket(schema::USERS)
}

/// The users and roles that were read so far.
#[derive(Default)]
pub(super) struct UsersLoader {
    is_enabled: bool,
    revision: u64,
    roles: Vec<(String, Role)>,
    users: Vec<(String, Option<PasswordHash>, Vec<String>)>,
    /// The permissions that allow nothing, which are left out.
    pub(super) void_permissions: u64,
}

impl UsersLoader {
    pub(super) fn setting(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        match (key, value) {
            (schema::AUTH_ENABLED, [flag @ (0 | 1)]) => self.is_enabled = *flag == 1,
            (schema::AUTH_ENABLED, _) => return Err("users are neither enabled nor disabled"),
            (schema::AUTH_REVISION, _) => {
                let bytes = value.try_into().map_err(|_| "a revision has another form")?;
                self.revision = u64::from_be_bytes(bytes);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn role(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let entry = RoleEntry::decode(value).ok().filter(|role| is_named(&role.name, key));
        let RoleEntry { name, permissions } =
            entry.ok_or("it is not a role of this name, in UTF-8")?;

        let valid = permissions.iter().filter_map(|PermissionEntry { access, key, range_end }| {
            Some(Permission::new(Access::from_number(*access)?, key, range_end))
        });
        let valid: Vec<_> = valid.filter(Permission::is_valid).collect();
        self.void_permissions += (permissions.len() - valid.len()) as u64;
        self.roles.push((name, Role::new(valid)));
        Ok(())
    }

    pub(super) fn user(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let entry = UserEntry::decode(value).ok().filter(|user| is_named(&user.name, key));
        let UserEntry { name, password, roles, options } =
            entry.ok_or("it is not a user of this name, in UTF-8")?;
        let has_password = !options.is_some_and(|options| options.no_password);
        self.users.push((name, has_password.then(|| PasswordHash::new(&password)), roles));
        Ok(())
    }

    /// `None` if there are no users and no roles, so that the store needs no higher level.
    pub(super) fn finish(self) -> Result<Option<Users>, BackupError> {
        let Self { is_enabled, revision, roles, users, .. } = self;
        if !is_enabled && roles.is_empty() && users.is_empty() {
            return Ok(None);
        }
        // The names are the keys of their buckets, so none is empty or occurs twice.
        let what = "users are enabled without the user root and its role";
        let without_root = BackupError::Contradiction { bucket: schema::AUTH, entry: 0, what };
        Users::from_parts(is_enabled, revision, roles, users).map(Some).or(Err(without_root))
    }
}

fn is_named(name: &str, key: &[u8]) -> bool {
    !key.is_empty() && name.as_bytes() == key
}
