//! The commands of machine level 0, in their released form. Not generated, because these types must not grow.
//! [`oarlock_kv::pb::Command`] has the commands of all levels.

/// One change of the key-value state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Command {
    /// The change; `None` for a command of a later level.
    #[prost(oneof = "command::Op", tags = "1, 2, 3")]
    pub op: Option<command::Op>,
}

/// The types within [`Command`].
pub mod command {
    use crate::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

    /// The kinds of changes.
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Op {
        /// Writes one key.
        #[prost(message, tag = "1")]
        Put(PutRequest),
        /// Deletes keys.
        #[prost(message, tag = "2")]
        DeleteRange(DeleteRangeRequest),
        /// Compares, and runs one of two lists of requests.
        #[prost(message, tag = "3")]
        Txn(TxnRequest),
    }
}
