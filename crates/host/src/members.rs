//! The ids and names of members, and the clusters that groups are founded as.

use std::collections::BTreeSet;

use oarlock_raftnode::Levels;
use oarlock_raftnode::membership::{Change, Cluster, Member};

/// The levels at which groups are founded. They are part of a group's cluster id, so they never change.
const FOUNDING_LEVELS: Levels = Levels::new(4, 0);

/// The host of a member.
///
/// A member's id is its host's id plus 2^32 times a *generation*. Founders are of generation 0, so their ids are those
/// of their hosts. Each member that is added gets a higher generation than all before it.
#[must_use]
pub const fn host_of(member: u64) -> u32 {
    member as u32
}

pub(crate) const fn generation_of(member: u64) -> u32 {
    (member >> 32) as u32
}

pub(crate) const fn member_id(host: u32, generation: u32) -> u64 {
    (generation as u64) << 32 | host as u64
}

/// A host in the place of a peer URL. It is never dialled, so that hosts can move. URLs are unique in a cluster, so a
/// group has at most one member on a host.
pub(crate) fn url_of(host: u32) -> String {
    format!("http://{host}.host.invalid:1")
}

pub(crate) fn name_of(group: u64, host: u32) -> String {
    format!("group-{group}-host-{host}")
}

/// The next member of a group, on `host`.
pub(crate) fn next_member(cluster: &Cluster, host: u32) -> Member {
    let ids = cluster.members().map(|member| member.id).chain(cluster.removed().iter().copied());
    let generation = ids.map(generation_of).max().unwrap_or(0).saturating_add(1);
    Member::new(member_id(host, generation), [url_of(host)])
}

/// A hash of `text` and the hosts, as the ids of clusters are derived.
fn derive_id(text: &str, hosts: &BTreeSet<u32>) -> u64 {
    let listed: Vec<_> = hosts.iter().map(|host| (host.to_string(), [url_of(*host)])).collect();
    Cluster::from_initial(text, &listed).map_or(0, |cluster| cluster.id())
}

/// The cluster id with which hosts of this token greet each other.
pub(crate) fn token_id(token: &str) -> u64 {
    derive_id(&format!("hosts/{token}"), &[1].into())
}

/// A new group. Founders with different lists derive different ids, and refuse each other.
pub(crate) fn founders(token_id: u64, group: u64, hosts: &BTreeSet<u32>) -> Cluster {
    let mut cluster = Cluster::new(derive_id(&format!("{token_id:x}/{group}"), hosts));
    for &host in hosts {
        let name = name_of(group, host);
        let member = Member { name, ..Member::new(host.into(), [url_of(host)]) };
        let added = cluster.apply(&Change::AddVoter(member));
        debug_assert!(added.is_ok(), "ids and URLs differ, and the caller has refused host 0");
    }
    cluster.founded_at(FOUNDING_LEVELS)
}
