//! Why the other members reject this one as a member of their cluster.

use oarlock_membership::Member;

use super::{DirectoryVerdict, Remedy};

/// Why the other members reject this one as a member of their cluster.
#[doc(alias = "MembershipError")]
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unwelcome {
    /// The member was removed. Move its data aside, and add it again under a new id.
    #[error("member {id:x} has been permanently removed from the cluster")]
    Removed {
        /// The id of the member.
        id: u64,
    },
    /// The member has run before, and its data is lost, with its votes and acknowledgements. Use its own data
    /// directory. If that is lost, remove the member, add it again, and let it join.
    #[error("member {id:x} has already been bootstrapped, and its data is gone")]
    AlreadyBootstrapped {
        /// The id of the member.
        id: u64,
    },
    /// The peers have another cluster, which has added this member. Join that cluster instead of bootstrapping one.
    #[error("the peers run cluster {theirs:x}, which lists this member already")]
    ListedElsewhere {
        /// The id of their cluster.
        theirs: u64,
    },
    /// All peers belong to another cluster. Check the list of members and its token, or the data directory. To become a
    /// member of their cluster, this one must be added there, and join after its directory was moved aside.
    #[error("this member is of cluster {ours:x}, and all the peers belong to another one")]
    ClusterIdMismatch {
        /// The id of this member's cluster.
        ours: u64,
    },
    /// The member uses the peer URLs of another one, so the data is another member's, or a copy. Two members with the
    /// same id would vote twice. Check the data directory. If the member has new URLs, update them in the cluster
    /// first.
    #[doc(alias = "PeerUrlMismatch")]
    #[error(
        "the data is of member {:x} ({}, {}), and it claims the peer URLs of member {:x} ({})",
        .own.id, .own.name, .own.peer_urls.join(","), .other.id, .other.name
    )]
    NotItsPlace {
        /// The member to which the data belongs.
        own: Box<Member>,
        /// The member that has the URLs.
        other: Box<Member>,
    },
    /// All other members have another [limit of learners](oarlock_membership::Cluster::with_max_learners). This
    /// member's log is bound to its own limit, so replace the member.
    #[error(
        "max_learners is {ours} here, and {theirs} on all other members: remove this member, and add it as a new one \
         that sets no limit"
    )]
    MaxLearners {
        /// The limit of this member.
        ours: u64,
        /// The limit of another one.
        theirs: u64,
    },
    /// A listed founder already belongs to another cluster, so no second cluster is bootstrapped.
    #[error(
        "a founder's address has answered for cluster {theirs:x}, and these machines are not replaced yet: {}; to grow \
         that cluster, add this member there and let it join; to replace it, move the directories of all founders \
         aside, and start them again",
        .missing.join(", ")
    )]
    #[non_exhaustive]
    OtherCluster {
        /// The id of that cluster.
        theirs: u64,
        /// The URLs of the peers that have not answered as fellow founders.
        missing: Vec<String>,
    },
    /// So many voters are of another history that this member cannot have a majority.
    #[error(
        "the data directory of member {id:x} is of another history than those of the other voters, because the cluster \
         was bootstrapped, restored or rescued twice: there are two histories, so keep this data directory; if their \
         data is wanted, move it aside and replace the member; if this data is wanted, stop them and rescue this \
         member"
    )]
    #[non_exhaustive]
    OtherHistory {
        /// The id of the member.
        id: u64,
    },
    /// The member was told to join, and its directory holds another cluster than that of its contacts.
    #[error(
        "this member is to join cluster {theirs:x}, but its data directory holds a cluster of its own: move the \
         directory away, and join with an empty one"
    )]
    #[non_exhaustive]
    NotJoined {
        /// The id of the contacts' cluster.
        theirs: u64,
    },
    /// Members with the same history have proved that this data directory must no longer take part in the cluster.
    #[error("member {id:x} {verdict}: {}", verdict.remedy())]
    #[non_exhaustive]
    DirectoryVerdict {
        /// The id of the member.
        id: u64,
        /// The finding, which is stored with the log.
        verdict: DirectoryVerdict,
    },
    /// A running cluster expects one of its members at the address of this founder, whose directory is empty.
    #[error(
        "cluster {theirs:x} dials this address, and expects its member {expected:x} here, so no new cluster is \
         bootstrapped"
    )]
    #[non_exhaustive]
    Dialled {
        /// The id of that cluster.
        theirs: u64,
        /// The id of that member.
        expected: u64,
    },
    /// A member with data runs without serving, so this founder bootstraps no cluster.
    #[error(
        "a member at {} has data, and does not serve yet, so no new cluster is bootstrapped: if its majority is lost, \
         stop the members without data, rescue it, and let them join; for a new cluster, stop it, move its directory \
         aside, and restart this one",
        url.as_deref().unwrap_or("an address that is not listed")
    )]
    #[non_exhaustive]
    PeerHasData {
        /// The URL of that member, if it is a listed one.
        url: Option<String>,
    },
    /// Another founder has bootstrapped a different cluster, which lists this member and has had no leader.
    #[error(
        "the founder at {url} has begun with another list of members, token or backup than this one"
    )]
    #[non_exhaustive]
    OtherFounder {
        /// The URL of that founder.
        url: String,
    },
}

