//! Checks that the member list and raft's configuration have the same ids in the same roles.

use std::collections::BTreeSet;

use crate::record::ConfState;
use crate::{Cluster, Configuration, ConfigurationError};

/// The members and raft's configuration differ. The cause is a bug in this crate or in the apply loop, never an
/// operator.
///
/// Stop the node and keep its log for a bug report. The node would otherwise serve with a membership that differs from
/// raft's. (etcd ran for years with members that only one of its two stores knew, etcd #20995.)
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "members and raft's configuration disagree: members only {members_only:x?}, raft only {raft_only:x?}, \
     in different roles {roles:x?}{}",
    invalid(.illegal.as_ref())
)]
pub struct Disagreement {
    /// Ids that only the member list has.
    pub members_only: Vec<u64>,
    /// Ids that only raft has.
    pub raft_only: Vec<u64>,
    /// Ids that both have, but in different roles.
    pub roles: Vec<u64>,
    /// What is wrong with raft's configuration itself, if anything.
    pub illegal: Option<ConfigurationError>,
}

impl Disagreement {
    /// A disagreement about these ids, with a configuration that is legal in itself.
    #[must_use]
    pub const fn new(members_only: Vec<u64>, raft_only: Vec<u64>, roles: Vec<u64>) -> Self {
        Self { members_only, raft_only, roles, illegal: None }
    }
}

fn invalid(error: Option<&ConfigurationError>) -> String {
    error.map(|error| format!("; {error}")).unwrap_or_default()
}

/// # Comparing with raft's configuration
impl Cluster {
    /// Checks that the members are those of raft's configuration, in the same roles.
    ///
    /// In a joint configuration, the members are compared with the incoming half. Outgoing voters that are to become
    /// learners count as learners, because the members have that role as soon as the joint change is applied.
    ///
    /// # Errors
    /// [`Disagreement`], with every id that differs.
    pub fn agrees_with(&self, conf: &ConfState) -> Result<(), Disagreement> {
        let no_difference = Disagreement::new(Vec::new(), Vec::new(), Vec::new());
        let raft = Configuration::from_conf_state(conf)
            .map_err(|error| Disagreement { illegal: Some(error), ..no_difference.clone() })?;
        let raft_learners = raft.learners() | raft.learners_next();
        let raft_all = raft.voters() | &raft_learners;

        let voters: BTreeSet<u64> = self.voters().map(|member| member.id).collect();
        let learners: BTreeSet<u64> = self.learners().map(|member| member.id).collect();
        let all = &voters | &learners;

        let voters_as_learners = &voters & &raft_learners;
        let learners_as_voters = &learners & raft.voters();
        let found = Disagreement {
            members_only: all.difference(&raft_all).copied().collect(),
            raft_only: raft_all.difference(&all).copied().collect(),
            roles: voters_as_learners.union(&learners_as_voters).copied().collect(),
            illegal: None,
        };
        if found == no_difference { Ok(()) } else { Err(found) }
    }
}
