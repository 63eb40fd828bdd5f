//! Who a caller is, and what it may do.

use std::cell::LazyCell;
use std::sync::Arc;

use crate::merged::FEW_ROLES;
use crate::tree::{End, end_of};
use crate::{Access, AuthError, Permission, ROOT, Role, User, Users};

/// A check that goes from one role to another more often than this looks for shortcuts, and then leaves one.
const FEW_STEPS: usize = 8;

/// The caller of a request, after its credentials were verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// A caller without credentials.
    #[default]
    Anonymous,
    /// The server's own work, such as the expiry of a lease. It may do everything.
    Server,
    /// A user.
    User {
        /// The user's name, which is not empty.
        name: Arc<str>,
        /// The [revision](Users::revision) at which the credentials were verified. They are not valid for a later user
        /// of the same name, or after the password has changed.
        revision: u64,
    },
}

impl Identity {
    /// The identity of whichever user has this name, now or later. A certificate names a user in this way.
    #[must_use]
    pub fn by_name(name: &str) -> Self {
        if name.is_empty() { Self::Anonymous } else { Self::from_parts(name, u64::MAX) }
    }

    /// The identity with these [parts](Self::parts).
    #[must_use]
    pub fn from_parts(name: &str, revision: u64) -> Self {
        match (name, revision) {
            ("", u64::MAX) => Self::Server,
            ("", _) => Self::Anonymous,
            _ => Self::User { name: name.into(), revision },
        }
    }

    /// A name and a revision, to store or send the identity. Both are empty for an anonymous caller.
    #[must_use]
    pub fn parts(&self) -> (&str, u64) {
        match self {
            Self::Anonymous => ("", 0),
            Self::Server => ("", u64::MAX),
            Self::User { name, .. } if name.is_empty() => ("", 0), // never the server
            Self::User { name, revision } => (name, *revision),
        }
    }
}

/// What one caller may do, from [`Users::rights`].
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a> {
    users: &'a Users,
    /// The user with its name; `None` for a caller that may do everything.
    user: Option<(&'a str, &'a User)>,
}

impl Users {
    /// The rights of a caller for a new request. While authentication is disabled, every caller has all rights.
    ///
    /// # Errors
    /// [`AuthError::UserEmpty`] for an anonymous caller, [`PermissionDenied`](AuthError::PermissionDenied) for an
    /// unknown user, and [`OldRevision`](AuthError::OldRevision) for credentials that are no longer valid.
    pub fn rights(&self, caller: &Identity) -> Result<Rights<'_>, AuthError> {
        self.rights_since(caller, |user| user.password_since.max(self.disabled_at))
    }

    /// The rights of a caller for work that it has begun earlier, such as a watch. These rights survive a change of the
    /// password, but not the deletion of the user.
    ///
    /// # Errors
    /// As for [`rights`](Self::rights); a later user of the same name counts as unknown.
    pub fn continued_rights(&self, caller: &Identity) -> Result<Rights<'_>, AuthError> {
        self.rights_since(caller, |user| user.created).map_err(|error| match error {
            AuthError::OldRevision => AuthError::PermissionDenied,
            other => other,
        })
    }

    fn rights_since(
        &self,
        caller: &Identity,
        since: impl Fn(&User) -> u64,
    ) -> Result<Rights<'_>, AuthError> {
        let user = match caller {
            _ if !self.is_enabled => None,
            Identity::Server => None,
            Identity::Anonymous => return Err(AuthError::UserEmpty),
            Identity::User { name, revision } => {
                let (name, user) = self.users.get_named(name).ok_or(AuthError::PermissionDenied)?;
                if *revision < since(user) {
                    return Err(AuthError::OldRevision); // credentials end with their password (U2)
                }
                (!user.has_role(ROOT)).then_some((name, user))
            }
        };
        Ok(Rights { users: self, user })
    }
}

impl Rights<'_> {
    /// Whether the caller may do everything.
    #[must_use]
    pub const fn is_root(&self) -> bool {
        self.user.is_none()
    }

    /// Succeeds if the caller may do everything.
    ///
    /// # Errors
    /// [`AuthError::PermissionDenied`].
    pub const fn check_root(&self) -> Result<(), AuthError> {
        if self.is_root() { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Whether the caller has this role, or may do everything.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        self.user.is_none_or(|(_, user)| user.has_role(role))
    }

    /// Succeeds if the caller's roles together allow `access` to a range: to `key` alone if `range_end` is empty, and
    /// to all keys from `key` on if that is `\0`. An empty range needs access to `key`.
    ///
    /// # Errors
    /// [`AuthError::PermissionDenied`].
    pub fn check(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), AuthError> {
        let covers = |access| self.covers(access, key, end_of(range_end));
        let is_allowed = match access {
            Access::ReadWrite => covers(Access::Read) && covers(Access::Write),
            Access::Read | Access::Write => covers(access),
        };
        if is_allowed { Ok(()) } else { Err(AuthError::PermissionDenied) }
    }

    /// Whether the roles together allow reading, or writing, from `key` to `end`.
    fn covers(&self, access: Access, key: &[u8], end: Option<End<'_>>) -> bool {
        let Some((name, user)) = self.user else { return true };
        let roles = || user.roles().filter_map(|role| self.users.role(role));
        let merged =
            LazyCell::new(|| self.users.merged.of_user(name, || roles().cloned().collect()));

        let walk = Walk { access, end };
        let (from, outcome) = if user.role_count() <= FEW_ROLES {
            walk.go(roles, key, FEW_STEPS)
        } else {
            walk.go(|| merged.to_search().iter(), key, FEW_STEPS)
        };
        if let Some(is_covered) = outcome {
            return is_covered;
        }

        let shortcuts = merged.shortcuts();
        let with_shortcuts = || merged.to_search().iter().chain([&shortcuts]);
        let (further, outcome) = walk.go(with_shortcuts, from, FEW_STEPS);
        if let Some(is_covered) = outcome {
            return is_covered;
        }

        let (to, outcome) = walk.go(with_shortcuts, further, usize::MAX);
        merged.add_shortcut(Permission::new(access, from, to));
        outcome == Some(true)
    }
}

/// A walk along the keys that some roles allow, towards the end of a request's range.
#[derive(Clone, Copy)]
struct Walk<'a> {
    access: Access,
    end: Option<End<'a>>,
}

impl Walk<'_> {
    /// Goes from `key` to the furthest end that any of the `roles` reaches from there, and on from that end, at most
    /// `steps` times. Returns where it has stopped, and whether the range is covered, if that is known by then.
    fn go<'a, Roles: Iterator<Item = &'a Role>>(
        self,
        roles: impl Fn() -> Roles,
        mut key: &'a [u8],
        steps: usize,
    ) -> (&'a [u8], Option<bool>) {
        for _ in 0..steps {
            let furthest = roles().map(|role| role.reach(self.access, key)).max();
            match furthest.filter(|reached| *reached > End::Before(key)) {
                None => return (key, Some(false)),
                Some(End::Before(reached)) if self.end > Some(End::Before(reached)) => {
                    key = reached;
                }
                Some(_) => return (key, Some(true)),
            }
        }
        (key, None)
    }
}
