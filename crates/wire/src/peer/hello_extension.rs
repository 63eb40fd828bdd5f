//! Additional fields of a hello: the sender's start nonce, its limit of learners and its history, and the receiver's
//! last acknowledged entry and data directory id.

use bytes::Bytes;
use oarlock_membership::History;
use prost::Message;

use super::WireError;

/// The fields of a hello beside those of [`Hello`](super::Hello). A member that reads only library level 0 sends
/// none of them.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct HelloExtension {
    /// A random number for each start of the node. The last index in a hello can be outdated only if the receiver has
    /// admitted this start before, because until then the sender has acknowledged nothing.
    #[prost(fixed64, tag = "16")]
    pub start_nonce: u64,
    /// From a leader: the last entry that the receiver has acknowledged in the hello's term. If the receiver's log ends
    /// earlier, it was rolled back.
    #[prost(uint64, tag = "17")]
    pub acknowledged: u64,
    /// The sender's commit index.
    #[prost(uint64, tag = "18")]
    pub commit: u64,
    /// The limit of learners in the sender's cluster. Members that read less than library level 4 do not name it.
    #[prost(uint64, optional, tag = "20")]
    pub max_learners: Option<u64>,
    /// The last history id in the sender's log.
    #[prost(message, optional, tag = "21")]
    pub history: Option<History>,
    /// Whether that id is final.
    #[prost(bool, tag = "22")]
    pub is_settled: bool,
    /// The id of the receiver's data directory in the sender's log; 0 if that has none.
    #[prost(fixed64, tag = "24")]
    pub receiver_birth: u64,
}

impl HelloExtension {
    /// Appends these fields to an encoded hello.
    pub fn add_to(self, hello: &[u8]) -> Bytes {
        [hello, &self.encode_to_vec()].concat().into()
    }

    /// Reads these fields from a peer's hello.
    ///
    /// # Errors
    /// The hello is not valid protobuf.
    pub fn of(hello: Bytes) -> Result<Self, WireError> {
        Ok(<Self as Message>::decode(hello)?)
    }
}
