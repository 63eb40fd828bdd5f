//! The comparison of the members' states at one entry of the log (O30).
//!
//! The leader proposes an entry that begins a comparison. Each member takes a fingerprint of its state between that
//! entry and the next one, and proposes it as an entry, too. So every member sees the same fingerprints in the same
//! order, and comes to the same result, whichever member leads.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::{Cluster, quorum};
use serde::Serialize;

use crate::util::hex;

/// The first library level with entries for comparisons.
pub const COMPARISON_LEVEL: u32 = 2;

/// The last comparison of the members' states that this node knows.
///
/// Comparisons in the log from before the node's start do not count, because they were evaluated then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Comparison {
    /// The entry at which the states are compared; 0 if there was no comparison.
    pub index: u64,
    /// The members whose fingerprints are known, ascending.
    #[serde(serialize_with = "hex::many")]
    pub answered: Vec<u64>,
    /// The last difference that was found, in this comparison or an earlier one. `None` again once a comparison has
    /// shown that all members are equal.
    pub difference: Option<Difference>,
}

/// Members have applied the same entries, and have different states. Either a machine is damaged, or the state machine
/// is not deterministic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Difference {
    /// The entry at which the states were compared.
    pub index: u64,
    /// The term of that entry. If another term has begun since, the difference may have been repaired already, and only
    /// a lagging member still reports it. So act on it only as the leader of this term; the next leader has the states
    /// compared again at once.
    pub term: u64,
    /// The members whose state is not that of the majority of the voters, ascending. Remove them, move their data
    /// directories aside, and add them again. Empty if no majority of the voters agrees, so that the damaged members
    /// cannot be identified.
    #[serde(serialize_with = "hex::many")]
    pub members: Vec<u64>,
    /// If the next comparison overtook this one before a majority agreed: the voters that had not answered, ascending.
    /// `members` is then empty, and a later comparison may still identify the damaged members. Otherwise empty.
    #[serde(serialize_with = "hex::many")]
    pub unanswered: Vec<u64>,
}

/// Collects the fingerprints of one comparison, and finds the members that differ. Snapshots do not store comparisons:
/// a damaged state stays damaged, so the next comparison finds it.
#[derive(Debug, Default)]
pub struct Fingerprints {
    voters: BTreeSet<u64>,
    members: BTreeSet<u64>,
    found: BTreeMap<u64, u64>,
    term: u64,
    known: Comparison,
}

impl Fingerprints {
    /// The comparison as callers see it.
    pub const fn known(&self) -> &Comparison {
        &self.known
    }

    /// Begins a comparison among the members of `cluster` at the entry `index`, of `term`. Returns a difference from
    /// the previous comparison, if that was still undecided because not every voter had answered.
    pub fn begin(&mut self, index: u64, term: u64, cluster: &Cluster) -> Option<Difference> {
        let undecided = self.find_difference(true);
        self.term = term;
        self.voters = cluster.voters().map(|member| member.id).collect();
        self.members = cluster.members().map(|member| member.id).collect();
        self.found.clear();
        self.known.index = index;
        self.known.answered = Vec::new();
        undecided
    }

    /// `member` had this fingerprint at the entry `index`. Returns a difference if it shows one that was not known.
    pub fn add(&mut self, index: u64, member: u64, fingerprint: u64) -> Option<Difference> {
        if index != self.known.index || !self.members.contains(&member) {
            return None; // it comes too late, or from a member that was added since
        }
        self.found.entry(member).or_insert(fingerprint);
        self.known.answered = self.found.keys().copied().collect();
        self.find_difference(false)
    }

    /// A snapshot has replaced the state, and with it the entries of the present comparison.
    pub fn forget(&mut self) {
        self.found.clear();
        self.known.index = 0;
        self.known.answered = Vec::new();
    }

