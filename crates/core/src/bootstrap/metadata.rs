//! The log's record of its owner.

use std::time::Duration;

use bytes::Bytes;
use oarlock_membership::{Member, RescueProof, record};
use prost::Message;

use crate::error::DirectoryVerdict;

/// The owner of a log, and its present incarnation. Each start writes a record, and the latest one counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The member id.
    pub id: u64,
    /// The cluster id. A rescue may change it.
    pub cluster_id: u64,
    /// The id of the data directory: a random number from when the log was created.
    pub directory_id: u64,
    /// The number of starts, from 1.
    pub incarnation: u64,
    /// The number of rescues, from 0.
    pub rescue_epoch: u64,
    /// The members to connect to until entries or a snapshot list others.
    pub contacts: Vec<Member>,
    /// The longest vote promise that an incarnation of this member may have given to a leader, and that may still be in
    /// force; zero if there is none. Stored in nanoseconds. See [`Recovered::promise`](super::Recovered::promise).
    pub promised: Duration,
}

/// Why a metadata record cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// The bytes are not the protobuf of this record. Another program wrote the log.
    #[error("the log's metadata is not a record of this crate: {0}")]
    Malformed(#[from] prost::DecodeError),
    /// A newer version wrote it: upgrade this member.
    #[error("version {0} of the log's metadata is not known here")]
    Version(u32),
    /// A required number is missing.
    #[error("the log's metadata names no {0}")]
    Missing(&'static str),
}

const VERSION: u32 = 1;
/// The version of a record with a verdict. Earlier releases refuse this version, so they cannot ignore the verdict
/// (M19).
const VERSION_WITH_VERDICT: u32 = 2;

#[derive(Clone, PartialEq, Message)]
struct MetadataRecord {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(fixed64, tag = "2")]
    id: u64,
    #[prost(fixed64, tag = "3")]
    cluster_id: u64,
    #[prost(fixed64, tag = "4")]
    directory_id: u64,
    #[prost(uint64, tag = "5")]
    incarnation: u64,
    #[prost(uint64, tag = "6")]
    rescue_epoch: u64,
    #[prost(message, repeated, tag = "7")]
    contacts: Vec<record::Member>,
    #[prost(uint64, tag = "8")]
    promised: u64,
}

/// A field that follows those of a [`MetadataRecord`] in the same bytes. It takes no space unless it is set.
#[derive(Clone, PartialEq, Message)]
struct Extension {
    #[prost(bool, tag = "16")]
    has_own_data: bool,
}

/// Whether an encoded record says that the log was used with a state machine that keeps its own data (O38).
pub(super) fn has_own_data(record: &[u8]) -> bool {
    Extension::decode(record).is_ok_and(|extension| extension.has_own_data)
}

/// An encoded record for which [`has_own_data`] is true.
pub(super) fn with_own_data(record: &[u8]) -> Bytes {
    [record, &Extension { has_own_data: true }.encode_to_vec()].concat().into()
}

/// An extension field with the cluster's learner limit (L12). Versions that read less than library level 4 drop it at
/// their start.
#[derive(Clone, PartialEq, Message)]
struct LearnerLimit {
    #[prost(uint64, optional, tag = "17")]
    max_learners: Option<u64>,
}

/// The limit of learners in an encoded record, if it has one.
pub(super) fn max_learners(record: &[u8]) -> Option<u64> {
    LearnerLimit::decode(record).ok()?.max_learners
}

/// An encoded record with this limit of learners; `None` leaves it as it is.
pub(super) fn with_max_learners(record: &[u8], max_learners: Option<u64>) -> Bytes {
    [record, &LearnerLimit { max_learners }.encode_to_vec()].concat().into()
}

/// An extension field with the proof of this member's rescues (M14). Earlier releases drop it at their start.
#[derive(Clone, PartialEq, Message)]
struct Rescues {
    #[prost(message, optional, tag = "18")]
    proof: Option<RescueProof>,
}

pub(super) fn rescue_proof(record: &[u8]) -> Option<RescueProof> {
    Rescues::decode(record).ok()?.proof
}

/// An extension field with the index of a snapshot whose restore has begun, and is not known to be complete (O57).
/// Earlier releases drop it at their start.
#[derive(Clone, PartialEq, Message)]
struct Restoring {
    #[prost(uint64, optional, tag = "21")]
    index: Option<u64>,
}

/// The index of the restore that an encoded record names; 0 if it names none.
pub(super) fn restoring(record: &[u8]) -> u64 {
    Restoring::decode(record).ok().and_then(|field| field.index).unwrap_or(0)
}

/// An encoded record for which [`restoring`] is `index`.
pub(super) fn with_restoring(record: &[u8], index: u64) -> Bytes {
    let index = Some(index).filter(|index| *index != restoring(record));
    [record, &Restoring { index }.encode_to_vec()].concat().into()
}

/// An extension field with the digest of the secret that the cluster had when this member joined it (M27).
#[derive(Clone, PartialEq, Message)]
struct Joined {
    #[prost(bytes = "vec", tag = "22")]
    secret_digest: Vec<u8>,
}

