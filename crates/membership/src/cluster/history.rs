//! The random id that tells two clusters with the same configuration apart.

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
}
