//! Lets a member that asks for admission notice that its cluster spells the listed URLs in another way.

use std::time::Duration;

use oarlock_membership::{Cluster, Member, same_urls};

use super::peers::StartingMember;
use super::{Goal, MemberList, SetupError};
use crate::rounds::{Evidence, Next};

/// How long the lookups may go on failing, before the start ends.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a list with the URLs that the members of a cluster have for the same addresses. Fails with a URL whose host
/// cannot be resolved, if that could identify the entry of one of the given names.
pub(super) type Respell =
    fn(&[(String, Vec<String>)], &[String], &[Member]) -> Result<MemberList, String>;

impl StartingMember<'_> {
    /// Ends the check if the list has to be spelled in another way, and returns a wait if that is not known (M26).
    /// Requests name a member by the text of its URL, so this precedes them: the cluster could otherwise add a second
    /// member at one address.
    pub(super) fn check_spelling<T>(
        &self,
        evidence: &Evidence,
    ) -> Result<Option<Next<T, SetupError>>, SetupError> {
        let Some(respell) = self.respell else { return Ok(None) };
        let mut members: Vec<Member> = Vec::new();
        for member in evidence.clusters().flat_map(Cluster::members) {
            if !members.iter().any(|known| same_urls(&known.peer_urls, &member.peer_urls)) {
                members.push(member.clone());
            }
        }

        let intent = &self.intent;
        let names = intent.members.iter().map(|(name, _)| name.clone());
        let needs_all = intent.goal == Goal::JoinAsListed;
        let needed: Vec<_> = names.filter(|name| needs_all || *name == intent.name).collect();

        let failing_since = self.lookup_fails_since.take().unwrap_or(self.asker.network.now());
        match respell(&intent.members, &needed, &members) {
            Ok(list) if list == intent.members => Ok(None),
            Ok(list) => Err(SetupError::Respelled(list)),
            Err(url) => {
                let error = SetupError::Unresolved { url };
                if self.asker.network.now() >= failing_since + LOOKUP_TIMEOUT {
                    return Err(error);
                }
                self.lookup_fails_since.set(Some(failing_since));
                Ok(Some(Next::Wait(format!("waiting, because {error}"), error)))
            }
        }
    }
}
