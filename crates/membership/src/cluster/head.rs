//! Encodes a [`Cluster`] for the head of a snapshot, and checks it when it is decoded.

use std::collections::BTreeMap;

use prost::Message;

use crate::record::{self, ClusterRecord};
use crate::{Cluster, History, Member, Profile, RescueProof};

/// Why the bytes of a snapshot's head cannot be read as a cluster.
///
/// The snapshot is damaged, or a newer version wrote it. In both cases it must not be used.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HeadError {
    /// The bytes are not the protobuf of a [`ClusterRecord`].
    #[error("not a cluster record: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// This version cannot read the record. Upgrade, or take another snapshot.
    #[error(
        "cluster record of version {version}; this program reads up to {}",
        ClusterRecord::VERSION
    )]
    Version {
        /// The version of the record; 0 if it has none.
        version: u32,
    },
    /// A member has id 0.
    #[error("a member of the cluster record has id 0")]
    ZeroId,
    /// Two members have the same id.
    #[error("member {id:x} occurs twice in the cluster record")]
    Twice {
        /// The id that occurs twice.
        id: u64,
    },
    /// The id of a member is also in the list of removed ids.
    #[error("member {id:x} of the cluster record is also removed")]
    MemberAndRemoved {
        /// The id that is in both lists.
        id: u64,
    },
    /// The cluster has members, but no voter.
    #[error("the cluster record has members and no voter")]
    NoVoters,
}

crate::debug::debug_as_message!(HeadError);

/// The parts of a cluster that a [`ClusterRecord`] does not have. These fields follow those of the record in the same
/// bytes, and take no space while they are empty.
#[derive(Clone, PartialEq, Message)]
struct Extension {
    #[prost(btree_map = "fixed64, fixed64", tag = "16")]
    directory_ids: BTreeMap<u64, u64>,
    #[prost(btree_map = "fixed64, message", tag = "17")]
    profiles: BTreeMap<u64, Profile>,
    #[prost(fixed64, repeated, tag = "18")]
    future_voters: Vec<u64>,
    #[prost(message, optional, tag = "19")]
    history: Option<History>,
    #[prost(message, optional, tag = "20")]
    rescue_proof: Option<RescueProof>,
    #[prost(bytes = "vec", tag = "21")]
    secret_digest: Vec<u8>,
}

/// # Encoding and decoding
impl Cluster {
    /// Encodes this cluster as a [`ClusterRecord`], for the head (metadata) of a snapshot. Equal clusters give equal
    /// bytes. Profiles, awaited promotions and the history follow the record. In a report, so do the [ids of data
    /// directories](Self::directory_id), the [proof of a rescue](Self::rescue_proof) and the
    /// [digest of the secret](Self::secret_digest).
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = ClusterRecord::from(self).encode_to_vec();
        let extension = Extension {
            directory_ids: self.directory_ids.clone(),
            profiles: self.profiles.clone(),
            future_voters: self.future_voters.iter().copied().collect(),
            history: self.history,
            rescue_proof: self.rescue_proof().cloned(),
            secret_digest: self.secret_digest().map(Vec::from).unwrap_or_default(),
        };
        bytes.extend(extension.encode_to_vec());
        bytes
    }

    /// Reads what [`Cluster::encode`] wrote.
    ///
    /// # Errors
    /// [`HeadError`]. No input causes a panic.
    pub fn decode(bytes: &[u8]) -> Result<Self, HeadError> {
        let cluster: Self = ClusterRecord::decode(bytes)?.try_into()?;
        let Extension {
            directory_ids,
            profiles,
            future_voters,
            history,
            rescue_proof,
            secret_digest,
        } = Extension::decode(bytes)?;
        let future_voters = future_voters.into_iter().collect();
        let cluster = Self { directory_ids, profiles, future_voters, history, ..cluster };
        Ok(cluster
            .with_rescue_proof(rescue_proof)
            .with_secret_digest(secret_digest.try_into().ok()))
    }
}

impl From<&Cluster> for ClusterRecord {
    fn from(cluster: &Cluster) -> Self {
        Self {
            version: Self::VERSION,
            id: cluster.id,
            members: cluster.members().cloned().map(record::Member::from).collect(),
            removed: cluster.removed.iter().copied().collect(),
            max_learners: cluster.max_learners,
            epoch: cluster.epoch,
        }
    }
}

impl TryFrom<ClusterRecord> for Cluster {
    type Error = HeadError;

    fn try_from(record: ClusterRecord) -> Result<Self, HeadError> {
        let ClusterRecord { version, id, members, removed, max_learners, epoch } = record;
        if version == 0 || version > ClusterRecord::VERSION {
            return Err(HeadError::Version { version });
        }

        let mut cluster =
            Self { removed: removed.into_iter().collect(), max_learners, epoch, ..Self::new(id) };
        for member in members {
            let member = Member::from(member);
            let id = member.id;
            if id == 0 {
                return Err(HeadError::ZeroId);
            }
            if cluster.is_removed(id) {
                return Err(HeadError::MemberAndRemoved { id });
            }
            if cluster.members.insert(id, Box::new(member)).is_some() {
                return Err(HeadError::Twice { id });
            }
        }

        if !cluster.members.is_empty() && cluster.voters().next().is_none() {
            return Err(HeadError::NoVoters);
        }
        Ok(cluster)
    }
}
