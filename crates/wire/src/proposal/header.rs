//! The header in front of an entry's data.
//!
//! ```text
//! application  01 | origin: 8 bytes LE | incarnation: varint | sequence: varint | data
//! attributes   02 | origin: 8 bytes LE | incarnation: varint | sequence: varint | protobuf
//! levels       03 | protobuf: the levels from here on; only in logs at library level 1 or above
//! comparison   04 | origin: 8 bytes LE | incarnation: varint | sequence: varint | protobuf; from library level 2 on
//! ```
//!
//! A new leader appends an entry without data, to commit something in its term, and raft-rs replaces a conf change that
//! it refuses by one. `Entry.context` is never used, because raft-rs gives it another meaning in messages, and does not
//! preserve it everywhere.

use bytes::{Buf, Bytes};
use oarlock_logstore::{HeaderError, convert};
use oarlock_membership::{ChangeError, Cluster, Levels, Profile, ProposalId};
use prost::Message as _;
use prost::encoding::encoded_len_varint;
use raft::eraftpb::{Entry, EntryType};

use super::levels;

/// The first byte of an entry with a command.
pub(crate) const APPLICATION: u8 = 1;
const ATTRIBUTES: u8 = 2;
const LEVELS: u8 = 3;
const COMPARISON: u8 = 4;

/// Kind and origin take nine bytes, the two varints at most ten each.
const MAX_HEADER: usize = 1 + 8 + 10 + 10;

/// The meaning of a normal entry's data.
///
/// ```
/// use bytes::Bytes;
/// # use oarlock_wire::Payload;
/// # use oarlock_membership::ProposalId;
/// let id = ProposalId { origin: 1, incarnation: 2, sequence: 3 };
/// let data = Payload::Application { id, data: Bytes::from("set x=1") }.encode();
/// assert_eq!(Payload::decode(&data)?, Payload::Application { id, data: Bytes::from("set x=1") });
/// # Ok::<(), oarlock_logstore::HeaderError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Payload {
    /// No data: the first entry of a term, or a conf change that raft-rs replaced.
    Empty,
    /// A command for the state machine.
    Application {
        /// The id of the proposal.
        id: ProposalId,
        /// The proposed data. It shares the entry's buffer.
        data: Bytes,
    },
    /// A change of the applied cluster for which raft-rs has no conf change.
    Attributes {
        /// The id of the proposal.
        id: ProposalId,
        /// The member, and its new attributes.
        update: AttributeUpdate,
    },
    /// The levels of the cluster after this entry, if they are higher than before. A leader appends it automatically,
    /// so it has no proposal id.
    Levels(Levels),
    /// A step of a comparison of the members' states. From library level 2 on.
    Comparison {
        /// The id of the proposal.
        id: ProposalId,
        /// The beginning of the comparison, or one member's fingerprint.
        step: ComparisonStep,
    },
}

/// A step of a comparison of the members' states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ComparisonStep {
    /// Every member takes a fingerprint of its state, as it is between this entry and the next one.
    Begin,
    /// The fingerprint of the member that proposed this entry.
    Answer {
        /// The entry at which the fingerprint was taken.
        index: u64,
        /// The hash of the member's state at that entry.
        fingerprint: u64,
        /// A service's second hash, which ignores the order of sequences and the spelling of numbers and instants.
        unordered: Option<u64>,
        /// The term in which a service's member leads, if its state is to decide where no majority agrees.
        decides_in: Option<u64>,
    },
}

/// A change of a member's attributes, for which raft has no conf change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AttributeUpdate {
    /// A member publishes its name, client URLs and data directory id after it has started.
    Publish {
        /// The id of the member that publishes.
        member: u64,
        /// Its name, as member lists show it.
        name: String,
        /// The member's URLs for clients.
        client_urls: Vec<String>,
        /// The id of its data directory (see `Recovered::directory_id`), by which a wiped member is recognised. 0 if
        /// unknown.
        directory_id: u64,
    },
    /// A member has new peer URLs.
    PeerUrls {
        /// The id of the member that has moved.
        member: u64,
        /// The new peer URLs.
        peer_urls: Vec<String>,
    },
    /// A member publishes its priority and its labels. From library level 3 on.
    Profile {
        /// The id of the member that publishes.
        member: u64,
        /// The profile that replaces its earlier one.
        profile: Profile,
    },
}

