//! What the tests of the core share.

use oarlock_membership::Member;

pub(crate) mod sim;

pub(crate) fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://joiner{id}:1")], ..Member::default() }
}
