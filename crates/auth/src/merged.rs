//! The roles of a user, merged so that a check need not search each one, or go back and forth between them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use crate::{Permission, Role};

/// This many roles are searched one by one. As many of a user's largest roles stay out of a union, or each user of a
/// large role would hold a copy of it.
pub(crate) const FEW_ROLES: usize = 8;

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
///
/// The small ones are merged once searching them has taken about as long as that does. So changes that alternate with
/// checks never cost much more than the searches would.
pub(crate) struct UserRoles {
    /// The largest first.
    separate: Vec<Role>,
    /// The searches after which the roles are merged.
    price: usize,
    searches: AtomicUsize,
    merged: OnceLock<Vec<Role>>,
    /// Ranges that the roles allow only together, and that a check has crossed in many steps.
    shortcuts: RwLock<Role>,
}

impl UserRoles {
    fn new(mut separate: Vec<Role>) -> Self {
        separate.sort_unstable_by_key(|role| Reverse(role.permission_count()));
        let price = separate.iter().skip(FEW_ROLES).map(Role::permission_count).sum();
        Self {
            separate,
            price,
            searches: AtomicUsize::new(0),
            merged: OnceLock::new(),
            shortcuts: Default::default(),
        }
    }

    /// The roles, for one search of each.
    pub(crate) fn to_search(&self) -> &[Role] {
        let is_early = || self.searches.fetch_add(self.separate.len(), Relaxed) < self.price;
        if self.merged.get().is_none() && is_early() {
            return &self.separate;
        }

        self.merged.get_or_init(|| {
            let (largest, rest) = self.separate.split_at(FEW_ROLES.min(self.separate.len()));
            [largest, &[Role::new(rest.iter().flat_map(Role::permissions).collect())]].concat()
        })
    }

    pub(crate) fn shortcuts(&self) -> Role {
        self.shortcuts.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn add_shortcut(&self, allowed: Permission) {
        self.shortcuts.write().unwrap_or_else(PoisonError::into_inner).widen(allowed);
    }
}
