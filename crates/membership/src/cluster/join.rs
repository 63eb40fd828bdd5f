//! Finds the member of a running cluster as which a new process joins.

use crate::Member;
use crate::cluster::initial::{InitialError, initial_members};

/// Why a process cannot join the cluster of its peers. Nothing was written. Change the flags or the member list before
/// the next attempt.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The list itself is invalid.
    #[error(transparent)]
    Initial(#[from] InitialError),
    /// The list does not contain the process itself.
    #[error("{name:?} is not in its own initial cluster")]
    NotListed {
        /// The name of the process.
        name: String,
    },
    /// The list and the cluster have different numbers of members. Add the member first; `member add` prints the list.
    #[error("the initial cluster lists {listed} members, the cluster has {present}")]
    Count {
        /// Members in the list.
        listed: usize,
        /// Members that the peer reports.
        present: usize,
    },
    /// No member of the cluster has exactly the peer URLs of a listed member.
    #[error("no member of the cluster has the peer URLs of {name:?}: {urls:?}")]
    NoSuchPeer {
        /// The name of the listed member.
        name: String,
        /// The peer URLs that the list gives for that member.
        urls: Vec<String>,
    },
    /// The member has run before, but this process has none of its data. An empty start could lose votes and entries
    /// that the member acknowledged. Remove the member and add it again, which gives it a new id.
    #[error(
        "member {id:x} has already run as {name:?}; remove it and add it again to start it without its data"
    )]
    AlreadyStarted {
        /// The id of the member.
        id: u64,
        /// The name that it published.
        name: String,
    },
}

crate::debug::debug_as_message!(JoinError);

/// Finds the member of a running cluster that has the peer URLs of this process, which has no data yet.
///
/// `members` is the report of a peer, `list` the process's `--initial-cluster`, and `name` its own name. Both must
/// contain the same members with the same URLs, as in etcd (`ValidateClusterAndAssignIDs` in
/// `server/etcdserver/api/membership/cluster.go`). The result is the process's own member, with the id and the role
/// that the cluster gave it.
///
/// Two things differ from etcd. Host names are not resolved, because this crate does no I/O. And a member that has
/// published its name is refused, because it lost its data (etcd #13509 shows the consequence).
///
/// # Errors
/// [`JoinError`].
///
/// ```
/// use oarlock_membership::{Member, match_peers};
/// let one = Member { id: 1, peer_urls: vec!["http://h1:2380".into()], name: "a".into(), ..Member::default() };
/// let added = Member::joining(["http://h2:2380"], 1_700_000_000);
/// let list = [("b", ["http://h2:2380"]), ("a", ["http://h1:2380"])];
/// assert_eq!(match_peers(&list, &[one, added.clone()], "b")?, added);
/// # Ok::<(), oarlock_membership::JoinError>(())
/// ```
pub fn match_peers<N, L, U>(
    list: &[(N, L)],
    members: &[Member],
    name: &str,
) -> Result<Member, JoinError>
where
    N: AsRef<str>,
    L: AsRef<[U]>,
    U: AsRef<str>,
{
    let listed = initial_members("", list)?;
    if listed.len() != members.len() {
        return Err(JoinError::Count { listed: listed.len(), present: members.len() });
    }

    let mut own = None;
    // No URL is listed twice, so different listed members match different present ones. The numbers are equal, so all
    // match.
    for Member { name: listed_name, peer_urls: urls, .. } in listed {
        let Some(member) = members.iter().find(|member| crate::same_urls(&member.peer_urls, &urls))
        else {
            return Err(JoinError::NoSuchPeer { name: listed_name, urls });
        };
        if listed_name == name {
            own = Some(member);
        }
    }

    let member = own.ok_or_else(|| JoinError::NotListed { name: name.to_string() })?;
    if member.is_started() {
        return Err(JoinError::AlreadyStarted { id: member.id, name: member.name.clone() });
    }
    Ok(member.clone())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn member(id: u64, urls: &[&str]) -> Member {
        let peer_urls = urls.iter().map(ToString::to_string).collect();
        Member { id, peer_urls, is_learner: id == 3, ..Member::default() }
    }

    const A: &str = "http://a:1";
    const B: &str = "http://b:1";
    const C: &str = "http://c:1";

    /// The cases of etcd's TestClusterValidateAndAssignIDs, and the process's own member.
    #[test]
    fn ids_and_roles_come_from_the_cluster() {
        let members = [member(1, &[A]), member(2, &[C, B]), member(3, &["http://d:1"])];
        let list = [("y", vec![B, C]), ("x", vec![A]), ("z", vec!["http://d:1"])];
        for (name, id) in [("x", 1), ("y", 2), ("z", 3)] {
            let own = match_peers(&list, &members, name).expect("the lists agree");
            assert_eq!((own.id, own.is_learner), (id, id == 3));
        }
    }

    /// The lists may spell an address differently.
    #[test]
    fn addresses_match_in_any_spelling() {
        let members =
            [member(1, &["http://[fd00::1]:2380"]), member(2, &["http://[fd00::2]:2380"])];
        let [one, two] = ["http://[fd00:0:0:0:0:0:0:1]:2380", "http://[FD00::2]:2380"];
        let list = [("x", [one]), ("y", [two])];
        assert_eq!(match_peers(&list, &members, "y").expect("the lists agree").id, 2);
        let twice = [("x", [one]), ("y", ["http://[fd00::1]:2380"])];
        let refused = match_peers(&twice, &members, "y").expect_err("two members at one address");
        assert_matches!(refused, JoinError::Initial(InitialError::DuplicateUrl { .. }));
    }

    /// The cases of etcd's TestClusterValidateAndAssignIDsBad, and those that only this crate refuses.
    #[test]
    fn lists_that_disagree_are_refused() {
        let started = Member { name: "x".into(), ..member(1, &[A]) };
        let no_such = |urls: &[&str]| JoinError::NoSuchPeer {
            name: "x".into(),
            urls: urls.iter().map(ToString::to_string).collect(),
        };

        let refused = |list: &[(&str, &[&str])], members: &[Member], error: JoinError| {
            assert_eq!(match_peers(list, members, "x"), Err(error), "{list:?}");
        };
        refused(&[("x", &[A])], &[], JoinError::Count { listed: 1, present: 0 });
        refused(
            &[("x", &[A])],
            &[member(1, &[A]), member(2, &[B])],
            JoinError::Count { listed: 1, present: 2 },
        );

        refused(&[("x", &[A])], &[member(1, &[B])], no_such(&[A]));
        refused(&[("x", &[A, B])], &[member(1, &[A])], no_such(&[A, B]));
        refused(&[("x", &[A])], &[member(1, &[A, B])], no_such(&[A]));
        refused(&[("y", &[A])], &[member(1, &[A])], JoinError::NotListed { name: "x".into() });
        refused(&[("x", &[A])], &[started], JoinError::AlreadyStarted { id: 1, name: "x".into() });
        let twice = JoinError::Initial(InitialError::DuplicateUrl { url: A.into() });
        refused(&[("x", &[A]), ("y", &[A])], &[member(1, &[A]), member(2, &[B])], twice);
    }
}
