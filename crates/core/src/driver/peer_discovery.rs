//! Finds a leader that cannot reach this member.
//!
//! A member that cannot be dialled is served over connections that it opens itself ([`oarlock_transport`]), so it has
//! to know its leader. If the leader was added while this member lagged behind, neither can reach the other. The other
//! members know both.

use std::time::{Duration, Instant};

use oarlock_membership::{Cluster, Member};

/// Election timeouts without a leader after which the member asks the others: by then an ordinary election has ended.
const LEADERLESS_TIMEOUTS: u32 = 2;
/// The pause between two rounds of queries.
const PAUSE: Duration = Duration::from_secs(5);

/// When to ask the other members for peers that this one does not know.
#[derive(Debug, Default)]
pub struct PeerDiscovery {
    due: Option<Instant>,
}

impl PeerDiscovery {
    /// Returns whether to ask now, and sets the time of the next round.
    pub fn poll_due(&mut self, has_leader: bool, timeout: Duration, now: Instant) -> bool {
        if has_leader {
            self.due = None;
            return false;
        }
        let due = *self.due.get_or_insert(now + LEADERLESS_TIMEOUTS * timeout);
        if now >= due {
            self.due = Some(now + PAUSE);
        }
        now >= due
    }
}

/// The members of cluster `id` in these answers that are not known yet. A member that one of the answers calls removed
/// is left out.
pub fn unknown_members(
    id: u64,
    answers: &[Cluster],
    is_known: impl Fn(u64) -> bool,
) -> Vec<Member> {
    let ours = answers.iter().filter(|cluster| cluster.id() == id);
    let mut found: Vec<Member> = Vec::new();
    for member in ours.clone().flat_map(Cluster::members) {
        let is_found = found.iter().any(|found| found.id == member.id);
        let is_removed = ours.clone().any(|cluster| cluster.is_removed(member.id));
        if !is_found && !is_known(member.id) && !is_removed {
            found.push(member.clone());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use oarlock_membership::Change;

    use super::*;

    #[test]
    fn others_are_asked_after_two_election_timeouts_without_a_leader_and_then_every_five_seconds() {
        let (mut discovery, start, timeout) =
            (PeerDiscovery::default(), Instant::now(), Duration::from_secs(1));
        let mut asked = |has_leader, secs| {
            discovery.poll_due(has_leader, timeout, start + Duration::from_secs(secs))
        };
        assert_eq!(
            [0, 1, 2, 3, 6, 7].map(|at| asked(false, at)),
            [false, false, true, false, false, true]
        );
        assert!(
            !asked(true, 20) && !asked(false, 21) && asked(false, 23),
            "a leader ends the search"
        );
    }

    #[test]
    fn only_unknown_members_of_the_same_cluster_are_met() {
        let cluster = |id, members: &[u64], removed: &[u64]| {
            let mut cluster = Cluster::new(id);
            for &id in members.iter().chain(removed) {
                let peer_urls = vec![format!("http://m{id}:1")];
                let member = Member { id, peer_urls, ..Member::default() };
                cluster.apply(&Change::AddVoter(member)).expect("new");
            }
            for id in removed {
                cluster.apply(&Change::Remove(*id)).expect("it is there");
            }
            cluster
        };
        let answers =
            [cluster(7, &[1, 2, 3], &[]), cluster(7, &[1, 2, 4], &[3]), cluster(8, &[5], &[])];
        let found = unknown_members(7, &answers, |id| id <= 1);
        assert_eq!(found.iter().map(|member| member.id).collect::<Vec<_>>(), [2, 4]);
    }
}
