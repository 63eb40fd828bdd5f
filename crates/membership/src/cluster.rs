//! The applied membership, and the rules for changing it. The rules must not depend on time or on which members are
//! alive, because every member has to reach the same result.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Change, ChangeEntry, Configuration, ConfigurationError, DEFAULT_MAX_LEARNERS, Member,
    cluster_id,
};

mod agreement;
pub use agreement::Disagreement;

mod head;
pub use head::HeadError;

mod history;
pub use history::{History, RescueProof};

mod initial;
use initial::founding_members;
pub use initial::{InitialError, UrlFault, check_peer_url, parse_initial_cluster};

mod join;
pub use join::{JoinError, match_peers};

mod levels;
pub use levels::{Levels, ParseLevelsError};

mod plain;

mod profile;
pub use profile::Profile;

mod reconfiguration;
pub use reconfiguration::NotReady;

mod request;
pub use request::ChangeRequest;

/// The applied membership: the present members, and the removed ids that can never be used again.
///
/// Only entries of the log change it, so it is the same on every member at the same index. Raft's [`Configuration`] is
/// kept separately. It has ids and roles, but no URLs and no removed ids. The two agree after every entry:
/// [`Cluster::agrees_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub(crate) id: u64,
    /// Boxed, because a B-tree has room for eleven, and a host holds a cluster for each of its groups.
    pub(crate) members: BTreeMap<u64, Box<Member>>,
    pub(crate) removed: BTreeSet<u64>,
    pub(crate) max_learners: u64,
    pub(crate) epoch: u64,
    /// The levels are not part of a [`ClusterRecord`](crate::record::ClusterRecord): the head of a snapshot has its own
    /// field for them.
    pub(crate) levels: Levels,
    /// See [`Cluster::birth`].
    pub(crate) births: BTreeMap<u64, u64>,
    /// The profiles that are not empty, by member.
    pub(crate) profiles: BTreeMap<u64, Profile>,
    /// See [`Cluster::awaits_promotion`].
    pub(crate) future_voters: BTreeSet<u64>,
    pub(crate) history: Option<History>,
    pub(crate) rescue_proof: Option<Box<RescueProof>>,
}

/// Why a change is refused. Nothing was changed, and every member refuses it for the same reason.
///
/// The checks are made in etcd's order (`ValidateConfigurationChange` in
/// `server/etcdserver/api/membership/cluster.go`), so that clients get the same error.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The change names id 0, which no member can have.
    #[error("0 is nobody's id")]
    ZeroId,
    /// The id was removed for good. To rejoin, the node needs an empty data directory and a new id. [`Member::joining`]
    /// derives a new id from a later time.
    #[error(
        "member {id:x} was removed from the cluster for good: to bring it back, add it under a new id \
         (Member::joining with a later time), with an empty data directory"
    )]
    Removed {
        /// The removed id that the change names.
        id: u64,
    },
    /// A member with this id exists.
    #[error("member {id:x} exists already")]
    Exists {
        /// The id that the change would add.
        id: u64,
    },
    /// The peer URL belongs to another member.
    #[error("peer URL {url} belongs to member {owner:x}")]
    UrlInUse {
        /// The URL that both members would have.
        url: String,
        /// The member that has the URL.
        owner: u64,
    },
    /// The cluster has its limit of learners. Promote or remove one first.
    #[error("the cluster has its {max} learners already")]
    TooManyLearners {
        /// How many learners the change allows at a time.
        max: u64,
    },
    /// No member has this id, and none ever had.
    #[error("no member {id:x}")]
    Unknown {
        /// The id that the change names.
        id: u64,
    },
    /// Only a learner can be promoted.
    #[error("member {id:x} is a voter already")]
    NotLearner {
        /// The member that is a voter already.
        id: u64,
    },
    /// No voter would be left.
    #[error("member {id:x} is the last voter")]
    LastVoter {
        /// The only voter.
        id: u64,
    },
    /// Raft's own rules forbid the change.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// Only a voter can be demoted.
    #[error("member {id:x} is a learner already")]
    NotVoter {
        /// The member that is a learner already.
        id: u64,
    },
    /// The member was promoted, demoted or removed since its promotion was requested. Nothing needs to be done.
    #[error("member {id:x} awaits no promotion")]
    PromotionNotAwaited {
        /// The member that the request would promote.
        id: u64,
    },
    /// The members are not those that the request expects. Read the members again, and decide again.
    #[error("the members are not those that the change expects")]
    OtherMembers,
    /// The labels of a profile exceed [`Profile::MAX_LABEL_BYTES`]. Keep larger data in the state machine.
    #[error("labels of {bytes} bytes are beyond the limit of {}", Profile::MAX_LABEL_BYTES)]
    LabelsTooLarge {
        /// The size of all names and values.
        bytes: usize,
    },
}

crate::debug::debug_as_message!(ChangeError);

