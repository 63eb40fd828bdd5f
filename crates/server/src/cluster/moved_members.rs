//! Members whose peer URLs are not those that the cluster lists (M8).

use std::time::Duration;

use oarlock_etcd_api::CommandResult;
use oarlock_etcd_config::shell_word;
use oarlock_membership::{Cluster, Member, same_urls};
use oarlock_raftnode::NodeHandle;
use oarlock_raftnode::status::Observer;

/// The URLs that `--moved-members` has for a member, by its id in hexadecimal or by its name.
pub(crate) fn new_urls(moved: &[(String, Vec<String>)], member: &Member) -> Vec<String> {
    let by_id = moved.iter().find(|(key, _)| u64::from_str_radix(key, 16) == Ok(member.id));
    let found = by_id.or_else(|| moved.iter().find(|(key, _)| *key == member.name));
    found.map(|(_, urls)| urls.clone()).unwrap_or_default()
}

/// The names and ids in `--moved-members` that stand for no member of `cluster`.
fn unknown<'a>(moved: &'a [(String, Vec<String>)], cluster: &Cluster) -> Vec<&'a str> {
    let unknown = moved.iter().filter(|entry| !names_a_member(entry, cluster));
    unknown.map(|(key, _)| key.as_str()).collect()
}

fn names_a_member(entry: &(String, Vec<String>), cluster: &Cluster) -> bool {
    cluster.members().any(|member| !new_urls(std::slice::from_ref(entry), member).is_empty())
}

/// Warns of entries of `--moved-members` that have no effect, once the committed entries are applied. They are no
/// error: later entries may add or name the member.
pub(crate) async fn warn_of_unknown(
    moved: Vec<(String, Vec<String>)>,
    node: NodeHandle<CommandResult>,
) {
    if moved.is_empty() {
        return;
    }

    let is_applied =
        node.until_applied(node.vitals().commit, Duration::from_mins(10)).await.is_ok();
    let cluster = node.cluster();
    let unknown = unknown(&moved, &cluster);
    if !is_applied || unknown.is_empty() {
        return;
    }

    let known = cluster.members().map(|member| format!("{:x} {:?}", member.id, member.name));
    let known = known.collect::<Vec<_>>().join(", ");
    log::warn!(
        target: "oarlock_server::moves",
        "--moved-members: {unknown:?} is not a member's name or id; the members are {known}"
    );
}

/// Words the node's warning in terms of flags and commands.
pub(crate) struct Advice {
    /// Whether the member has only ever run alone, and its flags list others. That is no move, and has its own warning.
    pub(crate) is_unexpectedly_alone: bool,
    /// The peer URLs as the flag spells them. The node may have the spelling from before an update.
    pub(crate) given: Vec<String>,
}

impl Observer for Advice {
    fn peer_urls_differ(&self, listed: &Member, _: &[String]) {
        if self.is_unexpectedly_alone || same_urls(&listed.peer_urls, &self.given) {
            return;
        }

        let id = listed.id;
        let old = listed.peer_urls.join(",");
        let new = shell_word(self.given.join(","));
        log::warn!(
            target: "oarlock_server::moves",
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
        let (mut cluster, peer_urls) = (Cluster::new(1), vec!["http://h:1".into()]);
        let member = Member { id: 0xb, peer_urls, ..Member::default() };
        cluster.apply(&oarlock_membership::Change::AddVoter(member)).expect("the first");
        assert_eq!(unknown(&moved, &cluster), ["m1"]);
    }
}