/// A [`ComparisonStep`]; without an index, it begins a comparison.
#[derive(Clone, PartialEq, prost::Message)]
struct Step {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(fixed64, tag = "2")]
    fingerprint: u64,
    /// Field 3 held a hash that told spellings apart. Its readers would take this one for a proof of a difference.
    #[prost(fixed64, optional, tag = "4")]
    unordered: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    decides_in: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Attributes {
    #[prost(oneof = "Update", tags = "1, 2, 3")]
    update: Option<Update>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Update {
    #[prost(message, tag = "1")]
    Publish(Publish),
    #[prost(message, tag = "2")]
    PeerUrls(PeerUrls),
    #[prost(message, tag = "3")]
    Profile(MemberProfile),
}

#[derive(Clone, PartialEq, prost::Message)]
struct MemberProfile {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(message, required, tag = "2")]
    profile: Profile,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Publish {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    client_urls: Vec<String>,
    #[prost(fixed64, tag = "4")]
    directory_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PeerUrls {
    #[prost(fixed64, tag = "1")]
    member: u64,
    #[prost(string, repeated, tag = "2")]
    peer_urls: Vec<String>,
}

impl Payload {
    /// The largest number of bytes that a header adds to application data.
    pub const MAX_OVERHEAD: usize = MAX_HEADER;

    /// Encodes the payload with its header, as the data of an entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Empty => Bytes::new(),
            Self::Application { id, data } => framed(APPLICATION, *id, data),
            Self::Attributes { id, update } => {
                framed(ATTRIBUTES, *id, &Attributes::from(update).encode_to_vec())
            }
            Self::Comparison { id, step } => {
                let step = match *step {
                    ComparisonStep::Begin => Step::default(),
                    ComparisonStep::Answer { index, fingerprint, unordered, decides_in } => {
                        Step { index, fingerprint, unordered, decides_in }
                    }
                };
                framed(COMPARISON, *id, &step.encode_to_vec())
            }
            Self::Levels(to) => [&[LEVELS], levels::encode(*to).as_slice()].concat().into(),
        }
    }

    /// Reads a normal entry.
    ///
    /// # Errors
    /// As for [`decode`](Self::decode), and [`HeaderError::Context`].
    pub fn of(entry: &Entry) -> Result<Self, HeaderError> {
        if !entry.context.is_empty() {
            return Err(HeaderError::Context);
        }
        Self::read(convert::from_raft(entry.data.clone()))
    }

    /// Reads a normal entry, and consumes it.
    ///
    /// # Errors
    /// As for [`of`](Self::of).
    pub fn from_entry(mut entry: Entry) -> Result<Self, HeaderError> {
        if !entry.context.is_empty() {
            return Err(HeaderError::Context);
        }
        Self::read(convert::from_raft(std::mem::take(&mut entry.data)))
    }

    /// Reads an entry's data without copying what was proposed.
    ///
    /// # Errors
    /// The data was not written by [`encode`](Self::encode) of this version or an older one.
    pub fn decode(data: &Bytes) -> Result<Self, HeaderError> {
        Self::read(data.clone())
    }

    fn read(mut data: Bytes) -> Result<Self, HeaderError> {
        let Some((&kind, rest)) = data.split_first() else { return Ok(Self::Empty) };
        if kind == LEVELS {
            return levels::decode(rest).map(Self::Levels);
        }
        if ![APPLICATION, ATTRIBUTES, COMPARISON].contains(&kind) {
            return Err(HeaderError::UnknownKind(kind));
        }

        let id = take_header(&mut data)?;
        if kind == APPLICATION {
            return Ok(Self::Application { id, data });
        }

        if kind == COMPARISON {
            let Step { index, fingerprint, unordered, decides_in } =
                Step::decode(data).map_err(|error| HeaderError::Comparison(error.to_string()))?;
            let answer = ComparisonStep::Answer { index, fingerprint, unordered, decides_in };
            let step = if index == 0 { ComparisonStep::Begin } else { answer };
            return Ok(Self::Comparison { id, step });
        }

        let update = Attributes::decode(data)
            .map_err(|error| HeaderError::Attributes(error.to_string()))?
            .try_into()?;
        Ok(Self::Attributes { id, update })
    }

    /// Reads an entry's data from a borrowed slice, which it copies.
    ///
    /// # Errors
    /// As for [`decode`](Self::decode).
    pub fn decode_slice(data: &[u8]) -> Result<Self, HeaderError> {
        Self::decode(&Bytes::copy_from_slice(data))
    }

    /// The id of the proposal.
    #[must_use]
    pub const fn id(&self) -> Option<ProposalId> {
        match self {
            Self::Empty | Self::Levels(_) => None,
            Self::Application { id, .. }
            | Self::Attributes { id, .. }
            | Self::Comparison { id, .. } => Some(*id),
        }
    }
}

impl AttributeUpdate {
    /// Applies this update to the cluster. Data directory ids are not part of it, but kept beside it: see
    /// [`SnapshotHead::directory_ids`](crate::SnapshotHead::directory_ids).
    ///
    /// # Errors
    /// Why the cluster refuses it, which is the same on every member.
    pub fn apply_to(&self, cluster: &mut Cluster) -> Result<(), ChangeError> {
        match self {
            Self::Publish { member, name, client_urls, .. } => {
                cluster.update_attributes(*member, name, client_urls)
            }
            Self::PeerUrls { member, peer_urls } => cluster.update_peer_urls(*member, peer_urls),
            Self::Profile { member, profile } => cluster.update_profile(*member, profile),
        }
    }
}

