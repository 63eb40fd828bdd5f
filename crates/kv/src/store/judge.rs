//! Judges an entry by the users and roles at its place in the log, before it is applied.

use std::{collections::BTreeMap, sync::Arc};

use oarlock_auth::{Access, AuthError, Change, Identity, Rights, Users};
use parking_lot::Mutex;

use crate::{
    Answer, Checkpoint, Level, Refusal, Rejection, Reply, Store,
    id::Id,
    pb::{TxnRequest, command::Op, request_op::Request},
    rights::{self, both_branches},
};

/// The keys of a lease that are checked anew each time. So the many leases with few keys take no memory here.
const FEW_KEYS: usize = 8;

/// What an entry of the log holds, for [`Store::apply_entry`].
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The caller of the request. The owner of the log has verified the credentials; the store checks the permissions.
    pub caller: Identity,
    /// What is to be done.
    pub action: Action,
}

/// What an [`Entry`] does.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A command on keys, leases or alarms.
    Op(Op),
    /// A change of users and roles. Propose it only at [`Level::Users`]: earlier versions stop at its entry.
    Users(Change),
    /// The remaining time of leases, from [`Level::LeaseCheckpoints`] on. A checkpoint is accepted even during an
    /// alarm, because renewals wait for it.
    Checkpoint(Checkpoint),
}

/// Whether a user may write all keys of a lease, by lease and user. Without it, attaching `n` keys would take `n`
/// squared checks.
///
/// It is a cache: no outcome depends on it, and no image holds it. Readers fill it too, since renewals write nothing.
#[derive(Debug, Default)]
pub(crate) struct LeaseAccessCache(Mutex<BTreeMap<i64, BTreeMap<Arc<str>, LeaseAccess>>>);

#[derive(Clone, Copy, Debug)]
enum LeaseAccess {
    Allowed,
    /// The keys with lower ids are allowed, and the others are not checked yet.
    AllowedBelow(Id),
    /// This key was in the way. It may have left the lease since.
    DeniedBy(Id),
}

impl LeaseAccess {
    /// The id of the next key that has to be checked, unless one was denied.
    fn next_key(self) -> Result<Option<Id>, AuthError> {
        match self {
            Self::Allowed => Ok(None),
            Self::AllowedBelow(next) => Ok(Some(next)),
            Self::DeniedBy(_) => Err(AuthError::PermissionDenied),
        }
    }
}

impl LeaseAccessCache {
    /// Notes that the key `id` with this name was attached to `lease`, by any caller.
    pub(crate) fn attached(&mut self, users: &Users, lease: i64, id: Id, name: &[u8]) {
        for (user, access) in self.0.get_mut().get_mut(&lease).into_iter().flatten() {
            let user = Identity::User { name: Arc::clone(user), revision: u64::MAX };
            let verdict =
                users.rights(&user).and_then(|rights| rights.check(Access::Write, name, &[]));
            if verdict.is_err() {
                *access = LeaseAccess::DeniedBy(id);
            }
        }
    }

    pub(crate) fn ended(&mut self, lease: i64) {
        self.0.get_mut().remove(&lease);
    }
}

impl Store {
    /// The users and roles.
    #[must_use]
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Carries out `entry`, if the present users and roles allow its caller to do so. A change of users or roles is
    /// answered with [`Reply::Done`].
    ///
    /// A command needs the [rights] of its request. A command that revokes a lease, or puts a key with a lease in any
    /// branch, also needs write permission for every key that is attached to that lease.
    ///
    /// # Errors
    /// After an error, the entry has had no effect. If the store's level is too low for the action, the error is
    /// [`Refusal::LevelTooLow`].
    pub fn apply_entry(&mut self, entry: &Entry, answer: Answer) -> Result<Reply, Rejection> {
        match &entry.action {
            Action::Op(op) => {
                self.judge(&entry.caller, op)?;
                Ok(self.apply(op, answer)?)
            }
            Action::Users(_) if self.level < Level::Users => Err(Refusal::LevelTooLow.into()),
            Action::Users(change) => {
                // A cached denial is checked again whenever it is used, so new rights outdate nothing.
                let may_restrict = self.users.may_restrict(change);
                self.users.apply(&entry.caller, change)?;
                if may_restrict {
                    self.lease_access = LeaseAccessCache::default();
                }
                Ok(Reply::Done(self.revision))
            }
            Action::Checkpoint(_) if self.level < Level::LeaseCheckpoints => {
                Err(Refusal::LevelTooLow.into())
            }
            Action::Checkpoint(checkpoint) => {
                if !self.users.rights(&entry.caller)?.is_root() {
                    return Err(AuthError::PermissionDenied.into());
                }
                self.leases.record(checkpoint);
                Ok(Reply::Done(self.revision))
            }
        }
    }

