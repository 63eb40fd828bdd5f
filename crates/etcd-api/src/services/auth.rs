//! The service `Auth`: logins, and the changes and lists of users and roles.
//!
//! A change is judged when it is applied. Passwords are hashed before that, since salts differ between members.

use std::mem::take;

use base64::{Engine, engine::general_purpose::STANDARD};
use oarlock_etcd_proto::{authpb, etcdserverpb as pb};
use oarlock_kv::auth::{Access, AuthError, Change, Identity, PasswordHash, Permission, Users};
use tonic::Response;

use super::{Api, RpcResult};
use crate::{
    error::Error,
    node::Backend,
    users::Secret,
    validation::{Rules, Validated},
};

/// How often a login begins, if the user's credentials change while the password is verified.
const LOGIN_ATTEMPTS: usize = 3;

impl<B: Backend> Api<B> {
    pub(super) async fn authenticate(
        &self,
        validated: Validated<'_, pb::AuthenticateRequest>,
    ) -> RpcResult<pb::AuthenticateResponse> {
        let pb::AuthenticateRequest { name, password } = validated.request;
        let password = Secret::from(password);
        let address = validated.caller.peer().map(|peer| peer.address());
        let _slot = self.login_slots.acquire(address.map(|address| address.ip())).await?;

        for _ in 0..LOGIN_ATTEMPTS {
            match self.log_in(&name, password.clone()).await {
                Ok(token) => {
                    let header = self.header();
                    return Ok(Response::new(pb::AuthenticateResponse { header, token }));
                }
                Err(Error::Auth(AuthError::OldRevision | AuthError::PermissionDenied)) => {}
                Err(error) => {
                    // A name that no user has may be a password in the wrong place (U9).
                    let is_known = self.validator.users().users.user(&name).is_some();
                    self.refusals.note(if is_known { &name } else { "" }, address, &error);
                    return Err(error.into());
                }
            }
        }
        Err(Error::Auth(AuthError::OldRevision).into())
    }

    /// One attempt. It fails with `OldRevision` or `PermissionDenied` if the password or the user has ended meanwhile.
    async fn log_in(&self, name: &str, password: Secret) -> Result<String, Error> {
        self.backend.read_index().await?; // a member that lags would take a replaced password
        let users = self.backend.kv().users();
        if !users.is_enabled() {
            return Err(AuthError::NotEnabled.into());
        }

        let hash = users.user(name).map(|user| user.password().ok_or(Error::NoPasswordUser));
        if !self.passwords.verify(password, hash.transpose()?).await? {
            return Err(Error::AuthFailed);
        }

        // The token gets the latest revision, or an unrelated change during the wait would make a JWT old at once.
        let latest = self.backend.kv().users();
        if !latest.is_enabled() {
            return Err(AuthError::NotEnabled.into());
        }
        latest.rights(&Identity::from_parts(name, users.revision()))?;

        let identity = Identity::from_parts(name, latest.revision());
        let replicate = async |entry| {
            if self.backend.is_last_copy() {
                return Ok(()); // no other member has to know the token (S11)
            }
            self.backend.propose(entry).await.map(drop)
        };
        self.tokens.issue(replicate, &identity).await
    }