/// Whether an entry holds a command for the state machine. Reads only its kind.
#[inline]
#[must_use]
pub fn is_command(entry: &Entry) -> bool {
    entry.data.first() == Some(&APPLICATION) && entry.get_entry_type() == EntryType::EntryNormal
}

/// The id and the proposed data of an entry that [is a command](is_command).
///
/// # Errors
/// As for [`Payload::of`].
#[inline(always)]
pub fn split_command(entry: Entry) -> Result<(ProposalId, Bytes), HeaderError> {
    if !entry.context.is_empty() {
        return Err(HeaderError::Context);
    }
    let mut data = convert::from_raft(entry.data);
    Ok((take_header(&mut data)?, data))
}

/// Removes the kind and the id from the front of `data`.
#[inline(always)] // or the id and the error pass through memory for each command
fn take_header(data: &mut Bytes) -> Result<ProposalId, HeaderError> {
    let Some(([_, origin @ ..], rest)) = data.split_first_chunk::<9>() else {
        return Err(HeaderError::Malformed);
    };
    let origin = u64::from_le_bytes(*origin);
    if origin == 0 {
        return Err(HeaderError::NoOrigin);
    }
    let Some((incarnation, rest)) = read_varint(rest) else { return Err(HeaderError::Malformed) };
    let Some((sequence, rest)) = read_varint(rest) else { return Err(HeaderError::Malformed) };
    data.advance(data.len() - rest.len());
    Ok(ProposalId { origin, incarnation, sequence })
}

/// Whether the data of a normal entry raises the levels. Reads only its kind.
pub(crate) fn is_levels(data: &[u8]) -> bool {
    data.first() == Some(&LEVELS)
}

/// Whether an entry changes a member's attributes. Reads only its kind.
pub(crate) fn is_attributes(entry: &Entry) -> bool {
    entry.data.first() == Some(&ATTRIBUTES) && entry.get_entry_type() == EntryType::EntryNormal
}

fn framed(kind: u8, id: ProposalId, body: &[u8]) -> Bytes {
    let mut data = Vec::with_capacity(framed_len(id, body));
    put_framed(&mut data, kind, id, body);
    data.into()
}

/// The length of `body` with its header.
pub(crate) const fn framed_len(id: ProposalId, body: &[u8]) -> usize {
    1 + size_of::<u64>()
        + encoded_len_varint(id.incarnation)
        + encoded_len_varint(id.sequence)
        + body.len()
}

/// Appends `body` with its header.
pub(crate) fn put_framed(data: &mut Vec<u8>, kind: u8, id: ProposalId, body: &[u8]) {
    data.push(kind);
    data.extend_from_slice(&id.origin.to_le_bytes());
    put_varint(data, id.incarnation);
    put_varint(data, id.sequence);
    data.extend_from_slice(body);
}

/// prost's function takes three times the instructions, since it copies each byte as a slice.
#[inline(always)]
pub(crate) fn put_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

/// Accepts only the shortest form, so that each id has one encoding. prost's function accepts any, and is not inlined.
#[inline(always)]
pub(crate) fn read_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for place in 0..10 {
        let byte = *bytes.get(place)?;
        value |= u64::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            let is_padded = byte == 0 && place > 0;
            let overflows = byte > 1 && place == 9;
            return (!is_padded && !overflows).then(|| (value, &bytes[place + 1..]));
        }
    }
    None
}

impl From<&AttributeUpdate> for Attributes {
    fn from(update: &AttributeUpdate) -> Self {
        let update = match update.clone() {
            AttributeUpdate::Publish { member, name, client_urls, directory_id } => {
                Update::Publish(Publish { member, name, client_urls, directory_id })
            }
            AttributeUpdate::Profile { member, profile } => {
                Update::Profile(MemberProfile { member, profile })
            }
            AttributeUpdate::PeerUrls { member, peer_urls } => {
                Update::PeerUrls(PeerUrls { member, peer_urls })
            }
        };
        Self { update: Some(update) }
    }
}

impl TryFrom<Attributes> for AttributeUpdate {
    type Error = HeaderError;

    fn try_from(attributes: Attributes) -> Result<Self, HeaderError> {
        match attributes.update {
            Some(Update::Publish(Publish { member, name, client_urls, directory_id })) => {
                Ok(Self::Publish { member, name, client_urls, directory_id })
            }
            Some(Update::Profile(MemberProfile { member, profile })) => {
                Ok(Self::Profile { member, profile })
            }
            Some(Update::PeerUrls(PeerUrls { member, peer_urls })) => {
                Ok(Self::PeerUrls { member, peer_urls })
            }
            None => {
                Err(HeaderError::Attributes("an update that this version does not know".into()))
            }
        }
    }
}

#[cfg(test)]
mod tests;
