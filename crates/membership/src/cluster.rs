//! The applied membership, and the rules for changing it. The rules must not depend on time or on which members are
//! alive, because every member has to reach the same result.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Configuration, ConfigurationError, Member};

// rustdoc shows the methods of `Cluster` in the order of these modules.
mod initial;
pub use initial::{InitialError, parse_initial_cluster};

mod head;
pub use head::HeadError;

mod members;

mod apply;

mod request;
pub use request::ChangeRequest;

mod plain;

mod reconfiguration;
pub use reconfiguration::NotReady;

mod agreement;
pub use agreement::Disagreement;

mod profile;
pub use profile::Profile;

mod levels;
pub use levels::{Levels, ParseLevelsError};

mod history;
pub use history::{History, RescueProof};

mod join;
pub use join::{JoinError, match_peers};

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
    /// See [`Cluster::directory_id`].
    pub(crate) directory_ids: BTreeMap<u64, u64>,
    /// The profiles that are not empty, by member.
    pub(crate) profiles: BTreeMap<u64, Profile>,
    /// See [`Cluster::awaits_promotion`].
    pub(crate) future_voters: BTreeSet<u64>,
    pub(crate) history: Option<History>,
    pub(crate) rescue_proof: Option<Box<RescueProof>>,
    /// See [`Cluster::secret_digest`].
    pub(crate) secret_digest: Option<Box<[u8; 32]>>,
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
