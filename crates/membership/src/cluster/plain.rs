//! Conf changes as a plain raft-rs loop proposes them, which change a member's role by adding it again.

use crate::{Change, ChangeEntry, ChangeError, Cluster, Configuration};

/// # Changes of a plain raft-rs loop
impl Cluster {
    /// As [`apply_entry`](Self::apply_entry), for a loop that changes roles as raft-rs does: `AddNode` promotes a
    /// learner, `AddLearnerNode` demotes a voter, and adding a member in the role that it has changes nothing. The
    /// member keeps its name and its URLs. The limit of learners applies only to new members. Returns raft's
    /// configuration after the entry.
    ///
    /// `apply_entry` refuses these steps, as etcd does. So all members must apply a log with the same method, for the
    /// whole life of the cluster, and plan a rescue with
    /// [`StandalonePlan::of_plain_entries`](crate::StandalonePlan::of_plain_entries).
    ///
    /// ```
    /// use oarlock_membership::{Change, ChangeEntry, Cluster, Configuration, Member};
    ///
    /// let (mut cluster, mut configuration) = (Cluster::new(7), Configuration::default());
    /// let member = |id| Member { id, ..Member::default() };
    /// for change in [Change::AddVoter(member(1)), Change::AddLearner(member(2)), Change::AddVoter(member(2))] {
    ///     configuration = cluster.apply_plain_entry(&configuration, &ChangeEntry::new(change))?;
    /// }
    /// assert_eq!((cluster.voters().count(), configuration.voters().len()), (2, 2));
    /// # Ok::<(), oarlock_membership::ChangeError>(())
    /// ```
    ///
    /// # Errors
    /// As [`apply_entry`](Self::apply_entry). Nothing was changed.
    pub fn apply_plain_entry(
        &mut self,
        configuration: &Configuration,
        entry: &ChangeEntry,
    ) -> Result<Configuration, ChangeError> {
        if entry.rescue.is_some() {
            return Ok(self.apply_entry(configuration, entry)?.configuration);
        }

        let mut next = self.clone();
        let mut last_voter = None;
        for change in &entry.changes {
            let id = change.id();
            match (change, next.members.get_mut(&id)) {
                (Change::AddVoter(_), Some(_)) => {
                    next.apply_checked(&Change::Promote(id));
                }
                (Change::AddLearner(_), Some(member)) => member.is_learner = true,
                _ => {
                    next.check_step(change)?;
                    next.apply_checked(change);
                }
            }
            if self.member(id).is_some_and(|member| member.is_voter()) {
                last_voter = Some(id);
            }
        }

        if next.voters().next().is_none()
            && let Some(id) = last_voter
        {
            return Err(ChangeError::LastVoter { id });
        }
        let configuration = configuration.changed(&entry.to_v2())?;

        *self = next;
        Ok(configuration)
    }
}
