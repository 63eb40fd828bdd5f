//! Member and cluster ids in hexadecimal, as etcd writes them.

use std::fmt;

/// A member's or cluster's id in a log line: hexadecimal without padding, as `etcdctl` and the data directory's tools
/// print it.
pub struct Hex(pub u64);

impl fmt::Display for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl fmt::Debug for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Several ids.
pub struct HexList<'a>(pub &'a [u64]);

impl fmt::Debug for HexList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|id| Hex(*id))).finish()
    }
}

/// An id as JSON: a string, as in etcd's `raft.status`. Numbers beyond 2^53 do not survive every reader.
pub fn one<S: serde::Serializer>(id: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(&Hex(*id))
}

/// Several ids as JSON.
pub fn many<S: serde::Serializer>(ids: &[u64], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(ids.iter().map(|id| format!("{id:x}")))
}
