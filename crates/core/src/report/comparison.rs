//! The comparison of the members' states at one entry of the log (O30).
//!
//! The leader proposes an entry that begins a comparison. Each member takes a fingerprint of its state between that
//! entry and the next one, and proposes it as an entry, too. So every member sees the same fingerprints in the same
//! order, and comes to the same result, whichever member leads.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::{Cluster, quorum};
use serde::Serialize;

use crate::util::hex;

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

/// A member's answer to a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashes {
    /// The fingerprint of the state.
    pub ordered: u64,
    /// A service's hash that ignores orders and spellings, which healthy members may write differently.
    pub unordered: Option<u64>,
}

impl From<u64> for Hashes {
    fn from(ordered: u64) -> Self {
        Self { ordered, unordered: None }
    }
}

/// Collects the fingerprints of one comparison, and finds the members that differ. Snapshots do not store comparisons:
/// a damaged state stays damaged, so the next comparison finds it.
#[derive(Debug, Default)]
pub struct Fingerprints {
    voters: BTreeSet<u64>,
    members: BTreeSet<u64>,
    found: BTreeMap<u64, Hashes>,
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

    /// `member` had these hashes at the entry `index`. Returns a difference if it shows one that was not known.
    pub fn add(
        &mut self,
        index: u64,
        member: u64,
        hashes: impl Into<Hashes>,
    ) -> Option<Difference> {
        if index != self.known.index || !self.members.contains(&member) {
            return None; // it comes too late, or from a member that was added since
        }
        self.found.entry(member).or_insert(hashes.into());
        self.known.answered = self.found.keys().copied().collect();
        self.find_difference(false)
    }

    /// A snapshot has replaced the state, and with it the entries of the present comparison.
    pub fn forget(&mut self) {
        self.found.clear();
        self.known.index = 0;
        self.known.answered = Vec::new();
    }

    /// The answer of `member`.
    pub fn of(&self, member: u64) -> Option<Hashes> {
        self.found.get(&member).copied()
    }

    /// Whether `hashes` are those of a majority of the voters. `None` if no majority agrees, or if the order of a
    /// sequence could explain the difference.
    pub fn is_of_majority(&self, hashes: Hashes) -> Option<bool> {
        if self.majority(|found| Some(found.ordered)) == Some(hashes.ordered) {
            return Some(true);
        }
        Some(self.majority(|found| found.unordered)? == hashes.unordered?)
    }

    /// Whether a majority of the voters agrees in either hash.
    pub fn has_majority(&self) -> bool {
        self.majority(|found| Some(found.ordered))
            .or(self.majority(|found| found.unordered))
            .is_some()
    }

    /// Whether all voters have answered.
    pub fn is_complete(&self) -> bool {
        self.of_voters().count() == self.voters.len()
    }

    /// Whether all answers are equal but for the order of sequences.
    pub fn are_equal_but_for_order(&self) -> bool {
        let hashes: BTreeSet<_> = self.found.values().map(|found| found.unordered).collect();
        hashes.len() == 1 && !hashes.contains(&None)
    }

    fn of_voters(&self) -> impl Iterator<Item = &Hashes> {
        self.voters.iter().filter_map(|id| self.found.get(id))
    }

    /// The `hash` that a majority of the voters has.
    fn majority(&self, hash: fn(&Hashes) -> Option<u64>) -> Option<u64> {
        let hashes = || self.of_voters().filter_map(hash);
        let count = |wanted| hashes().filter(|found| *found == wanted).count();
        hashes().find(|found| quorum::is_majority(count(*found), self.voters.len()))
    }

    fn members_with(&self, is_wrong: impl Fn(Hashes) -> bool) -> Vec<u64> {
        self.found.iter().filter(|(_, found)| is_wrong(**found)).map(|(id, _)| *id).collect()
    }

    /// Looks for a difference that is not known yet. `is_last` if no more fingerprints are awaited.
    fn find_difference(&mut self, is_last: bool) -> Option<Difference> {
        let right = self.majority(|found| Some(found.ordered));
        let members = match right {
            Some(right) => self.members_with(|found| found.ordered != right),
            None => self.members_with(|found| self.is_of_majority(found) == Some(false)),
        };

        let is_last = is_last || self.is_complete();
        let states: BTreeSet<_> = self.of_voters().map(|found| found.ordered).collect();
        let is_undecided = right.is_none() && is_last && states.len() > 1;
        if members.is_empty() && !is_undecided {
            if right.is_some() && self.found.len() == self.members.len() {
                self.known.difference = None;
            }
            return None;
        }

        let mut unanswered = Vec::new();
        if members.is_empty() {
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
    fn only_the_hash_without_order_sets_a_member_apart() {
        let hashes = |ordered, unordered| Hashes { ordered, unordered: Some(unordered) };
        let (mut prints, cluster, ids) = begun(3);
        assert_eq!(prints.add(7, ids[0], hashes(1, 10)), None);
        assert_eq!(prints.is_of_majority(hashes(1, 10)), None, "one voter is no majority");
        assert_eq!(prints.add(7, ids[1], hashes(2, 10)), None);
        assert!(prints.are_equal_but_for_order());
        assert_eq!(prints.add(7, ids[2], hashes(3, 11)), difference(7, &[ids[2]]));
        let verdicts =
            [hashes(4, 10), hashes(3, 11), 3.into()].map(|own| prints.is_of_majority(own));
        assert_eq!(verdicts, [Some(true), Some(false), None], "V13");

        // The others run a release without the second hash.
        prints.begin(9, 3, &cluster);
        assert_eq!([0, 1].map(|at| prints.add(9, ids[at], 1)), [None, None]);
        let verdicts = [hashes(1, 10), hashes(2, 11)].map(|own| prints.is_of_majority(own));
        assert_eq!(verdicts, [Some(true), None], "V13");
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
