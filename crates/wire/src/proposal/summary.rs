//! A summary of a log, by which two members of one history find out whether they have diverged (M20).
//!
//! Members that go back to older copies of their directories hold an election before they write. So two logs part where
//! a term begins. Either they disagree about where each term begins, or one term was led twice, and its first proposal
//! differs. A summary records both. Comparing two summaries reads no entry, and works after compaction too.
//!
//! The summary of committed entries also tells another member which of its own entries are committed (H13).

use std::ops::RangeInclusive;

use prost::Message;
use raft::eraftpb::Entry;

use super::header::is_levels;

/// The number of terms that are remembered. They fill little more than half of a hello.
const MAX_TERMS: usize = 64;

/// The term of the entries that each founder writes by itself, and whose bytes may differ.
const BOOTSTRAP_TERM: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct TermStart {
    #[prost(uint64, tag = "1")]
    term: u64,
    /// The index of the term's first entry.
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(message, optional, tag = "3")]
    proposal: Option<FirstProposal>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct FirstProposal {
    #[prost(uint64, tag = "1")]
    index: u64,
    /// The CRC-32 of the entry's data, which includes the proposal's id.
    #[prost(fixed32, tag = "2")]
    crc: u32,
}

/// How the last terms of a log begin.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LogSummary {
    /// Ascending. From the first of them on, no term of the log is missing.
    #[prost(message, repeated, tag = "1")]
    starts: Vec<TermStart>,
    /// The log's commit index.
    #[prost(uint64, tag = "2")]
    pub commit: u64,
    /// In a hello: a number that changes with each start, and whenever summarized entries are replaced.
    #[prost(fixed64, tag = "3")]
    pub id: u64,
    /// The term of the entry before the first of `starts`; 0 if that is unknown, or is the bootstrap term.
    #[prost(uint64, tag = "4")]
    earlier_term: u64,
}

impl LogSummary {
    /// Adds entries that follow one of `previous_term`.
    #[inline]
    pub fn extend(&mut self, previous_term: u64, entries: &[Entry]) {
        let is_complete = self.starts.last().is_none_or(|start| start.proposal.is_some());
        if !is_complete || entries.last().is_some_and(|last| last.term != previous_term) {
            self.record_starts(previous_term, entries);
        }
    }

    fn record_starts(&mut self, mut previous_term: u64, entries: &[Entry]) {
        for entry in entries {
            let Entry { index, term, .. } = *entry;
            if term > previous_term.max(BOOTSTRAP_TERM) {
                if self.starts.is_empty() {
                    self.earlier_term =
                        if previous_term > BOOTSTRAP_TERM { previous_term } else { 0 };
                } else if self.starts.len() >= MAX_TERMS {
                    self.earlier_term = self.starts.remove(0).term;
                }
                self.starts.push(TermStart { term, index, proposal: None });
            }
            previous_term = term;

            // Two leaders would write the same empty entry, and the same level upgrade.
            if let Some(start) = self.starts.last_mut()
                && start.proposal.is_none()
                && !entry.data.is_empty()
                && !is_levels(&entry.data)
            {
                start.proposal = Some(FirstProposal { index, crc: crc32fast::hash(&entry.data) });
            }
        }
    }

    /// Forgets the entries from `index` on.
    pub fn truncate(&mut self, index: u64) {
        self.starts.retain(|start| start.index < index);
        if let Some(start) = self.starts.last_mut() {
            start.proposal.take_if(|proposal| proposal.index >= index);
        }
    }

    /// The term of the log's last entry, if the summary has seen that term begin.
    #[must_use]
    pub fn last_term(&self) -> Option<u64> {
        self.starts.last().map(|start| start.term)
    }

    /// The term of the last committed entry, if the summary has seen that term begin.
    #[must_use]
    pub fn commit_term(&self) -> Option<u64> {
        self.committed().last().map(|start| start.term)
    }

    /// The index and the term of the last entry of each term that has ended, in ascending order.
    pub fn term_ends(&self) -> impl Iterator<Item = (u64, u64)> {
        let terms =
            [self.earlier_term].into_iter().chain(self.starts.iter().map(|start| start.term));
        let ends = self.starts.iter().map(|next| next.index.saturating_sub(1));
        ends.zip(terms).filter(|(_, term)| *term > 0)
    }

