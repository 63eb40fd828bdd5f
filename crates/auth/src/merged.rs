//! The roles of a user, merged so that a check need not search each one, or go back and forth between them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use crate::Role;

/// This many roles are searched one by one. As many of a user's largest roles stay out of a union, or each user of a
/// large role would hold a copy of it.
pub(crate) const FEW_ROLES: usize = 8;

/// A check that has gone from one role to another this often may merge all roles, however few or large they are.
pub(crate) const FEW_STEPS: usize = 8;

/// The merged roles by user. It is a cache, which copies of one state share, and which any change replaces.
#[derive(Clone, Default)]
pub(crate) struct MergedRoles(Arc<RwLock<BTreeMap<Arc<str>, Arc<UserRoles>>>>);

impl MergedRoles {
    /// The roles of `user`. `roles` lists them if they are not known.
    pub(crate) fn of_user(&self, user: &str, roles: impl FnOnce() -> Vec<Role>) -> Arc<UserRoles> {
        if let Some(known) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(user) {
            return Arc::clone(known);
        }

        let made = Arc::new(UserRoles::new(roles()));
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(all.entry(user.into()).or_insert(made))
    }
}

/// A cache is no part of the state.
impl PartialEq for MergedRoles {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for MergedRoles {}

impl fmt::Debug for MergedRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MergedRoles")
    }
}

/// All roles of one user.
pub(crate) struct UserRoles {
    /// The largest first.
    separate: Vec<Role>,
    of_small: Union,
    of_all: Union,
}

impl UserRoles {
    fn new(mut separate: Vec<Role>) -> Self {
        separate.sort_unstable_by_key(|role| Reverse(role.permission_count()));
        Self {
            of_small: Union::new(&separate, FEW_ROLES),
            of_all: Union::new(&separate, 0),
            separate,
        }
    }

    /// The roles to search in a check that has taken `steps` steps so far.
    pub(crate) fn to_search(&self, steps: usize) -> &[Role] {
        let separate = &self.separate[..];
        let roles = self.of_small.get_or_pay(separate, separate.len()).unwrap_or(separate);
        if steps < FEW_STEPS {
            return roles;
        }
        self.of_all.get_or_pay(separate, roles.len()).unwrap_or(roles)
    }
}

/// The largest roles of a user, and one that allows what all the others do.
///
/// It is made once searching has taken about as long as that does. So changes that alternate with checks never cost
/// much more than the searches would.
struct Union {
    /// The number of roles that stay separate.
    largest: usize,
    /// The searches after which it is made.
    price: usize,
    searches: AtomicUsize,
    roles: OnceLock<Vec<Role>>,
}

impl Union {
    fn new(roles: &[Role], largest: usize) -> Self {
        let price = roles.iter().skip(largest).map(Role::permission_count).sum();
        Self { largest, price, searches: AtomicUsize::new(0), roles: OnceLock::new() }
    }

    /// The union of `separate`, if its price is paid. Otherwise counts the `searches` that the caller makes instead.
    fn get_or_pay(&self, separate: &[Role], searches: usize) -> Option<&[Role]> {
        if self.roles.get().is_none() && self.searches.fetch_add(searches, Relaxed) < self.price {
            return None;
        }

        Some(self.roles.get_or_init(|| {
            let (largest, rest) = separate.split_at(self.largest.min(separate.len()));
            [largest, &[Role::new(rest.iter().flat_map(Role::permissions).collect())]].concat()
        }))
    }
}
