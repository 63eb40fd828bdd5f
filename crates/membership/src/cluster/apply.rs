//! Checks changes of the members, and applies them.

use std::collections::BTreeMap;

use crate::{
    Applied, AppliedEntry, Change, ChangeEntry, ChangeError, Cluster, Configuration, Member,
};

/// # Changing the members
impl Cluster {
    /// Checks whether a change can be applied now. A proposer can call this to refuse early. The same check decides
    /// when the change is applied, after changes that others proposed earlier.
    ///
    /// # Errors
    /// The first check that fails, in etcd's order.
    pub fn validate(&self, change: &Change) -> Result<(), ChangeError> {
        self.check_step(change)?;
        match change {
            Change::Remove(id) if !self.voters().any(|voter| voter.id != *id) => {
                Err(ChangeError::LastVoter { id: *id })
            }
            _ => Ok(()),
        }
    }

    /// Applies a single change, or refuses it without any effect.
    ///
    /// # Errors
    /// As [`Cluster::validate`].
    pub fn apply(&mut self, change: &Change) -> Result<Applied, ChangeError> {
        self.validate(change)?;
        Ok(self.apply_checked(change))
    }

    /// Applies a whole entry, or refuses it without any effect. Checks every step in order, and then raft's own rules
    /// with `configuration`, which is the configuration before the entry.
    ///
    /// If the entry is refused, do not give it to raft. If it is accepted, raft must apply it, and then has the
    /// returned configuration.
    ///
    /// The entry of a [rescue](crate::StandalonePlan) skips the checks that apply to a request. It can bring a removed
    /// id back, a change that has already been made is not an error, and a removal is recorded even if the member is
    /// unknown. Only raft's own rules and the check for the last voter apply.
    ///
    /// # Errors
    /// The first check that fails for any step; [`ChangeError::LastVoter`] if the entry as a whole leaves no voter;
    /// [`ChangeError::Configuration`] if raft would refuse it.
    pub fn apply_entry(
        &mut self,
        configuration: &Configuration,
        entry: &ChangeEntry,
    ) -> Result<AppliedEntry, ChangeError> {
        let mut next = self.clone();
        let mut applied = Vec::with_capacity(entry.changes.len());
        for change in &entry.changes {
            let effect = if entry.rescue.is_some() {
                next.apply_rescue_order(change)?
            } else {
                next.check_step(change)?;
                next.apply_checked(change)
            };
            applied.push(effect);
        }

        // Checked for the whole entry, because a joint change may replace the only voter.
        let removal = entry.changes.iter().rfind(|change| matches!(change, Change::Remove(_)));
        if next.voters().next().is_none()
            && let Some(removal) = removal
        {
            return Err(ChangeError::LastVoter { id: removal.id() });
        }
        let configuration = configuration.changed(&entry.to_v2())?;

        next.epoch = next.epoch.max(entry.rescue.unwrap_or(0));
        *self = next;
        Ok(AppliedEntry { configuration, applied })
    }

    /// Records what a member publishes after its start: its name and its client URLs.
    ///
    /// # Errors
    /// [`ChangeError::Removed`] and [`ChangeError::Unknown`]; nothing was changed.
    pub fn update_attributes(
        &mut self,
        id: u64,
        name: &str,
        client_urls: &[String],
    ) -> Result<(), ChangeError> {
        let member = self.known(id)?;
        member.name = name.to_string();
        member.client_urls = client_urls.to_vec();
        Ok(())
    }

    /// Records new peer URLs of a member. Replacing the whole member instead would lose its learner flag (etcd #21694).
    ///
    /// # Errors
    /// [`ChangeError::Removed`], [`ChangeError::Unknown`] and [`ChangeError::UrlInUse`]; nothing was changed.
    pub fn update_peer_urls(&mut self, id: u64, peer_urls: &[String]) -> Result<(), ChangeError> {
        self.known(id)?;
        self.check_urls_free(id, peer_urls)?;
        let member = self.known(id)?;
        member.peer_urls = crate::member::sorted(peer_urls);
        Ok(())
    }