    pub(super) async fn auth_enable(
        &self,
        validated: Validated<'_, pb::AuthEnableRequest>,
    ) -> RpcResult<pb::AuthEnableResponse> {
        let header = self.change_users(validated.caller, Change::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    pub(super) async fn auth_disable(
        &self,
        validated: Validated<'_, pb::AuthDisableRequest>,
    ) -> RpcResult<pb::AuthDisableResponse> {
        let header = self.change_users(validated.caller, Change::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    pub(super) async fn auth_status(
        &self,
        validated: Validated<'_, pb::AuthStatusRequest>,
    ) -> RpcResult<pb::AuthStatusResponse> {
        let users = self.confirmed_users(&validated).await?;
        Ok(Response::new(pb::AuthStatusResponse {
            header: self.header(),
            enabled: users.is_enabled(),
            auth_revision: users.revision(),
        }))
    }

    /// Ignores `hashed_password`, as etcd does.
    pub(super) async fn user_add(
        &self,
        validated: Validated<'_, pb::AuthUserAddRequest>,
    ) -> RpcResult<pb::AuthUserAddResponse> {
        let pb::AuthUserAddRequest { name: user, password, options, .. } = validated.request;
        let password = Secret::from(password);
        let has_password = options.is_none_or(|options| !options.no_password);
        let password = if has_password { Some(self.passwords.hash(password).await?) } else { None };

        let header =
            self.change_users(validated.caller, Change::AddUser { user, password }).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    pub(super) async fn user_get(
        &self,
        validated: Validated<'_, pb::AuthUserGetRequest>,
    ) -> RpcResult<pb::AuthUserGetResponse> {
        let users = self.confirmed_users(&validated).await?;
        let user =
            users.user(&validated.request.name).ok_or(Error::Auth(AuthError::UserNotFound))?;
        let roles = user.roles().map(str::to_owned).collect();
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(), roles }))
    }

    pub(super) async fn user_list(
        &self,
        validated: Validated<'_, pb::AuthUserListRequest>,
    ) -> RpcResult<pb::AuthUserListResponse> {
        let all = self.confirmed_users(&validated).await?;
        let users = all.users().map(|(name, _)| name.to_owned()).collect();
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users }))
    }

    pub(super) async fn user_delete(
        &self,
        validated: Validated<'_, pb::AuthUserDeleteRequest>,
    ) -> RpcResult<pb::AuthUserDeleteResponse> {
        let change = Change::DeleteUser { user: validated.request.name };
        let header = self.change_users(validated.caller, change).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    /// As in etcd, an empty password means `hashed_password`. If that is empty too, no password fits any more.
    pub(super) async fn user_change_password(
        &self,
        mut validated: Validated<'_, pb::AuthUserChangePasswordRequest>,
    ) -> RpcResult<pb::AuthUserChangePasswordResponse> {
        let password = Secret::from(take(&mut validated.request.password));
        let password = if password.is_empty() {
            let hash = STANDARD.decode(&validated.request.hashed_password);
            PasswordHash::new(&hash.map_err(|_| Error::NoPasswordUser)?) // etcd's error for it
        } else {
            self.passwords.hash(password).await?
        };
        let change = Change::ChangePassword { user: validated.request.name, password };
        let header = self.change_users(validated.caller, change).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    pub(super) async fn user_grant_role(
        &self,
        validated: Validated<'_, pb::AuthUserGrantRoleRequest>,
    ) -> RpcResult<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = validated.request;
        let header = self.change_users(validated.caller, Change::GrantRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    pub(super) async fn user_revoke_role(
        &self,
        validated: Validated<'_, pb::AuthUserRevokeRoleRequest>,
    ) -> RpcResult<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name: user, role } = validated.request;
        let header = self.change_users(validated.caller, Change::RevokeRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    pub(super) async fn role_add(
        &self,
        validated: Validated<'_, pb::AuthRoleAddRequest>,
    ) -> RpcResult<pb::AuthRoleAddResponse> {
        let change = Change::AddRole { role: validated.request.name };
        let header = self.change_users(validated.caller, change).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    pub(super) async fn role_get(
        &self,
        validated: Validated<'_, pb::AuthRoleGetRequest>,
    ) -> RpcResult<pb::AuthRoleGetResponse> {
        let users = self.confirmed_users(&validated).await?;
        let role =
            users.role(&validated.request.role).ok_or(Error::Auth(AuthError::RoleNotFound))?;
        let perm = role.permissions().map(|permission| authpb::Permission {
            perm_type: permission.access as i32,
            key: permission.key.clone(),
            range_end: permission.range_end.clone(),
        });
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(), perm: perm.collect() }))
    }

    pub(super) async fn role_list(
        &self,
        validated: Validated<'_, pb::AuthRoleListRequest>,
    ) -> RpcResult<pb::AuthRoleListResponse> {
        let users = self.confirmed_users(&validated).await?;
        let roles = users.roles().map(|(name, _)| name.to_owned()).collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles }))
    }

    pub(super) async fn role_delete(
        &self,
        validated: Validated<'_, pb::AuthRoleDeleteRequest>,
    ) -> RpcResult<pb::AuthRoleDeleteResponse> {
        let change = Change::DeleteRole { role: validated.request.role };
        let header = self.change_users(validated.caller, change).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    pub(super) async fn role_grant_permission(
        &self,
        validated: Validated<'_, pb::AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<pb::AuthRoleGrantPermissionResponse> {
        let pb::AuthRoleGrantPermissionRequest { name: role, perm } = validated.request;
        let permission = perm.and_then(|perm| {
            Some(Permission::new(Access::from_number(perm.perm_type)?, perm.key, perm.range_end))
        });
        let permission = permission.ok_or(Error::PermissionNotGiven)?;
        let change = Change::GrantPermission { role, permission };
        let header = self.change_users(validated.caller, change).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    pub(super) async fn role_revoke_permission(
        &self,
        validated: Validated<'_, pb::AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<pb::AuthRoleRevokePermissionResponse> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = validated.request;
        let change = Change::RevokePermission { role, key, range_end };
        let header = self.change_users(validated.caller, change).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }

    /// The users for a linearizable read, if the caller still has the right to it.
    async fn confirmed_users<R: Rules + Sync>(
        &self,
        validated: &Validated<'_, R>,
    ) -> Result<Users, Error> {
        self.confirm(validated).await?;
        Ok(self.backend.kv().users())
    }
}
