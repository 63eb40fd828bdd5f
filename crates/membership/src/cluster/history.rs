//! What tells clusters with the same configuration apart: the random id of their history, and their rescues.

use std::collections::BTreeMap;
use std::fmt;

use crate::Cluster;

/// The id of a cluster's history, and the index of the entry that holds it.
///
/// A cluster's id is derived from its initial members, so a cluster that is bootstrapped twice has the same id both
/// times. The history id is random. Members with different history ids hold different logs, and must not exchange
/// entries or votes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
#[non_exhaustive]
pub struct History {
    /// The id, which is not 0.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The index from which the id is in force.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

impl History {
    /// The history `id`, from the entry at `index` on. An id of 0, which stands for none in messages, becomes 1.
    #[must_use]
    pub const fn new(id: u64, index: u64) -> Self {
        Self { id: if id == 0 { 1 } else { id }, index }
    }
}

/// The id in hexadecimal.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.id)
    }
}

/// The histories that a member has continued by its rescues. It shows their other members that they were left out.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct RescueProof {
    /// The id of the rescued member.
    #[prost(fixed64, tag = "1")]
    pub member: u64,
    /// The history ids before its rescues, oldest first.
    #[prost(fixed64, repeated, tag = "2")]
    pub continued: Vec<u64>,
}

impl RescueProof {
    /// The most histories that a proof names. It is stored with the log, whose metadata has to stay small.
    const MAX_CONTINUED: usize = 16;

    /// The proof of `member` after a rescue from `history`, with that of its `earlier` rescues.
    #[must_use]
    pub fn after(earlier: Option<Self>, member: u64, history: Option<History>) -> Self {
        let mut continued = earlier.unwrap_or_default().continued;
        continued.extend(history.map(|history| history.id));
        continued.drain(..continued.len().saturating_sub(Self::MAX_CONTINUED));
        Self { member, continued }
    }
}

/// # History and rescues
impl Cluster {
    /// The history in force, as of the last entry applied. A cluster has one from library level 5 on.
    #[must_use]
    pub const fn history(&self) -> Option<History> {
        self.history
    }

    /// The same cluster with this history.
    #[must_use]
    pub fn with_history(self, history: Option<History>) -> Self {
        Self { history, ..self }
    }

    /// The number of the newest rescue whose entries were applied; 0 if there was none.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Changes the cluster's id after a rescue: see [`StandalonePlan::cluster_id`](crate::StandalonePlan).
    pub fn set_id(&mut self, id: u64) {
        self.id = id;
    }
}

/// # What only a member's report holds
impl Cluster {
    /// The *directory id*: the random number that the member's data directory got when it was created, if the member
    /// has run and another member reported it. If a member finds a number here that is not its own, or any number
    /// before its first start, it has lost the votes and entries of the earlier directory.
    ///
    /// Always `None` in the applied membership, and in the reports of members that do not track these ids.
    #[must_use]
    pub fn directory_id(&self, id: u64) -> Option<u64> {
        self.directory_ids.get(&id).copied()
    }

    /// Adds the [random ids of the members' data directories](Self::directory_id), which a member's report carries in
    /// addition to the membership.
    #[must_use]
    pub fn with_directory_ids(self, directory_ids: BTreeMap<u64, u64>) -> Self {
        Self { directory_ids, ..self }
    }

    /// The proof in the report of a member that was rescued. Always `None` in the applied membership.
    #[must_use]
    pub fn rescue_proof(&self) -> Option<&RescueProof> {
        self.rescue_proof.as_deref()
    }

    /// The same cluster as the report of a member with this proof.
    #[must_use]
    pub fn with_rescue_proof(self, proof: Option<RescueProof>) -> Self {
        Self { rescue_proof: proof.map(Box::new), ..self }
    }

    /// The SHA-256 of the cluster's secret, by which a joiner recognises the members before it has the secret itself.
    /// Always `None` in the applied membership.
    #[must_use]
    pub fn secret_digest(&self) -> Option<[u8; 32]> {
        self.secret_digest.as_deref().copied()
    }

    /// The same cluster as the report of a member whose secret has this [digest](Self::secret_digest).
    #[must_use]
    pub fn with_secret_digest(self, digest: Option<[u8; 32]>) -> Self {
        Self { secret_digest: digest.map(Box::new), ..self }
    }
}