    fn judge(&self, caller: &Identity, op: &Op) -> Result<(), AuthError> {
        let rights = self.users.rights(caller)?;
        let Identity::User { name, .. } = caller else { return Ok(()) };
        if rights.is_root() {
            return Ok(());
        }
        rights::op(&rights, op)?;

        for lease in leases_of(op) {
            self.check_writable(name, &rights, lease, Id::MIN, usize::MAX)?;
        }
        Ok(())
    }

    /// Checks the access to `count` keys of `lease`, from the id `from` on. Returns the id of the next one.
    pub(crate) fn check_lease_keys(
        &self,
        caller: &Identity,
        lease: i64,
        access: Access,
        from: Id,
        count: usize,
    ) -> Result<Option<Id>, AuthError> {
        let rights = self.users.rights(caller)?;
        let Identity::User { name, .. } = caller else { return Ok(None) };
        if rights.is_root() {
            return Ok(None);
        }

        if access == Access::Write {
            return self.check_writable(name, &rights, lease, from, count);
        }
        self.scan_lease(&rights, access, lease, from, count).next_key()
    }

    /// As [`check_lease_keys`](Self::check_lease_keys) for writes, with the cache.
    fn check_writable(
        &self,
        user: &Arc<str>,
        rights: &Rights<'_>,
        lease: i64,
        from: Id,
        count: usize,
    ) -> Result<Option<Id>, AuthError> {
        let checked = match self.cached_access(user, rights, lease) {
            Some(LeaseAccess::AllowedBelow(next)) => next,
            Some(known) => return known.next_key(),
            None => Id::MIN,
        };
        let access = self.scan_lease(rights, Access::Write, lease, from.max(checked), count);

        // If the rights have changed since the caller's last piece, nothing is known of the keys before `from`.
        let has_many_keys = self.leases.keys(lease, Id::MIN).nth(FEW_KEYS).is_some();
        if has_many_keys && from <= checked {
            self.lease_access.0.lock().entry(lease).or_default().insert(Arc::clone(user), access);
        }
        access.next_key()
    }

    fn cached_access(&self, user: &str, rights: &Rights<'_>, lease: i64) -> Option<LeaseAccess> {
        let access = *self.lease_access.0.lock().get(&lease)?.get(user)?;
        let LeaseAccess::DeniedBy(key) = access else { return Some(access) };
        // Another key may have the id by now.
        let is_attached = self.leases.keys(lease, key).next() == Some(key);
        (is_attached && !self.allows(rights, Access::Write, key)).then_some(access)
    }

    fn scan_lease(
        &self,
        rights: &Rights<'_>,
        access: Access,
        lease: i64,
        from: Id,
        count: usize,
    ) -> LeaseAccess {
        let mut keys = self.leases.keys(lease, from);
        match keys.by_ref().take(count).find(|key| !self.allows(rights, access, *key)) {
            Some(denied) => LeaseAccess::DeniedBy(denied),
            None => keys.next().map_or(LeaseAccess::Allowed, LeaseAccess::AllowedBelow),
        }
    }

    fn allows(&self, rights: &Rights<'_>, access: Access, key: Id) -> bool {
        #[cfg(test)]
        tests::CHECKS.set(tests::CHECKS.get() + 1);
        rights.check(access, &self.table.keys[key].name, &[]).is_ok()
    }
}

