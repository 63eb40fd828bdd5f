//! The ids and names of members, and the initial configurations of groups.

use std::collections::BTreeSet;

use oarlock_membership::{Change, ChangeRequest, Cluster, Configuration, History, Levels, Member};

/// The levels at which groups are bootstrapped. They are part of a group's cluster id, so they never change.
const BOOTSTRAP_LEVELS: Levels = Levels::new(4, 0);

/// The generation of the first members of a forked group. It is above 0, so that they can be invited.
const FORKED: u32 = 1;

/// The index at which the log of a forked group begins.
pub const FORK_INDEX: u64 = 1;

/// A group's member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupMember {
    /// The id of the group.
    pub id: u64,
    pub member: u64,
}

/// The host of a member.
///
/// A member's id is its host's id plus 2^32 times a *generation*. The members that
/// `Host::create` makes have generation 0, so their ids equal their hosts' ids. Each member that
/// is added gets a higher generation than all before it.
#[must_use]
pub const fn host_of(member: u64) -> u32 {
    member as u32
}

pub const fn generation_of(member: u64) -> u32 {
    (member >> 32) as u32
}

pub const fn member_id(host: u32, generation: u32) -> u64 {
    (generation as u64) << 32 | host as u64
}

/// A placeholder for a peer URL, which names the host. It is never dialled, so that hosts can move. URLs are unique in
/// a cluster, so a group has at most one member on a host.
fn url_of(host: u32) -> String {
    format!("http://{host}.host.invalid:1")
}

/// The second URL of a member that replaces `member`. This URL records the move in the group's state, and limits a
/// member to one successor.
fn replacement_url(member: u64) -> String {
    format!("http://{member}.replaced.invalid:1")
}

/// The id of the member that the owner of these URLs replaces.
pub fn replaced_by(urls: &[String]) -> Option<u64> {
    urls.iter().find_map(|url| {
        url.strip_prefix("http://")?.strip_suffix(".replaced.invalid:1")?.parse().ok()
    })
}

/// The predecessor that `member` has to remove, now that `member` has become a voter.
pub fn due_removal(cluster: &Cluster, member: u64) -> Option<u64> {
    let successor = cluster.member(member).filter(|member| member.is_voter())?;
    replaced_by(&successor.peer_urls).filter(|old| cluster.member(*old).is_some())
}

fn new_member(id: u64, replaced: Option<u64>) -> Member {
    Member::new(id, [url_of(host_of(id))].into_iter().chain(replaced.map(replacement_url)))
}

/// Whether these are the URLs that a host gives to a member.
pub fn has_own_urls(id: u64, urls: &[String]) -> bool {
    new_member(id, replaced_by(urls)).peer_urls == urls
}

/// The member of a cluster on a host.
pub fn member_on(cluster: &Cluster, host: u32) -> Option<&Member> {
    cluster.members().find(|member| host_of(member.id) == host)
}

/// A sort key that orders the members differently in each group: `SplitMix64`'s finalizer.
pub const fn shuffled(group: u64, member: u64) -> u64 {
    let mixed = group.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ member;
    let mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

pub fn name_of(group: u64, host: u32) -> String {
    format!("group-{group}-host-{host}")
}

/// The next member of a group, on `host`.
pub fn next_member(cluster: &Cluster, host: u32, replaced: Option<u64>) -> Member {
    let ids = cluster.members().map(|member| member.id).chain(cluster.removed().iter().copied());
    let generation = ids.map(generation_of).max().unwrap_or(0).saturating_add(1);
    new_member(member_id(host, generation), replaced)
}

/// Hashes `text` and the hosts in the same way as a cluster id.
fn derive_id(text: &str, hosts: &BTreeSet<u32>) -> u64 {
    let listed: Vec<_> = hosts.iter().map(|host| (host.to_string(), [url_of(*host)])).collect();
    Cluster::from_initial(text, &listed).map_or(0, |cluster| cluster.id())
}

/// This bit is set in generated group ids, so that they differ from a program's sequential ids.
pub const HANDED_OUT: u64 = 1 << 63;

/// The alternative id of a child whose first id is taken. All hosts derive the same id.
pub fn renamed_id(cluster: u64) -> u64 {
    derive_id(&format!("renamed/{cluster:x}"), &[1].into()) | HANDED_OUT
}

/// The cluster id in the handshake between hosts with this token.
pub fn token_id(token: &str) -> u64 {
    derive_id(&format!("hosts/{token}"), &[1].into())
}

/// The initial configuration of a new group. Founders with different lists derive different cluster ids, and refuse
/// each other.
pub fn founders(token_id: u64, group: u64, hosts: &BTreeSet<u32>) -> Cluster {
    let mut cluster = Cluster::new(derive_id(&format!("{token_id:x}/{group}"), hosts));
    for &host in hosts {
        let name = name_of(group, host);
        let member = Member { name, ..Member::new(host.into(), [url_of(host)]) };
        let added = cluster.apply(&Change::AddVoter(member));
        debug_assert!(added.is_ok(), "ids and URLs differ, and the caller has refused host 0");
    }
    cluster.bootstrapped_at(BOOTSTRAP_LEVELS)
}

/// The initial configuration of the `child` that the entry at `index` forks from `parent`. It has the parent's hosts
/// and roles. A move that is under way continues in both groups.
pub fn forked(parent: &Cluster, index: u64, child: u64) -> Cluster {
    let hosts = parent.members().map(|member| host_of(member.id)).collect();
    let voters: Vec<_> = parent.voters().map(|voter| voter.id.to_string()).collect();
    let id = derive_id(&format!("{:x}/{index}/{child}/{}", parent.id(), voters.join(",")), &hosts);

    let mut cluster = Cluster::new(id).with_max_learners(parent.max_learners());
    let mut configuration = Configuration::default();
    for member in parent.voters().chain(parent.learners()) {
        let replaced = replaced_by(&member.peer_urls).filter(|old| parent.member(*old).is_some());
        let name = name_of(child, host_of(member.id));
        let founder =
            Member { name, ..new_member(id_in_child(member.id), replaced.map(id_in_child)) };
        let request = if member.is_voter() {
            ChangeRequest::new(Change::AddVoter(founder))
        } else if parent.awaits_promotion(member.id) {
            ChangeRequest::add_future_voter(founder)
        } else {
            ChangeRequest::new(Change::AddLearner(founder))
        };
        let added = cluster.apply_request(&configuration, &request.with_max_learners(u64::MAX));
        debug_assert!(added.is_ok(), "ids and URLs differ, as those of the parent do");
        configuration = added.unwrap_or(configuration);
    }

    let history = parent.history().map(|of| {
        let id = derive_id(&format!("{:x}/{index}/{child}", of.id), &[1].into());
        History::new(id, 1)
    });
    cluster.bootstrapped_at(parent.levels()).with_history(history)
}

/// The id that a parent's `member` has in a forked group.
const fn id_in_child(member: u64) -> u64 {
    member_id(host_of(member), FORKED)
}
