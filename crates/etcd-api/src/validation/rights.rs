//! Who a caller is, and whether it may make a request (U3).

use std::sync::Arc;

use oarlock_kv::{
    Shared,
    auth::{AuthError, Identity, Rights, Users},
};
use parking_lot::Mutex;

use super::{Caller, MemberState, Rules, Validator};
use crate::error::Error;

/// The users and roles at one time.
#[derive(Debug)]
pub(crate) struct KnownUsers {
    /// See [`Shared::users_generation`].
    pub(crate) generation: u64,
    pub(crate) users: Users,
}

/// The newest [`KnownUsers`], so that a request takes the store's lock only after they have changed.
pub(super) struct UsersCache(Mutex<Arc<KnownUsers>>);

impl UsersCache {
    pub(super) fn new(store: &Shared) -> Self {
        Self(Mutex::new(read(store)))
    }

    fn get(&self, store: &Shared) -> Arc<KnownUsers> {
        let known = Arc::clone(&self.0.lock());
        if known.generation == store.users_generation() {
            return known;
        }
        let known = read(store);
        *self.0.lock() = Arc::clone(&known);
        known
    }
}

/// The generation comes first: users that are newer than it are only read once more.
fn read(store: &Shared) -> Arc<KnownUsers> {
    Arc::new(KnownUsers { generation: store.users_generation(), users: store.users() })
}

/// A caller's identity together with the enabled users, as the [`Rules`] of its request see it.
pub(crate) struct Principal<'a> {
    identity: Result<&'a Identity, Error>,
    users: &'a Users,
}

impl Principal<'_> {
    /// The rights of a valid user.
    pub(super) fn user(&self) -> Result<Rights<'_>, Error> {
        Ok(self.users.rights(self.identity.clone()?)?)
    }

    /// Succeeds for a user with the role `root`.
    pub(super) fn root(&self) -> Result<(), Error> {
        match self.user() {
            // etcd's answer to a certificate with an unknown name.
            Err(Error::Auth(AuthError::PermissionDenied)) => Err(AuthError::UserNotFound.into()),
            rights => Ok(rights?.check_root()?),
        }
    }

    /// Succeeds for every caller. Its identity is kept all the same, for the requests that follow from this one.
    #[expect(clippy::unnecessary_wraps, clippy::unused_self)]
    pub(super) const fn anybody(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Whether the caller is the valid user `name`.
    pub(super) fn is(&self, name: &str) -> bool {
        self.user().is_ok()
            && self.identity.as_ref().is_ok_and(|identity| identity.parts().0 == name)
    }
}

impl Validator {
    /// The users as this member has applied them.
    pub(crate) fn users(&self) -> Arc<KnownUsers> {
        self.users.get(&self.store)
    }

    /// Checks the rights of `caller` for `request`.
    pub(crate) fn authorize(
        &self,
        users: &Users,
        caller: &Caller,
        request: &impl Rules,
    ) -> Result<(), Error> {
        if !users.is_enabled() {
            return Ok(());
        }
        request.authorize(&Principal { identity: self.identify(users, caller), users })
    }

    /// Checks a validated read once more, if the users have changed since `generation`. Call it after the state was
    /// read, which may be newer than the validation (U4).
    pub(crate) fn authorize_again(
        &self,
        generation: u64,
        caller: &Caller,
        request: &impl Rules,
    ) -> Result<(), Error> {
        if generation == self.store.users_generation() {
            return Ok(());
        }
        self.authorize(&self.users().users, caller, request)
            .inspect_err(|error| self.note(caller, error))
    }

    /// The rights with which the watches of `caller` go on (U5).
    pub(crate) fn continued_rights<'a>(
        &self,
        users: &'a Users,
        caller: &Caller,
    ) -> Result<Rights<'a>, Error> {
        let identity =
            if users.is_enabled() { self.identify(users, caller)? } else { &Identity::Anonymous };
        Ok(users.continued_rights(identity)?)
    }

    /// A token outranks a certificate, and a bad one is never replaced by it. The first identity that is found stays,
    /// so that a stream or a wait for a lock outlives its token.
    fn identify<'a>(&self, users: &Users, caller: &'a Caller) -> Result<&'a Identity, Error> {
        if let Some(known) = caller.identity.get() {
            return Ok(known);
        }

        let certified = caller.peer().and_then(|peer| peer.certificate_name());
        let identity = match (&caller.token, certified) {
            (Some(token), _) => self.access.tokens.identify(token.bytes(), users)?,
            (None, Some(name)) if self.access.config.names_from_certificates => {
                Identity::by_name(name)
            }
            (None, _) => Identity::Anonymous,
        };
        if let Some(notes) = &caller.notes {
            notes.user.get_or_init(|| identity.clone());
        }
        Ok(caller.identity.get_or_init(|| identity))
    }

    /// Whether finding out who `caller` is takes the check of a signature.
    pub(crate) fn must_verify(&self, member: &MemberState, caller: &Caller) -> bool {
        let token = caller.token.as_ref().filter(|_| member.users.users.is_enabled());
        token.is_some_and(|token| self.access.tokens.must_verify(token.bytes()))
    }

    /// Counts and logs `error`, if it is about the caller's credentials or rights.
    pub(crate) fn note(&self, caller: &Caller, error: &Error) {
        if is_about_caller(error) {
            let address = caller.peer().map(|peer| peer.address());
            self.access.refusals.note(caller.identity().parts().0, address, error);
        }
    }
}

/// Whether `error` refuses a caller, and not its request.
pub(crate) const fn is_about_caller(error: &Error) -> bool {
    use AuthError::{OldRevision, PermissionDenied, UserEmpty};
    matches!(
        error,
        Error::InvalidToken(_) | Error::Auth(UserEmpty | PermissionDenied | OldRevision)
    )
}