    /// Looks for a difference that is not known yet. `is_last` if no more fingerprints are awaited.
    fn find_difference(&mut self, is_last: bool) -> Option<Difference> {
        let mut voters = BTreeMap::<u64, usize>::new();
        for (_, fingerprint) in self.found.iter().filter(|(id, _)| self.voters.contains(id)) {
            *voters.entry(*fingerprint).or_default() += 1;
        }
        let majority = quorum::size(self.voters.len());
        let right = voters.iter().find(|(_, count)| **count >= majority).map(|(right, _)| *right);
        let is_last = is_last || voters.values().sum::<usize>() == self.voters.len();

        let members = match right {
            Some(right) => {
                let wrong = self.found.iter().filter(|(_, fingerprint)| **fingerprint != right);
                let wrong: Vec<u64> = wrong.map(|(id, _)| *id).collect();
                if wrong.is_empty() {
                    if self.found.len() == self.members.len() {
                        self.known.difference = None;
                    }
                    return None;
                }
                wrong
            }
            None if is_last && voters.len() > 1 => Vec::new(),
            None => return None,
        };

        let mut unanswered = Vec::new();
        if right.is_none() {
            unanswered.extend(self.voters.iter().filter(|id| !self.found.contains_key(id)));
        }

        let difference =
            Difference { index: self.known.index, term: self.term, members, unanswered };
        if self.known.difference.as_ref() == Some(&difference) {
            return None;
        }
        self.known.difference = Some(difference.clone());
        Some(difference)
    }
}

#[cfg(test)]
mod tests {
    use oarlock_membership::Cluster;

    use super::*;

    /// A comparison among as many voters at entry 7, and their ids.
    fn begun(voters: usize) -> (Fingerprints, Cluster, Vec<u64>) {
        let names: Vec<_> =
            (0..voters).map(|n| (format!("m{n}"), [format!("http://m{n}:1")])).collect();
        let cluster = Cluster::from_initial("compared", &names).expect("a valid list");
        let ids = cluster.members().map(|member| member.id).collect();
        let mut prints = Fingerprints::default();
        assert_eq!(prints.begin(7, 3, &cluster), None);
        (prints, cluster, ids)
    }

    fn difference(index: u64, members: &[u64]) -> Option<Difference> {
        Some(Difference { index, term: 3, members: members.to_vec(), unanswered: Vec::new() })
    }

    #[test]
    fn who_differs_from_the_majority_is_named_in_whatever_order_they_answer() {
        for damaged in 0..3 {
            for first in 0..3 {
                let (mut prints, cluster, ids) = begun(3);
                let order = [first, (first + 1) % 3, (first + 2) % 3];
                let found: Vec<_> = order
                    .iter()
                    .filter_map(|n| prints.add(7, ids[*n], u64::from(*n == damaged)))
                    .collect();
                assert_eq!(
                    found,
                    [difference(7, &[ids[damaged]]).expect("some")],
                    "once, and this one"
                );
                assert_eq!(prints.begin(9, 3, &cluster), None, "it is known");
                for id in &ids {
                    assert!(prints.known().difference.is_some(), "until all are equal");
                    assert_eq!(prints.add(9, *id, 5), None);
                }
                assert_eq!(prints.known().difference, None, "the member was replaced");
            }
        }
    }

    #[test]
    fn without_a_majority_nobody_is_named() {
        let (mut prints, _, ids) = begun(2);
        assert_eq!(prints.add(7, ids[0], 1), None);
        assert_eq!(prints.add(7, ids[1], 2), difference(7, &[]), "both have answered");

        let (mut prints, cluster, ids) = begun(5);
        assert_eq!(prints.add(7, ids[0], 1), None);
        assert_eq!(prints.add(7, ids[3], 2), None, "the others may still tell who is right");
        let unanswered = vec![ids[1], ids[2], ids[4]];
        let overtaken = Difference { index: 7, term: 3, members: Vec::new(), unanswered };
        assert_eq!(prints.begin(8, 3, &cluster), Some(overtaken), "they did not answer");
    }

    #[test]
    fn what_comes_late_or_from_strangers_does_not_count() {
        let (mut prints, cluster, ids) = begun(3);
        assert_eq!(prints.add(7, ids[0], 1), None);
        assert_eq!(prints.begin(9, 3, &cluster), None);
        let late = [(7, ids[1], 2), (7, ids[2], 2), (9, ids[1], 3), (9, 99, 4), (9, ids[2], 3)];
        for (index, member, fingerprint) in late {
            assert_eq!(prints.add(index, member, fingerprint), None, "{member:x} at {index}");
        }
        prints.forget();
        assert_eq!(prints.add(9, ids[0], 4), None, "a snapshot came in between");
        assert_eq!(prints.known(), &Comparison::default());
    }
}
