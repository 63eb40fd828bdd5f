//! The description of a node in a handshake.

use bytes::Bytes;
use prost::Message;

use super::WireError;

/// The data that two nodes exchange in every handshake, opaque to the transport. At most 4 KiB. Fields may be added,
/// because unknown ones are skipped.
///
/// ```
/// # use oarlock_wire::Hello;
/// let hello = Hello { birth: 7, last_index: 100, ..Hello::default() };
/// assert_eq!(Hello::decode(hello.encode())?, hello);
/// # Ok::<(), oarlock_wire::WireError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Hello {
    /// The id of the data directory: a random number from when it was created. Another number with the same member id
    /// means another directory: the member's data was deleted, with its votes and acknowledged entries (etcd #13509).
    #[doc(alias = "data_directory_id")]
    #[prost(fixed64, tag = "1")]
    pub birth: u64,
    /// The last entry that is durable in the node's log. If it is lower than what the node once acknowledged, the log
    /// was rolled back.
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The URLs for peers, as far as the node knows them.
    #[prost(string, repeated, tag = "4")]
    pub peer_urls: Vec<String>,
}

/// The optional features that a member supports, in further fields of the same message. Members of earlier versions
/// skip these fields and do not send them. A frame that needs an ability is sent only to members that name it.
///
/// ```
/// # use oarlock_wire::{Abilities, Hello};
/// let hello = Hello { birth: 7, ..Hello::default() };
/// let bytes = Abilities::all().add_to(&hello.encode());
/// assert!(Abilities::of(bytes.clone())?.questions && !Abilities::of(hello.encode())?.questions);
/// assert_eq!(Hello::decode(bytes)?, hello);
/// # Ok::<(), oarlock_wire::WireError>(())
/// ```
#[doc(alias = "Capabilities")]
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct Abilities {
    /// The member reads questions and answers ([`QuestionFrame`](super::QuestionFrame)).
    #[prost(bool, tag = "19")]
    pub questions: bool,
}

impl Abilities {
    /// All abilities of this version. `Abilities::default()` has none.
    #[must_use]
    pub const fn all() -> Self {
        Self { questions: true }
    }

    /// Appends these fields to an encoded hello.
    #[must_use]
    pub fn add_to(self, hello: &[u8]) -> Bytes {
        [hello, &self.encode_to_vec()].concat().into()
    }

    /// The abilities in a peer's hello.
    ///
    /// # Errors
    /// As for [`Hello::decode`].
    pub fn of(hello: Bytes) -> Result<Self, WireError> {
        super::limit("hello", hello.len(), Hello::MAX)?;
        Ok(<Self as Message>::decode(hello)?)
    }
}

impl Hello {
    /// The limit of the transport, in bytes.
    pub const MAX: usize = 4096;

    /// The hello of a node whose durable log ends with the entry at `last_index`, of `term`.
    #[must_use]
    pub const fn new(birth: u64, last_index: u64, term: u64, peer_urls: Vec<String>) -> Self {
        Self { birth, last_index, term, peer_urls }
    }

    /// Encodes the hello, without the URLs if it would be too long with them.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        if self.encoded_len() > Self::MAX {
            let short = Self { peer_urls: Vec::new(), ..self.clone() };
            return short.encode_to_vec().into();
        }
        self.encode_to_vec().into()
    }

    /// Decodes a hello. Empty bytes give an empty one.
    ///
    /// # Errors
    /// [`WireError::Malformed`] and [`WireError::TooLarge`].
    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        super::limit("hello", bytes.len(), Self::MAX)?;
        Ok(<Self as Message>::decode(bytes)?)
    }
}
