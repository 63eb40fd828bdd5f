//! Lets a member that asks for admission notice that its cluster spells the listed URLs in another way.

use oarlock_membership::{Cluster, Member, same_urls};

use super::peers::StartingMember;
use super::{MemberList, SetupError};
use crate::rounds::Evidence;

/// Returns a list with the URLs that the members of a cluster have for the same addresses.
pub(super) type Respell = fn(&[(String, Vec<String>)], &[Member]) -> MemberList;

impl StartingMember<'_> {
    /// Ends the question if the list has to be spelled in another way. Requests name a member by the text of its URL,
    /// so this precedes them: the cluster could otherwise add a second member at one address.
    pub(super) fn check_spelling(&self, evidence: &Evidence) -> Result<(), SetupError> {
        let Some(respell) = self.respell else { return Ok(()) };
        let mut members: Vec<Member> = Vec::new();
        for member in evidence.clusters().flat_map(Cluster::members) {
            if !members.iter().any(|known| same_urls(&known.peer_urls, &member.peer_urls)) {
                members.push(member.clone());
            }
        }

        let list = respell(&self.intent.members, &members);
        if list == self.intent.members { Ok(()) } else { Err(SetupError::Respelled(list)) }
    }
}
