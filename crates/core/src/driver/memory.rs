//! Additional fields of a hello: the start of the sender, what it remembers of the receiver's log (M1), and its limit
//! of learners (L12).

use bytes::Bytes;
use oarlock_wire::WireError;
use prost::Message;

/// The fields of a hello beside those of [`Hello`](oarlock_wire::Hello). All are 0 in hellos of the first release.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Memory {
    /// A random number for each start of the node. Its hellos may be checked after its log has grown; before the first
    /// one was accepted, it has acknowledged nothing.
    #[prost(fixed64, tag = "16")]
    pub life: u64,
    /// From a leader: the last entry that the receiver has acknowledged in the hello's term. If the receiver's log ends
    /// earlier, it was rolled back.
    #[prost(uint64, tag = "17")]
    pub acknowledged: u64,
    /// The sender's commit index.
    #[prost(uint64, tag = "18")]
    pub commit: u64,
    /// The limit of learners in the sender's cluster. Releases up to cebf256 do not name it.
    #[prost(uint64, optional, tag = "20")]
    pub max_learners: Option<u64>,
}

impl Memory {
    pub fn add_to(self, hello: &[u8]) -> Bytes {
        [hello, &self.encode_to_vec()].concat().into()
    }

    pub fn of(hello: Bytes) -> Result<Self, WireError> {
        Ok(<Self as Message>::decode(hello)?)
    }
}
