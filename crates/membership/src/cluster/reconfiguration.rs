//! Checks that a majority is available after a change. The caller says which members are available.

use std::fmt;

use crate::{Cluster, Member, quorum};

/// After the change, too few voters would be available for a majority.
///
/// Start the members that are down first, or remove one of them instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub struct NotReady {
    /// Voters after the change.
    pub voters: usize,
    /// How many voters make a majority.
    pub needed: usize,
    /// How many voters are available.
    pub counting: usize,
}

impl NotReady {
    /// The error for a change that leaves `voters` voters, of which only `counting` are available.
    #[must_use]
    pub const fn new(voters: usize, counting: usize) -> Self {
        Self { voters, counting, needed: quorum::size(voters) }
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, needed, counting } = self;
        match voters {
            0 => f.write_str("no voter would be left"),
            _ => write!(
                f,
                "the cluster would need {needed} of its {voters} voters, and has only {counting} available"
            ),
        }
    }
}

/// # Preparing a change
///
/// Strict reconfiguration: checks that a majority is available *after* the change.
///
/// The caller says which members are available. With [`Member::is_started`], the methods are etcd's static checks
/// (`IsReadyToAddVotingMember` and others in `server/etcdserver/api/membership/cluster.go`). With the members that are
/// connected, they are its live checks (`mayAddMember` and others in `server/etcdserver/server.go`), for which etcd has
/// separate code. A proposer should make both. They only advise the proposer; members do not repeat them when the
/// change is applied.
///
/// Differences from etcd: a promoted learner must be available like any other member (etcd assumes that it has
/// started); a learner can always be removed, because that changes no majority; and the live check uses the voters
/// after the change (etcd asked for *every* voter before an addition, etcd #21667).
impl Cluster {
    /// A member to add at these URLs, as from [`Member::joining`]. If its id is that of a removed member, because the
    /// clock has not advanced since the URLs were last added, the id is derived from the next unused second instead.
    ///
    /// ```
    /// # use oarlock_membership::{Change, Cluster};
    /// let mut cluster = Cluster::from_initial("token", &[("a", ["http://h1:2380"])])?;
    /// for _ in 0..3 {
    ///     let member = cluster.new_member(["http://h2:2380"], 1_700_000_000);
    ///     cluster.apply(&Change::AddLearner(member.clone()))?;
    ///     cluster.apply(&Change::Remove(member.id))?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn new_member<U: Into<String>>(
        &self,
        peer_urls: impl IntoIterator<Item = U>,
        mut unix_seconds: u64,
    ) -> Member {
        let mut member = Member::joining(peer_urls, unix_seconds);
        while self.is_removed(member.id) {
            unix_seconds = unix_seconds.wrapping_add(1);
            member = Member::joining(member.peer_urls, unix_seconds);
        }
        member
    }

    /// Checks whether a voter may be added: the available voters must make a majority even if the new one never starts.
    ///
    /// A single available voter may always get a second one, or no cluster could grow. The new voter then has to start
    /// before the cluster can commit again.
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn ready_to_add_voter(&self, counts: impl Fn(&Member) -> bool) -> Result<(), NotReady> {
        let voters = self.voters().count();
        let counting = self.voters().filter(|voter| counts(voter)).count();
        if voters == 1 && counting == 1 { Ok(()) } else { require_majority(voters + 1, counting) }
    }

    /// Checks whether a member may be removed: the available voters among the rest must make a majority of the rest.
    ///
    /// Always `Ok` for a learner, and for an unknown id, which [`Cluster::validate`] refuses.
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn ready_to_remove(
        &self,
        id: u64,
        counts: impl Fn(&Member) -> bool,
    ) -> Result<(), NotReady> {
        if self.member(id).is_none_or(|member| member.is_learner) {
            return Ok(());
        }
        let remaining = self.voters().filter(|voter| voter.id != id);
        let voters = remaining.clone().count();
        let counting = remaining.filter(|voter| counts(voter)).count();
        require_majority(voters, counting)
    }

    /// Checks whether a learner may become a voter: the available voters, including the learner if it is available,
    /// must make a majority.
    ///
    /// Only the leader knows whether the learner has caught up.
    ///
    /// # Errors
    /// [`NotReady`].
    pub fn ready_to_promote(
        &self,
        id: u64,
        counts: impl Fn(&Member) -> bool,
    ) -> Result<(), NotReady> {
        let others = self.voters().filter(|voter| voter.id != id);
        let voters = others.clone().count() + 1;
        let counting = others.chain(self.member(id)).filter(|member| counts(member)).count();
        require_majority(voters, counting)
    }
}

