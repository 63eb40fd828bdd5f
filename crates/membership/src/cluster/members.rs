//! Looks up the members of a cluster.

use std::collections::BTreeSet;

use crate::{Cluster, Member};

/// # Reading the members
impl Cluster {
    /// The cluster's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The members, ascending by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> + Clone {
        self.members.values().map(Box::as_ref)
    }

    /// The members that vote, ascending by id.
    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members().filter(|member| !member.is_learner)
    }

    /// The members that do not vote, ascending by id.
    pub fn learners(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members().filter(|member| member.is_learner)
    }

    /// The member with this id.
    #[must_use]
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id).map(Box::as_ref)
    }

    /// The first member with this name. Members choose their own names, so two can have the same.
    #[must_use]
    pub fn member_by_name(&self, name: &str) -> Option<&Member> {
        self.members().find(|member| member.name == name)
    }

    /// The member that has this peer URL.
    #[must_use]
    pub fn member_by_peer_url(&self, url: &str) -> Option<&Member> {
        self.members()
            .find(|member| member.peer_urls.iter().any(|known| crate::same_url(known, url)))
    }

    /// Whether a member with this id was removed for good.
    #[must_use]
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Whether this id is a member, or was one and is [removed](Self::is_removed).
    #[must_use]
    pub fn has_listed(&self, id: u64) -> bool {
        self.member(id).is_some() || self.is_removed(id)
    }

    /// The ids of members that were removed for good.
    #[must_use]
    pub fn removed(&self) -> &BTreeSet<u64> {
        &self.removed
    }

    /// How many learners the cluster allows at a time, unless a change carries its own limit.
    #[must_use]
    pub fn max_learners(&self) -> u64 {
        self.max_learners
    }
}