    /// The highest index that the summary names; 0 if it names none.
    #[must_use]
    pub fn last_named(&self) -> u64 {
        let Some(start) = self.starts.last() else { return 0 };
        start.proposal.map_or(start.index, |proposal| proposal.index)
    }

    /// Brings a copy of this summary up to date. Usually only the commit index has changed.
    pub fn update_copy(&self, copy: &mut Self) {
        if (self.id, self.starts.last()) == (copy.id, copy.starts.last()) {
            copy.commit = self.commit;
        } else {
            copy.clone_from(self);
        }
    }

    /// Whether the two logs certainly differ in a way that Raft cannot mend.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.committed().iter().any(|start| other.excludes(start))
            || other.committed().iter().any(|start| self.excludes(start))
            || self.has_other_proposal(other)
    }

    fn committed(&self) -> &[TermStart] {
        &self.starts[..self.starts.partition_point(|start| start.index <= self.commit)]
    }

    /// Whether this log's committed entries rule out that a term begins like that.
    fn excludes(&self, start: &TermStart) -> bool {
        let committed = self.committed();
        let Some((first, last)) = committed.first().zip(committed.last()) else { return false };
        if let Some(own) = find(committed, start.term) {
            return own.index != start.index;
        }
        let is_earlier = start.term < first.term && start.index < first.index;
        let is_later = start.term > last.term && start.index > self.commit;
        !is_earlier && !is_later
    }

    fn has_other_proposal(&self, other: &Self) -> bool {
        self.starts.iter().any(|start| {
            let theirs = find(&other.starts, start.term).and_then(|start| start.proposal);
            let Some((own, theirs)) = start.proposal.zip(theirs) else { return false };
            if own.index == theirs.index {
                // Raft takes the two entries for equal, so it would commit the second one, and not replace it.
                own.crc != theirs.crc && own.index <= self.commit.max(other.commit)
            } else {
                own.index <= self.commit && theirs.index <= other.commit
            }
        })
    }

    pub(crate) fn is_well_formed(&self) -> bool {
        self.starts.len() <= MAX_TERMS
            && self.starts.is_sorted_by(|one, next| one.term < next.term && one.index < next.index)
    }
}

/// The index and the term of the last of a log's `entries` that another log is known to have too.
///
/// `term_ends` has the index and the term of some entries of the other log. An entry of the same term at the same or a
/// lower index has the same author, so the logs match up to it. `term_at` returns `None` for a compacted entry.
pub fn last_covered(
    term_ends: impl IntoIterator<Item = (u64, u64)>,
    entries: RangeInclusive<u64>,
    term_at: impl Fn(u64) -> Option<u64>,
) -> Option<(u64, u64)> {
    let (first, last) = entries.into_inner();
    let covered = term_ends.into_iter().filter_map(|(end, term)| {
        let index = last_of_term(term, first..=end.min(last), &term_at)?;
        Some((index, term))
    });
    covered.max()
}

/// The index of the last entry of `term` among `entries`.
fn last_of_term(
    term: u64,
    entries: RangeInclusive<u64>,
    term_at: impl Fn(u64) -> Option<u64>,
) -> Option<u64> {
    let (first, last) = entries.into_inner();

    // A binary search for the first entry of a later term.
    let mut low = first;
    let mut high = last.saturating_add(1);
    while low < high {
        let middle = low + (high - low) / 2;
        if term_at(middle) <= Some(term) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }

    (low > first && term_at(low - 1) == Some(term)).then(|| low - 1)
}