    pub(crate) fn known(&mut self, id: u64) -> Result<&mut Member, ChangeError> {
        if self.is_removed(id) {
            return Err(ChangeError::Removed { id });
        }
        self.members.get_mut(&id).map(Box::as_mut).ok_or(ChangeError::Unknown { id })
    }

    /// Checks a step, except whether it removes the last voter.
    pub(super) fn check_step(&self, change: &Change) -> Result<(), ChangeError> {
        let id = change.id();
        if id == 0 {
            return Err(ChangeError::ZeroId);
        }
        if self.is_removed(id) {
            return Err(ChangeError::Removed { id });
        }

        match (change, self.member(id)) {
            (Change::AddVoter(_) | Change::AddLearner(_), Some(_)) => {
                Err(ChangeError::Exists { id })
            }
            (Change::AddVoter(member), None) => self.check_urls_free(id, &member.peer_urls),
            (Change::AddLearner(member), None) => {
                self.check_urls_free(id, &member.peer_urls)?;
                self.check_room_for_learner()
            }
            (Change::Promote(_) | Change::Remove(_), None) => Err(ChangeError::Unknown { id }),
            (Change::Promote(_), Some(member)) if !member.is_learner => {
                Err(ChangeError::NotLearner { id })
            }
            (Change::Promote(_) | Change::Remove(_), Some(_)) => Ok(()),
        }
    }

    pub(super) fn check_room_for_learner(&self) -> Result<(), ChangeError> {
        let max = self.max_learners;
        if self.learners().count() as u64 >= max {
            return Err(ChangeError::TooManyLearners { max });
        }
        Ok(())
    }

    /// Compares URLs as text, as every version does, because all members must judge an entry alike.
    fn check_urls_free(&self, id: u64, peer_urls: &[String]) -> Result<(), ChangeError> {
        let mut owners = BTreeMap::new();
        for other in self.members().filter(|member| member.id != id) {
            for url in &other.peer_urls {
                owners.entry(url).or_insert(other.id);
            }
        }

        for url in peer_urls {
            if let Some(&owner) = owners.get(url) {
                return Err(ChangeError::UrlInUse { url: url.clone(), owner });
            }
        }
        Ok(())
    }

    /// Applies a step that was checked.
    pub(super) fn apply_checked(&mut self, change: &Change) -> Applied {
        match change {
            Change::AddVoter(member) => self.add(Member { is_learner: false, ..member.clone() }),
            Change::AddLearner(member) => self.add(Member { is_learner: true, ..member.clone() }),
            Change::Promote(id) => match self.members.get_mut(id).map(Box::as_mut) {
                Some(member) if member.is_learner => {
                    member.is_learner = false;
                    self.future_voters.remove(id);
                    Applied::Promoted(member.clone())
                }
                _ => Applied::Unchanged,
            },
            Change::Remove(id) => {
                self.removed.insert(*id);
                self.future_voters.remove(id);
                self.profiles.remove(id);
                self.members
                    .remove(id)
                    .map_or(Applied::Unchanged, |member| Applied::Removed(*member))
            }
        }
    }

    fn add(&mut self, member: Member) -> Applied {
        self.members.insert(member.id, Box::new(member.clone()));
        Applied::Added(member)
    }

    /// Applies a step that a rescue orders, without the checks of a request.
    fn apply_rescue_order(&mut self, change: &Change) -> Result<Applied, ChangeError> {
        let id = change.id();
        if id == 0 {
            return Err(ChangeError::ZeroId);
        }

        Ok(match (change, self.member(id)) {
            (Change::AddVoter(_), Some(_)) => self.apply_checked(&Change::Promote(id)),
            (Change::AddLearner(_), Some(_)) => Applied::Unchanged,
            (Change::AddVoter(_) | Change::AddLearner(_), None) => {
                self.removed.remove(&id);
                self.apply_checked(change)
            }
            (Change::Promote(_), None) => return Err(ChangeError::Unknown { id }),
            (Change::Promote(_) | Change::Remove(_), _) => self.apply_checked(change),
        })
    }
}
