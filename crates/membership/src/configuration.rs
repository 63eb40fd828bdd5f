//! Raft's configuration and raft's rules for changing it. This module knows only ids, not URLs or removed members.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::record::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, RecordError,
};

/// Raft's configuration as sets, with raft's own rules for changing it (Raft thesis, chapter 4; the `confchange`
/// module of raft-rs and of etcd's raft).
///
/// The configuration in raft-rs is the authoritative one. This type computes the same configuration where raft-rs is
/// not available: in tools, before the node starts, and to know the effect of an entry before it is proposed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Configuration {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    voters_outgoing: BTreeSet<u64>,
    learners_next: BTreeSet<u64>,
    auto_leave: bool,
}

/// Why a configuration is illegal, or a change to it is.
///
/// raft-rs refuses the same changes on every member, so a refused entry has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigurationError {
    /// No voter would be left.
    #[error("no voter would be left")]
    NoVoters,
    /// A node would be voter and learner at once.
    #[error("{id:x} is both voter and learner")]
    VoterAndLearner {
        /// The node with both roles.
        id: u64,
    },
    /// A node is to become a learner when the joint configuration is left, but is not an outgoing voter.
    #[error("{id:x} waits to become a learner but is not an outgoing voter")]
    StrayLearnerNext {
        /// The node that is not an outgoing voter.
        id: u64,
    },
    /// Auto-leave is set although the configuration is not joint.
    #[error("a configuration that is not joint cannot be left")]
    NotJoint,
    /// The configuration is joint. It must be left before another change. Retry the change after that.
    #[error("a joint configuration must be left first")]
    AlreadyJoint,
    /// A joint change needs a configuration with voters.
    #[error("an empty configuration cannot become joint")]
    EmptyToJoint,
    /// No node can have id 0.
    #[error("0 is nobody's id")]
    ZeroId,
    /// The record has a number that this version does not know.
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl Configuration {
    /// The configuration that a record describes. An empty record is the empty configuration, before the first member.
    ///
    /// # Errors
    /// If the record breaks a rule of raft. raft-rs refuses to start with such a record, and panics on some of them.
    pub fn from_conf_state(state: &ConfState) -> Result<Self, ConfigurationError> {
        let configuration = Self {
            voters: state.voters.iter().copied().collect(),
            learners: state.learners.iter().copied().collect(),
            voters_outgoing: state.voters_outgoing.iter().copied().collect(),
            learners_next: state.learners_next.iter().copied().collect(),
            auto_leave: state.auto_leave,
        };
        configuration.check()?;
        Ok(configuration)
    }

    /// The record of this configuration, every list ascending.
    #[must_use]
    pub fn to_conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.iter().copied().collect(),
            learners: self.learners.iter().copied().collect(),
            voters_outgoing: self.voters_outgoing.iter().copied().collect(),
            learners_next: self.learners_next.iter().copied().collect(),
            auto_leave: self.auto_leave,
        }
    }

    /// The voters; in a joint configuration, the incoming ones.
    #[must_use]
    pub fn voters(&self) -> &BTreeSet<u64> {
        &self.voters
    }

    /// The members that do not vote.
    #[must_use]
    pub fn learners(&self) -> &BTreeSet<u64> {
        &self.learners
    }

    /// The voters of the outgoing half of a joint configuration.
    #[must_use]
    pub fn voters_outgoing(&self) -> &BTreeSet<u64> {
        &self.voters_outgoing
    }

    /// The outgoing voters that become learners when the joint configuration is left.
    #[must_use]
    pub fn learners_next(&self) -> &BTreeSet<u64> {
        &self.learners_next
    }

    /// Whether the leader leaves the joint configuration automatically.
    #[must_use]
    pub fn auto_leave(&self) -> bool {
        self.auto_leave
    }

    /// Whether the configuration is joint, so that two majorities must agree.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Whether the node has any role. In a joint configuration it has one until neither half needs it.
    #[must_use]
    pub fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id)
            || self.learners.contains(&id)
            || self.voters_outgoing.contains(&id)
            || self.learners_next.contains(&id)
    }

    /// The ids of all nodes in any role, ascending, as etcd's `getIDs` computes them.
    #[must_use]
    pub fn ids(&self) -> BTreeSet<u64> {
        let all = [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next];
        all.into_iter().flatten().copied().collect()
    }

    /// The configuration after `change`. `self` is not changed.
    ///
    /// # Errors
    /// If raft would refuse the change.
    pub fn changed(&self, change: &ConfChangeV2) -> Result<Self, ConfigurationError> {
        let mut next = self.clone();
        if change.leaves_joint() {
            next.leave()?;
        } else if let Some(auto_leave) = joint(change)? {
            next.enter(auto_leave, &change.changes)?;
        } else if self.is_joint() {
            return Err(ConfigurationError::AlreadyJoint);
        } else {
            next.apply_steps(&change.changes)?;
        }
        next.check()?;
        Ok(next)
    }

    fn enter(
        &mut self,
        auto_leave: bool,
        steps: &[ConfChangeSingle],
    ) -> Result<(), ConfigurationError> {
        if self.is_joint() {
            return Err(ConfigurationError::AlreadyJoint);
        }
        if self.voters.is_empty() {
            return Err(ConfigurationError::EmptyToJoint);
        }
        self.voters_outgoing.clone_from(&self.voters);
        self.auto_leave = auto_leave;
        self.apply_steps(steps)
    }

    fn leave(&mut self) -> Result<(), ConfigurationError> {
        if !self.is_joint() {
            return Err(ConfigurationError::NotJoint);
        }
        self.learners.append(&mut self.learners_next);
        self.voters_outgoing.clear();
        self.auto_leave = false;
        Ok(())
    }

    /// Applies the steps to the incoming half.
    fn apply_steps(&mut self, steps: &[ConfChangeSingle]) -> Result<(), ConfigurationError> {
        for step in steps {
            let id = step.node_id;
            if id == 0 {
                continue; // raft-rs sets node id 0 in a step that was refused
            }
            match step.kind()? {
                ConfChangeType::AddNode => {
                    self.forget(id);
                    self.voters.insert(id);
                }
                ConfChangeType::RemoveNode => self.forget(id),
                ConfChangeType::AddLearnerNode => {
                    self.forget(id);
                    // An outgoing voter cannot become a learner yet, because it would have both roles.
                    if self.voters_outgoing.contains(&id) {
                        self.learners_next.insert(id);
                    } else {
                        self.learners.insert(id);
                    }
                }
            }
        }
        if self.voters.is_empty() { Err(ConfigurationError::NoVoters) } else { Ok(()) }
    }

    fn forget(&mut self, id: u64) {
        self.voters.remove(&id);
        self.learners.remove(&id);
        self.learners_next.remove(&id);
    }

    /// Whether the node is a voter in either half.
    fn has_vote(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.voters_outgoing.contains(&id)
    }

    fn check(&self) -> Result<(), ConfigurationError> {
        if self.contains(0) {
            return Err(ConfigurationError::ZeroId);
        }

        if let Some(&id) = self.learners.iter().find(|id| self.has_vote(**id)) {
            return Err(ConfigurationError::VoterAndLearner { id });
        }
        if let Some(&id) = self.learners_next.iter().find(|id| self.voters.contains(id)) {
            return Err(ConfigurationError::VoterAndLearner { id });
        }
        if let Some(&id) = self.learners_next.iter().find(|id| !self.voters_outgoing.contains(id)) {
            return Err(ConfigurationError::StrayLearnerNext { id });
        }

        let has_others = !self.learners.is_empty() || !self.voters_outgoing.is_empty();
        if self.voters.is_empty() && has_others {
            return Err(ConfigurationError::NoVoters);
        }
        if self.auto_leave && !self.is_joint() {
            return Err(ConfigurationError::NotJoint);
        }
        Ok(())
    }
}

/// Whether a change needs a joint configuration, and if so, whether that is left automatically.
fn joint(change: &ConfChangeV2) -> Result<Option<bool>, RecordError> {
    Ok(match change.mode()? {
        ConfChangeTransition::Auto if change.changes.len() <= 1 => None,
        ConfChangeTransition::Auto | ConfChangeTransition::Implicit => Some(true),
        ConfChangeTransition::Explicit => Some(false),
    })
}