fn find(starts: &[TermStart], term: u64) -> Option<&TermStart> {
    starts.get(starts.binary_search_by_key(&term, |start| start.term).ok()?)
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::convert;
    use raft::eraftpb::EntryType;

    use super::*;

    /// Summarizes a log after its first `skipped` entries. Each word is an entry: its term, and then its data.
    fn summary(log: &str, skipped: u64, commit: u64) -> LogSummary {
        let (mut summary, mut previous_term) = (LogSummary { commit, ..LogSummary::default() }, 0);
        for (index, word) in (1..).zip(log.split(' ')) {
            let term = word.trim_end_matches(char::is_alphabetic).parse().expect("a term");
            let data = word.trim_start_matches(char::is_numeric).to_owned();
            if index > skipped {
                summary.extend(
                    previous_term,
                    &[convert::entry(index, term, EntryType::EntryNormal, data)],
                );
            }
            previous_term = term;
        }
        summary
    }

    #[test]
    fn no_two_parts_of_one_log_conflict() {
        let mut parts = Vec::new();
        for (skipped, last) in
            (0..8).flat_map(|skipped| (skipped..=8).map(move |last| (skipped, last)))
        {
            for commit in skipped..=last {
                let mut part = summary("1a 2 2b 2c 4 5 5d 5e", skipped, commit);
                part.truncate(last + 1);
                parts.push(part);
            }
        }
        for one in &parts {
            assert_eq!(parts.iter().find(|other| one.conflicts_with(other)), None, "M20: {one:?}");
        }
    }

    #[test]
    fn only_what_raft_cannot_mend_is_a_conflict() {
        let own = summary("1a 2 2b 4 4c 4d", 0, 6);
        for (log, commit, conflicts) in [
            ("1a 2 2b 4 4x 4d", 6, true),
            ("1a 2 2b 4 4x", 4, true),
            ("1a 2 2b 2x 4", 5, true),
            ("1a 2 2b 2x", 4, true),
            ("1a 2 2b 3", 4, true),
            ("1a 2 2b 4 5", 5, true),
            ("1a 2 2b 2x", 3, false),
            ("1a 2 2b 3 3x", 3, false),
            ("1x 2 2b 4 4c 4d 5 5e", 8, false),
        ] {
            let other = summary(log, 0, commit);
            let found = [own.conflicts_with(&other), other.conflicts_with(&own)];
            assert_eq!(found, [conflicts; 2], "M20: {log}, committed up to {commit}");
        }
    }

    #[test]
    fn a_summary_keeps_its_bytes_and_only_the_last_terms() {
        let own = LogSummary { id: 7, ..summary("2 2a", 0, 2) };
        let bytes = b"\xba\x01\x1a\x0a\x0d\x08\x02\x10\x01\x1a\x07\x08\x02\x15\x43\xbe\xb7\xe8\
            \x10\x02\x19\x07\0\0\0\0\0\0\0";
        let hello = crate::Hello { summary: Some(own.clone()), ..Default::default() };
        assert_eq!(hello.encode(), bytes[..]);
        assert_eq!(crate::Hello::decode(bytes[..].into()), Ok(hello));

        let terms: Vec<_> = (2..200).map(|term| format!("{term} {term}a")).collect();
        let long = summary(&terms.join(" "), 0, 396);
        assert_eq!(long.starts.len(), MAX_TERMS);
        assert!(!long.conflicts_with(&own));
        assert_eq!(long.term_ends().next(), Some((268, 135)));
    }

    #[test]
    fn a_summary_that_begins_within_a_term_knows_where_that_term_ends() {
        let own = summary("2 2a 2b 4 7", 2, 5);
        assert_eq!(Vec::from_iter(own.term_ends()), [(3, 2), (4, 4)]);
        let bytes = b"\x0a\x04\x08\x04\x10\x04\x0a\x04\x08\x07\x10\x05\x10\x05\x20\x02";
        assert_eq!(own.encode_to_vec(), bytes);
    }

    #[test]
    fn only_entries_of_a_named_term_up_to_its_end_are_covered() {
        let terms = [2, 2, 2, 3, 3, 5];
        let term_at = |index: u64| terms.get(index as usize - 1).copied();
        for (ends, first, covered) in [
            (&[(2, 2)][..], 1, Some((2, 2))),
            (&[(9, 2)], 1, Some((3, 2))),
            (&[(3, 2), (4, 3), (9, 4)], 1, Some((4, 3))),
            (&[(3, 2), (5, 3), (u64::MAX, 5)], 1, Some((6, 5))),
            (&[(9, 4), (0, 2)], 1, None),
            (&[(9, 2)], 4, None),
        ] {
            assert_eq!(last_covered(ends.to_vec(), first..=6, term_at), covered, "H13: {ends:?}");
        }
    }
}
