//! Members whose peer URLs are not those that the cluster lists (M8).

use oarlock_membership::Member;
use oarlock_raftnode::Observer;

/// The URLs that `--moved-members` has for a member, by its id in hexadecimal or by its name.
pub(crate) fn new_urls(moved: &[(String, Vec<String>)], member: &Member) -> Vec<String> {
    let by_id = moved.iter().find(|(key, _)| u64::from_str_radix(key, 16) == Ok(member.id));
    let found = by_id.or_else(|| moved.iter().find(|(key, _)| *key == member.name));
    found.map(|(_, urls)| urls.clone()).unwrap_or_default()
}

/// Words the node's warning in terms of flags and commands.
pub(crate) struct Advice;

impl Observer for Advice {
    fn peer_urls_differ(&self, listed: &Member, configured: &[String]) {
        let (id, old, new) = (listed.id, listed.peer_urls.join(","), configured.join(","));
        log::warn!(
            "--initial-advertise-peer-urls is {new}, but the peer URL in force for this member is {old}. To change \
             it, run `etcdctl member update {id:x} --peer-urls={new}`. If that fails because most members have moved, \
             first start each with --moved-members NAME=URL,..."
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_named_by_its_id_or_its_name() {
        let moved = oarlock_membership::parse_initial_cluster("m1=http://a:1,0b=http://b:1");
        let moved = moved.expect("a valid list");
        let urls = |id, name: &str| {
            new_urls(&moved, &Member { id, name: name.into(), ..Member::default() })
        };
        assert_eq!(urls(1, "m1"), ["http://a:1"]);
        assert_eq!(urls(0xb, "m1"), ["http://b:1"]);
        assert_eq!(urls(2, ""), [""; 0]);
    }
}
