//! The encoding of the levels, in an entry and in the head of a snapshot.

use oarlock_logstore::HeaderError;
use oarlock_membership::Levels;
use prost::Message;

/// The levels, as encoded in an entry and in the head of a snapshot.
#[derive(Clone, Copy, PartialEq, Message)]
struct LevelsRecord {
    #[prost(uint32, tag = "1")]
    library: u32,
    #[prost(uint32, tag = "2")]
    machine: u32,
}

/// Encodes the body of an entry that raises the levels.
pub(crate) fn encode(levels: Levels) -> Vec<u8> {
    let Levels { library, machine } = levels;
    LevelsRecord { library, machine }.encode_to_vec()
}

/// Decodes what [`encode`] wrote.
pub(crate) fn decode(body: &[u8]) -> Result<Levels, HeaderError> {
    let record =
        LevelsRecord::decode(body).map_err(|error| HeaderError::Levels(error.to_string()))?;
    let LevelsRecord { library, machine } = record;
    if library == 0 {
        return Err(HeaderError::Levels("level 0 has no such entry".into()));
    }
    Ok(Levels { library, machine })
}