/// The leases whose keys `op` has to be allowed to write, each once.
fn leases_of(op: &Op) -> Vec<i64> {
    fn gather(txn: &TxnRequest, leases: &mut Vec<i64>) {
        for operation in both_branches(txn) {
            match operation {
                Request::RequestPut(put) if put.lease != 0 => leases.push(put.lease),
                Request::RequestTxn(nested) => gather(nested, leases),
                _ => {}
            }
        }
    }

    let mut leases = Vec::new();
    match op {
        Op::Put(put) if put.lease != 0 => leases.push(put.lease),
        Op::Revoke(revoke) => leases.push(revoke.id),
        Op::Txn(txn) => gather(txn, &mut leases),
        _ => {}
    }
    leases.sort_unstable();
    leases.dedup();
    leases
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use oarlock_auth::{Permission, Role};

    use super::*;
    use crate::{
        Shared,
        pb::{Grant, PutRequest, Revoke},
    };

    thread_local! {
        /// How many keys of leases were checked.
        pub(super) static CHECKS: Cell<usize> = const { Cell::new(0) };
    }

    /// Two users take turns, and their keys lie in two ranges. Each put is checked before it is applied, too.
    #[test]
    fn the_checks_for_attaching_keys_to_one_lease_do_not_grow_with_them() {
        let role = Role::new(vec![
            Permission::new(Access::Write, "a", "b"),
            Permission::new(Access::Write, "x", "y"),
        ]);
        let users = [("root", "root"), ("ann", "own"), ("bob", "own")];
        let users = users.map(|(user, role)| (user.to_owned(), None, vec![role.to_owned()]));
        let mut store = Store::new(Level::Users);
        store.users =
            Users::from_parts(true, 1, [("own".to_owned(), role)], users).expect("root is there");
        let shared = Shared::new(store, 0);
        let apply = |user, op| {
            let entry = Entry { caller: Identity::by_name(user), action: Action::Op(op) };
            shared.apply_entry(&entry, Answer::Unwanted).is_ok()
        };
        let put =
            |key: String| Op::Put(PutRequest { key: key.into(), lease: 1, ..Default::default() });
        assert!(apply("ann", Op::Grant(Grant { id: 1, ttl: 9 })));
        for number in 0..1000 {
            for (user, prefix) in [("ann", "a"), ("bob", "x")] {
                assert_eq!(shared.check_lease(&Identity::by_name(user), 1, Access::Write), Ok(()));
                assert!(apply(user, put(format!("{prefix}{number}"))));
            }
        }
        let allowed = CHECKS.take();
        assert!(allowed < 200, "{allowed} checks for 2,000 puts");

        // Only the first renewal after a change checks the keys, and only if the change may have taken rights away.
        let role = || "other".to_owned();
        let permission = Permission::new(Access::Write, "m", "n");
        for (change, checks) in [
            (Change::AddRole { role: role() }, 0),
            (Change::GrantPermission { role: role(), permission }, 0),
            (Change::GrantRole { user: "ann".to_owned(), role: role() }, 0),
            (Change::DeleteRole { role: role() }, 2000),
        ] {
            let entry = Entry { caller: Identity::by_name("root"), action: Action::Users(change) };
            shared.apply_entry(&entry, Answer::Unwanted).expect("root changes roles");
            for _ in 0..10 {
                assert_eq!(shared.check_lease(&Identity::by_name("ann"), 1, Access::Write), Ok(()));
            }
            assert_eq!(CHECKS.take(), checks, "{entry:?}");
        }

        assert!(apply("root", put("foreign".to_owned())));
        assert!((0..1000).all(|_| !apply("ann", put("a".to_owned()))));
        assert_eq!(CHECKS.take(), 1000, "one check for each refusal");
        assert!(apply("root", Op::Revoke(Revoke { id: 1 })));
        assert!(
            shared.with(|store| store.lease_access.0.lock().is_empty()),
            "cached results outlive their lease"
        );
    }
}
