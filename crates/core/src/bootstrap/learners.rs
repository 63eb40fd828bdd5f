//! Stores the cluster's learner limit in the log's metadata (L12).
//!
//! The limit decides which additions take effect. A member that replayed its log with another one would have other
//! voters than the rest, and could count a majority that they do not.

use oarlock_logstore::LogStore;
use oarlock_membership::DEFAULT_MAX_LEARNERS;

use super::{Recovered, metadata, stored_metadata, write_metadata};
use crate::StartError;

impl Recovered {
    /// Checks that the learner limit in `cluster` equals the limit that the log has stored.
    #[doc(hidden)]
    pub fn check_max_learners(&self) -> Result<(), StartError> {
        let given = self.cluster.max_learners();
        match self.kept_max_learners {
            Some(kept) if kept != given => Err(StartError::MaxLearners { kept, given }),
            _ => Ok(()),
        }
    }

    /// Records the [limit of learners](oarlock_membership::Cluster::with_max_learners) of `cluster` durably. Later
    /// boots return it, and later starts refuse another one. `NodeBuilder` makes this call; make it yourself if you
    /// create the [`Core`](crate::Core). Writes and syncs once for each log.
    ///
    /// # Errors
    /// [`StartError::MaxLearners`] if the log has another limit; [`StartError::Log`]. The member must not start.
    pub fn record_max_learners(&self, store: &mut dyn LogStore) -> Result<(), StartError> {
        self.check_max_learners()?;
        let limit = self.cluster.max_learners();
        // An earlier release wrote this log, and its owner may have forgotten to set the limit. The default is not
        // stored, so that a later start can still set it.
        let may_be_forgotten = self.incarnation > 1 && limit == DEFAULT_MAX_LEARNERS;
        if !may_be_forgotten
            && let Some((_, record)) = stored_metadata(store)?
            && metadata::max_learners(&record) != Some(limit)
        {
            write_metadata(store, metadata::with_max_learners(&record, Some(limit)))?;
        }
        Ok(())
    }
}