fn require_majority(voters: usize, counting: usize) -> Result<(), NotReady> {
    if quorum::is_majority(counting, voters) {
        Ok(())
    } else {
        Err(NotReady::new(voters, counting))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Change;

    /// A cluster with one member for each character: `V` and `v` are voters, `L` and `l` learners; upper case means
    /// started. Ids count from 1.
    fn cluster(members: &str) -> Cluster {
        let mut cluster = Cluster::new(1).with_max_learners(9);
        for (id, member) in (1..).zip(members.chars()) {
            let name = if member.is_uppercase() { format!("m{id}") } else { String::new() };
            let added = Member { id, name, ..Member::default() };
            let learner = member.eq_ignore_ascii_case(&'l');
            cluster
                .apply(&if learner { Change::AddLearner(added) } else { Change::AddVoter(added) })
                .expect("a new id");
        }
        cluster
    }

    /// The cases of etcd's TestIsReadyToAddVotingMember.
    #[test]
    fn a_voter_is_added_only_if_the_others_suffice() {
        for (members, ready) in [
            ("vvv", false),
            ("Vv", false),
            ("Vvv", false),
            ("V", true),
            ("VVv", false),
            ("VVV", true),
            ("VVVv", true),
            ("", false),
            ("VVll", true),
            ("VvLL", false),
        ] {
            assert_eq!(
                cluster(members).ready_to_add_voter(Member::is_started).is_ok(),
                ready,
                "{members:?}"
            );
        }

        assert_eq!(
            cluster("VVv").ready_to_add_voter(Member::is_started),
            Err(NotReady { voters: 4, needed: 3, counting: 2 })
        );
        assert!(
            cluster("v").ready_to_add_voter(Member::is_started).is_err(),
            "the only voter has to count"
        );
    }

    /// The cases of etcd's TestIsReadyToRemoveVotingMember, and two more at the end.
    #[test]
    fn a_voter_is_removed_only_if_the_rest_suffices() {
        for (members, id, ready) in [
            ("V", 1, false),
            ("vvv", 1, false),
            ("Vv", 2, true),
            ("Vv", 1, false),
            ("VVv", 2, false),
            ("VVv", 3, true),
            ("VVV", 3, true),
            ("VVVv", 4, true),
            ("VVVv", 1, true),
            ("Vl", 1, false),
            ("VvL", 1, false),
            ("Vvl", 2, true),
            ("VVVl", 3, true),
            ("vvl", 3, true),
            ("v", 7, true),
        ] {
            let checked = cluster(members).ready_to_remove(id, Member::is_started);

            assert_eq!(checked.is_ok(), ready, "{members:?} {id}");
        }
    }

    #[test]
    fn a_refusal_says_what_is_missing() {
        let refusal = |members, id| {
            let answer = cluster(members).ready_to_remove(id, Member::is_started);
            answer.expect_err("not ready").to_string()
        };
        assert_eq!(
            refusal("VVv", 2),
            "the cluster would need 2 of its 2 voters, and has only 1 available"
        );
        assert_eq!(refusal("V", 1), "no voter would be left");
    }

    /// The cases of etcd's TestIsReadyToPromoteMember. The last one is stricter here.
    #[test]
    fn a_learner_is_promoted_only_if_a_majority_of_all_is_there() {
        for (members, id, ready) in [
            ("VL", 2, true),
            ("vL", 2, false),
            ("VVL", 3, true),
            ("VvL", 3, true),
            ("VvvL", 4, false),
            ("VVvL", 4, true),
            ("VVvvL", 5, true),
            ("VvvvL", 5, false),
            ("Vl", 2, false),
        ] {
            assert_eq!(
                cluster(members).ready_to_promote(id, Member::is_started).is_ok(),
                ready,
                "{members:?} {id}"
            );
        }
    }

    #[test]
    fn who_counts_is_up_to_the_caller() {
        let three = cluster("VVV");
        let connected = |member: &Member| member.id != 3;
        assert!(three.ready_to_remove(3, connected).is_ok(), "the one that is down may go");
        assert!(three.ready_to_remove(1, connected).is_err(), "one of two that are up may not");
    }
}