/// What a change did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// A new member was added.
    Added(Member),
    /// This learner became a voter.
    Promoted(Member),
    /// This member was removed for good. Raft may need it until a joint configuration is left, so keep sending to it as
    /// long as [`Configuration::contains`] is true.
    Removed(Member),
    /// A rescue asked for a change that had been made already.
    Unchanged,
}

/// What an entry did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    /// Raft's configuration after the entry.
    pub configuration: Configuration,
    /// The effect of each step.
    pub applied: Vec<Applied>,
}

impl AppliedEntry {
    /// Raft's configuration after an entry, and the effect of each step.
    #[must_use]
    pub const fn new(configuration: Configuration, applied: Vec<Applied>) -> Self {
        Self { configuration, applied }
    }
}

impl Cluster {
    /// A cluster without members, before its first entry.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self {
            id,
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
            max_learners: DEFAULT_MAX_LEARNERS,
            epoch: 0,
            levels: Levels::ZERO,
            births: BTreeMap::new(),
            profiles: BTreeMap::new(),
            future_voters: BTreeSet::new(),
            history: None,
            rescue_proof: None,
        }
    }

    /// The cluster that is bootstrapped from a list of names and peer URLs, such as that of `--initial-cluster`. Ids
    /// are derived as in etcd, and all members are voters.
    ///
    /// The result already contains all members. The applied membership starts with [`Cluster::new`], and reaches the
    /// same state when [`Cluster::founding_entries`] are applied.
    ///
    /// # Errors
    /// [`InitialError`]: an empty list; a name, URL or id that occurs twice; a member without a URL; a malformed URL.
    pub fn from_initial<N, L, U>(token: &str, members: &[(N, L)]) -> Result<Self, InitialError>
    where
        N: AsRef<str>,
        L: AsRef<[U]>,
        U: AsRef<str>,
    {
        let members = founding_members(token, members)?;
        let id = cluster_id(members.iter().map(|member| member.id));
        let members = members.into_iter().map(|member| (member.id, Box::new(member))).collect();
        Ok(Self { members, ..Self::new(id) })
    }

    /// Sets how many learners the cluster allows at a time, for changes that
    /// [carry no limit](crate::ChangeRequest::with_max_learners) themselves.
    ///
    /// The limit decides which changes are refused when they are applied, so it must be the same on every member. Set
    /// it when the cluster is bootstrapped, and never change it.
    ///
    /// `oarlock-raftnode` does not take the limit from the cluster that you bootstrap with. Instead, set it on
    /// `Recovered::cluster` before the first start of every initial member. The limit is stored with the log. A later
    /// start with another limit is refused, and so is a peer with another limit.
    #[must_use]
    pub fn with_max_learners(self, max_learners: u64) -> Self {
        Self { max_learners, ..self }
    }

    /// The cluster's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Changes the cluster's id after a rescue: see [`StandalonePlan::cluster_id`](crate::StandalonePlan).
    pub fn set_id(&mut self, id: u64) {
        self.id = id;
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

    /// The number of the newest rescue whose entries were applied; 0 if there was none.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Adds the [random ids of the members' data directories](Self::birth), which a member's report carries in addition
    /// to the membership.
    #[must_use]
    pub fn with_births(self, births: BTreeMap<u64, u64>) -> Self {
        Self { births, ..self }
    }

    /// The *birth id*: the random number that the member's data directory got when it was created, if the member has
    /// run and another member reported it. If a member finds a number here that is not its own, or any number before
    /// its first start, it has lost the votes and entries of the earlier directory.
    ///
    /// Always `None` in the applied membership, and in reports of preview 1.
    #[must_use]
    #[doc(alias = "data_dir_id")]
    pub fn birth(&self, id: u64) -> Option<u64> {
        self.births.get(&id).copied()
    }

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

    /// Whether an entry can be applied now, given raft's configuration.
    ///
    /// # Errors
    /// As [`Cluster::apply_entry`].
    pub fn validate_entry(
        &self,
        configuration: &Configuration,
        entry: &ChangeEntry,
    ) -> Result<(), ChangeError> {
        self.clone().apply_entry(configuration, entry).map(drop)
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
    fn check_step(&self, change: &Change) -> Result<(), ChangeError> {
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

    fn check_room_for_learner(&self) -> Result<(), ChangeError> {
        let max = self.max_learners;
        if self.learners().count() as u64 >= max {
            return Err(ChangeError::TooManyLearners { max });
        }
        Ok(())
    }

    /// Compares URLs as text, as every version does, because all members must judge an entry alike.
    fn check_urls_free(&self, id: u64, peer_urls: &[String]) -> Result<(), ChangeError> {
        for url in peer_urls {
            let mut others = self.members().filter(|member| member.id != id);
            if let Some(owner) = others.find(|other| other.peer_urls.contains(url)) {
                return Err(ChangeError::UrlInUse { url: url.clone(), owner: owner.id });
            }
        }
        Ok(())
    }

    /// Applies a step that was checked.
    fn apply_checked(&mut self, change: &Change) -> Applied {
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