/// The constructors of the variants that may get more fields.
#[doc(hidden)]
impl Unwelcome {
    #[must_use]
    pub const fn other_cluster(theirs: u64, missing: Vec<String>) -> Self {
        Self::OtherCluster { theirs, missing }
    }

    #[must_use]
    pub const fn other_history(id: u64) -> Self {
        Self::OtherHistory { id }
    }

    #[must_use]
    pub const fn not_joined(theirs: u64) -> Self {
        Self::NotJoined { theirs }
    }

    #[must_use]
    pub const fn left_out(id: u64, by: u64) -> Self {
        Self::DirectoryVerdict { id, verdict: DirectoryVerdict::LeftOut { by } }
    }

    #[must_use]
    pub const fn diverged(id: u64, commit: u64) -> Self {
        Self::DirectoryVerdict { id, verdict: DirectoryVerdict::Diverged { commit } }
    }
}

impl Unwelcome {
    /// The operator's remedy for this error.
    #[must_use]
    pub const fn remedy(&self) -> Remedy {
        match self {
            Self::Removed { .. } | Self::ListedElsewhere { .. } => Remedy::Join,
            Self::AlreadyBootstrapped { .. } | Self::MaxLearners { .. } => Remedy::Replace,
            Self::NotItsPlace { .. } | Self::Dialled { .. } => Remedy::PutBack,
            Self::OtherCluster { .. } => Remedy::Wait,
            Self::PeerHasData { .. } => Remedy::Rescue,
            Self::OtherFounder { .. } => Remedy::CorrectFounders,
            Self::ClusterIdMismatch { .. } | Self::OtherHistory { .. } | Self::NotJoined { .. } => {
                Remedy::SaveAndReplace
            }
            Self::DirectoryVerdict { verdict, .. } => verdict.remedy(),
        }
    }

    /// The error of a founder at whose address the cluster `theirs` expects another member.
    #[doc(hidden)]
    #[must_use]
    pub const fn dialled(theirs: u64, expected: u64) -> Self {
        Self::Dialled { theirs, expected }
    }

    /// The error of a founder beside a member that has data, and does not serve.
    #[doc(hidden)]
    #[must_use]
    pub const fn peer_has_data(url: Option<String>) -> Self {
        Self::PeerHasData { url }
    }

    /// The error of a founder whose fellow at `url` has bootstrapped another cluster.
    #[doc(hidden)]
    #[must_use]
    pub const fn other_founder(url: String) -> Self {
        Self::OtherFounder { url }
    }

    /// The error that stops member `id` because of `verdict`.
    #[doc(hidden)]
    #[must_use]
    pub const fn by_verdict(id: u64, verdict: DirectoryVerdict) -> Self {
        Self::DirectoryVerdict { id, verdict }
    }
}

oarlock_logstore::debug_as_message!(Unwelcome);
