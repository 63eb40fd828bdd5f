//! The roles of a user that has many, merged so that a check need not search each one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use crate::ranges::Layer;

/// This many roles are searched one by one. As many of a user's largest layers stay out of a union, or each user of a
/// large role would hold a copy of it.
pub(crate) const FEW_ROLES: usize = 8;

/// The merged roles by user. It is a cache, which copies of one state share, and which any change replaces.
#[derive(Clone, Default)]
pub(crate) struct MergedRoles(Arc<RwLock<BTreeMap<Arc<str>, Arc<UserLayers>>>>);

impl MergedRoles {
    /// The layers of `user`. `layers` lists them if they are not known.
    pub(crate) fn of_user(
        &self,
        user: &str,
        layers: impl FnOnce() -> Vec<Arc<Layer>>,
    ) -> Arc<UserLayers> {
        if let Some(known) = self.0.read().unwrap_or_else(PoisonError::into_inner).get(user) {
            return Arc::clone(known);
        }

        let made = Arc::new(UserLayers::new(layers()));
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

/// The layers of all roles of one user.
///
/// They are merged once searching them has taken about as long as that does. So changes that alternate with checks
/// never cost much more than the searches would.
pub(crate) struct UserLayers {
    /// The largest first.
    separate: Vec<Arc<Layer>>,
    /// The searches after which the layers are merged.
    price: usize,
    searches: AtomicUsize,
    merged: OnceLock<Vec<Arc<Layer>>>,
}

impl UserLayers {
    fn new(mut separate: Vec<Arc<Layer>>) -> Self {
        separate.sort_unstable_by_key(|layer| Reverse(layer.size()));
        let price = separate.iter().skip(FEW_ROLES).map(|layer| layer.size()).sum();
        Self { separate, price, searches: AtomicUsize::new(0), merged: OnceLock::new() }
    }

    /// The layers, for one search of each.
    pub(crate) fn to_search(&self) -> &[Arc<Layer>] {
        let is_early = || self.searches.fetch_add(self.separate.len(), Relaxed) < self.price;
        if self.merged.get().is_none() && is_early() {
            return &self.separate;
        }

        self.merged.get_or_init(|| {
            let (largest, rest) = self.separate.split_at(FEW_ROLES.min(self.separate.len()));
            [largest, &[Arc::new(Layer::union(rest))]].concat()
        })
    }
}