pub(super) fn secret_digest(record: &[u8]) -> Option<[u8; 32]> {
    Joined::decode(record).ok()?.secret_digest.try_into().ok()
}

/// An encoded record with this digest; `None` leaves it as it is.
pub(super) fn with_secret_digest(record: &[u8], digest: Option<[u8; 32]>) -> Bytes {
    let secret_digest = digest.map(Vec::from).unwrap_or_default();
    [record, &Joined { secret_digest }.encode_to_vec()].concat().into()
}

/// The fields of a verdict. Protobuf keeps the last value of a repeated tag, so `version` overrides the record's.
#[derive(Clone, PartialEq, Message)]
struct VerdictFields {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint32, tag = "19")]
    kind: u32,
    #[prost(uint64, repeated, tag = "20")]
    numbers: Vec<u64>,
}

pub(super) fn verdict(record: &[u8]) -> Option<DirectoryVerdict> {
    let VerdictFields { kind, numbers, .. } = VerdictFields::decode(record).ok()?;
    match (kind, &numbers[..]) {
        (1 | 4, &[acknowledged, last_index]) => Some(DirectoryVerdict::LostEntries {
            acknowledged,
            last_index,
            may_hold_only_copy: kind == 4,
        }),
        (2, &[commit]) => Some(DirectoryVerdict::Diverged { commit }),
        (3, &[by]) => Some(DirectoryVerdict::LeftOut { by }),
        _ => None,
    }
}

/// Adds `verdict` to an encoded record that has none yet.
pub(super) fn with_verdict(record: &[u8], verdict: DirectoryVerdict) -> Bytes {
    let (kind, numbers) = match verdict {
        // An earlier release would repair a log with kind 1, and refuses one with a kind that it does not know (M22).
        DirectoryVerdict::LostEntries { acknowledged, last_index, may_hold_only_copy } => {
            (if may_hold_only_copy { 4 } else { 1 }, vec![acknowledged, last_index])
        }
        DirectoryVerdict::Diverged { commit } => (2, vec![commit]),
        DirectoryVerdict::LeftOut { by } => (3, vec![by]),
    };
    let fields = VerdictFields { version: VERSION_WITH_VERDICT, kind, numbers };
    [record, &fields.encode_to_vec()].concat().into()
}

impl Metadata {
    /// The record of a member's first start, without contacts. None of the numbers may be 0.
    #[must_use]
    pub const fn new(id: u64, cluster_id: u64, directory_id: u64) -> Self {
        Self {
            id,
            cluster_id,
            directory_id,
            incarnation: 1,
            rescue_epoch: 0,
            contacts: Vec::new(),
            promised: Duration::ZERO,
        }
    }

    /// Encodes the record that replaces `previous`, and keeps the fields of `previous` that this type does not have.
    pub(super) fn encode_over(&self, previous: &[u8]) -> Bytes {
        let record = self.encode_rescued(previous, rescue_proof(previous));
        let record = with_secret_digest(&record, secret_digest(previous));
        verdict(previous).map_or_else(|| record.clone(), |verdict| with_verdict(&record, verdict))
    }

    /// As [`encode_over`](Self::encode_over), with this proof, and without a verdict or a secret's digest.
    pub(super) fn encode_rescued(&self, previous: &[u8], proof: Option<RescueProof>) -> Bytes {
        let record = [&self.encode()[..], &Rescues { proof }.encode_to_vec()].concat();
        let record = with_max_learners(&record, max_learners(previous));
        let record = with_restoring(&record, restoring(previous));
        if has_own_data(previous) { with_own_data(&record) } else { record }
    }

    /// Encodes the record for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let record = MetadataRecord {
            version: VERSION,
            id: self.id,
            cluster_id: self.cluster_id,
            directory_id: self.directory_id,
            incarnation: self.incarnation,
            rescue_epoch: self.rescue_epoch,
            contacts: self.contacts.iter().cloned().map(Into::into).collect(),
            promised: u64::try_from(self.promised.as_nanos()).unwrap_or(u64::MAX),
        };
        record.encode_to_vec().into()
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// The bytes are no such record, or a newer version wrote it.
    pub fn decode(bytes: Bytes) -> Result<Self, MetadataError> {
        let version = if verdict(&bytes).is_some() { VERSION_WITH_VERDICT } else { VERSION };
        let record = MetadataRecord::decode(bytes)?;
        if record.version != version {
            return Err(MetadataError::Version(record.version));
        }

        for (number, what) in [
            (record.id, "member"),
            (record.cluster_id, "cluster"),
            (record.directory_id, "birth"),
            (record.incarnation, "incarnation"),
        ] {
            if number == 0 {
                return Err(MetadataError::Missing(what));
            }
        }

        Ok(Self {
            id: record.id,
            cluster_id: record.cluster_id,
            directory_id: record.directory_id,
            incarnation: record.incarnation,
            rescue_epoch: record.rescue_epoch,
            contacts: record.contacts.into_iter().map(Into::into).collect(),
            promised: Duration::from_nanos(record.promised),
        })
    }
}
