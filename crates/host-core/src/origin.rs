//! The origin of a group: the splits that have created it and its ancestors.
//!
//! A child records its ancestors, and not its keys. Only the program can tell whether two descriptors overlap, and
//! safety must not depend on an optional method. A rescue refuses a group that may be an unrecorded ancestor.

use prost::Message;

use crate::proof::Proof;

/// The maximum number of splits in a lineage. A range that always splits at its end has as many ancestors as there are
/// groups.
const MAX_LINEAGE: usize = 16;

/// How a group was created. Invitations carry this.
#[derive(Clone, PartialEq, Message)]
pub struct Origin {
    #[prost(message, optional, tag = "1")]
    pub split: Option<Split>,
    /// The creation of the group itself or of its first ancestor, if the founders invite each other.
    #[prost(message, optional, tag = "2")]
    pub creation: Option<Creation>,
    /// Whether the group's id differs from the one in its split.
    #[prost(bool, tag = "3")]
    pub is_renamed: bool,
    /// The group's ancestors, if a split created the group. An earlier release drops this field.
    #[prost(message, optional, tag = "4")]
    pub lineage: Option<Lineage>,
    /// The terms of the split and of the lineage's splits, in that order. An earlier release drops them, so there may
    /// be fewer terms than splits.
    #[prost(message, repeated, tag = "5")]
    pub terms: Vec<SplitTerm>,
}

impl Origin {
    /// The splits that have made the group and its nearest ancestors, as far as their terms are known.
    pub fn splits_with_terms(&self) -> impl Iterator<Item = (Split, SplitTerm)> {
        let earlier = self.lineage.iter().flat_map(|lineage| &lineage.splits).take(MAX_LINEAGE);
        self.split.iter().chain(earlier).copied().zip(self.terms.iter().copied())
    }
}

/// The parent's entry that has forked a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Split {
    #[prost(uint64, tag = "1")]
    pub parent: u64,
    #[prost(fixed64, tag = "2")]
    pub cluster: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

/// The term of a split's entry. It is not a part of [`Split`], which must compare equal on hosts of all releases.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SplitTerm {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The id of the parent's history at that entry; 0 for none.
    #[prost(fixed64, tag = "2")]
    pub history: u64,
}

impl SplitTerm {
    /// The proof that the split at `index` is committed.
    pub fn proof(self, index: u64) -> Proof {
        Proof::new(self.history, [(index, self.term)])
    }

    /// The [terms](Origin::terms) of this split's child. `parent` is the origin of the group that splits.
    pub fn with_ancestors(self, parent: Option<&Origin>) -> Vec<Self> {
        let earlier = parent.into_iter().flat_map(|origin| &origin.terms).take(MAX_LINEAGE);
        [self].into_iter().chain(earlier.copied()).collect()
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Creation {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint32, repeated, tag = "2")]
    pub founders: Vec<u32>,
}

/// The ancestors of a child. Each of them once owned all the child's keys.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lineage {
    /// The cluster id of the first ancestor.
    #[prost(fixed64, tag = "1")]
    pub root: u64,
    /// The number of ancestors.
    #[prost(uint64, tag = "2")]
    pub depth: u64,
    /// The splits that have made the parent and the nearest ancestors before it, in that order.
    #[prost(message, repeated, tag = "3")]
    pub splits: Vec<Split>,
}

impl Lineage {
    /// The lineage of the child of `split`. `parent` is the origin of the group that splits.
    pub fn below(split: Split, parent: Option<&Origin>) -> Self {
        let Some(Origin { split: Some(earlier), lineage: Some(above), .. }) = parent else {
            return Self { root: split.cluster, depth: 1, splits: Vec::new() };
        };
        let splits = [earlier].into_iter().chain(&above.splits).take(MAX_LINEAGE).copied();
        Self { root: above.root, depth: above.depth.saturating_add(1), splits: splits.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The origin of a grandchild, byte for byte.
    const GRANDCHILD: &[u8] = b"\x0a\x04\x08\x02\x18\x02\
        \x22\x08\x10\x02\x1a\x04\x08\x01\x18\x01\
        \x2a\x0b\x08\x02\x11history.\x2a\x0b\x08\x01\x11history.";

    /// The origin of the child of group `id`, which splits at that index and in that term.
    fn child_of(parent: Origin, id: u64) -> Origin {
        let split = Split { parent: id, cluster: 0, index: id };
        let term = SplitTerm { term: id, history: u64::from_le_bytes(*b"history.") };
        Origin {
            split: Some(split),
            lineage: Some(Lineage::below(split, Some(&parent))),
            terms: term.with_ancestors(Some(&parent)),
            ..parent
        }
    }

    fn entries(origin: &Origin) -> Vec<(u64, u64)> {
        origin.splits_with_terms().map(|(split, term)| (split.index, term.term)).collect()
    }

    #[test]
    fn version_1_of_the_terms_is_read_and_written_unchanged() {
        assert_eq!((1..=2).fold(Origin::default(), child_of).encode_to_vec(), GRANDCHILD);
        assert_eq!(entries(&Origin::decode(GRANDCHILD).expect("an origin")), [(2, 2), (1, 1)]);
    }

    #[test]
    fn terms_stay_with_their_splits_in_a_long_chain_and_after_an_earlier_release() {
        let mut origin = (1..=40).fold(Origin::default(), child_of);
        assert_eq!(entries(&origin), Vec::from_iter((24..=40).rev().map(|id| (id, id))));
        assert_eq!(origin.terms.len(), 1 + MAX_LINEAGE);
        origin.terms.clear();
        assert_eq!(entries(&child_of(origin, 41)), [(41, 41)]);
    }
}
