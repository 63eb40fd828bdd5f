//! A proof of commit, which tells a member which entries it has to apply before it gives up its log (H13).

use prost::Message;

/// The maximum number of terms in a proof: the 64 of a log's summary, the one before them, and one that has just begun.
const MAX_TERMS: usize = 66;

/// The last entry that some member has applied in each recent term. By Raft's log matching, every entry of such a term
/// up to that index is committed, in any log of the same history. The proof *covers* those entries.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Proof {
    /// The id of the history; 0 for none.
    #[prost(fixed64, tag = "1")]
    pub history: u64,
    /// Pairs of an index and a term, in ascending order.
    #[prost(uint64, repeated, tag = "2")]
    ends: Vec<u64>,
    /// Whether the proof's author applied up to a read index after its own removal. A final proof covers every entry
    /// that was committed before that removal.
    #[prost(bool, tag = "3")]
    pub is_final: bool,
    /// Whether the read index was requested after the group's deletion. A group continues after the removal of one
    /// member, so only such a proof covers every entry that was committed before the deletion.
    #[prost(bool, tag = "4")]
    pub follows_deletion: bool,
}

impl Proof {
    /// A proof that is not final. `entries` has the index and the term of applied entries, in any order.
    pub fn new(history: u64, entries: impl IntoIterator<Item = (u64, u64)>) -> Self {
        let mut entries = Vec::from_iter(entries.into_iter().filter(|(index, _)| *index > 0));
        entries.sort_unstable_by(|one, other| other.cmp(one));
        entries.dedup_by_key(|(_, term)| *term);
        entries.truncate(MAX_TERMS);
        let ends = entries.into_iter().rev().flat_map(<[u64; 2]>::from).collect();
        Self { history, ends, is_final: false, follows_deletion: false }
    }

    /// Whether the proof is within the size limit. Check that before keeping a proof from another host.
    pub const fn is_bounded(&self) -> bool {
        self.ends.len() <= 2 * MAX_TERMS
    }

    /// The index and the term of the last applied entry of each term.
    pub fn term_ends(&self) -> impl Iterator<Item = (u64, u64)> {
        self.ends.as_chunks().0.iter().take(MAX_TERMS).map(|&[index, term]| (index, term))
    }

    /// The index and the term of the last applied entry; zeros if there is none.
    pub fn end(&self) -> (u64, u64) {
        self.term_ends().last().unwrap_or_default()
    }

    /// Whether the proof tells for each entry of a log that ends at `index` and `term` whether it is committed. That
    /// holds if the proof covers the last entry. It also holds if the proof has a later term, because an uncovered
    /// entry can then never be committed.
    pub fn decides(&self, index: u64, term: u64) -> bool {
        let (last_index, last_term) = self.end();
        (term, index) <= (last_term, last_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_of_a_proof_is_read_and_written_unchanged() {
        let bytes = b"\x09history.\x12\x05\x07\x02\x81\x01\x04\x18\x01\x20\x01";
        let entries = [(9, 4), (7, 2), (0, 0), (129, 4)];
        let proof = Proof {
            is_final: true,
            follows_deletion: true,
            ..Proof::new(u64::from_le_bytes(*b"history."), entries)
        };
        assert_eq!(proof.encode_to_vec(), bytes);
        let read = Proof::decode(&bytes[..]).expect("a proof");
        assert_eq!(Vec::from_iter(read.term_ends()), [(7, 2), (129, 4)]);
    }

    #[test]
    fn a_proof_is_inconclusive_for_a_log_that_extends_past_its_end() {
        let proof = Proof::new(0, [(7, 2), (9, 4)]);
        let logs = [(0, 0), (30, 3), (9, 4), (10, 4), (8, 5)];
        assert_eq!(
            logs.map(|(index, term)| proof.decides(index, term)),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn a_proof_keeps_the_last_terms_and_a_larger_one_is_recognized() {
        let proof = Proof::new(0, (1..=100).map(|term| (2 * term, term)));
        assert!(proof.is_bounded());
        assert_eq!((proof.term_ends().next(), proof.end()), (Some((70, 35)), (200, 100)));
        assert!(!Proof { ends: vec![1; 2 * MAX_TERMS + 1], ..proof }.is_bounded());
    }
}
