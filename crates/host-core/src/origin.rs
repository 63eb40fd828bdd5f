//! Where a group comes from: the split that has made it, and those that have made its ancestors.
//!
//! A child records its ancestors, and not its keys: only the program can tell whether two descriptors overlap, and a
//! method that it may leave out is no guard. Beyond the recorded ancestors, a rescue refuses where it cannot know.

use prost::Message;

/// The most splits in a lineage. A range that always splits at its end has as many ancestors as there are groups.
const MAX_LINEAGE: usize = 16;

/// How a group came about. Invitations carry it.
#[derive(Clone, PartialEq, Message)]
pub struct Origin {
    #[prost(message, optional, tag = "1")]
    pub split: Option<Split>,
    /// The creation of the group itself or of its first ancestor, if the founders invite each other.
    #[prost(message, optional, tag = "2")]
    pub creation: Option<Creation>,
    /// Whether the group has another id than its split names.
    #[prost(bool, tag = "3")]
    pub is_renamed: bool,
    /// Present if there is a split. An earlier release drops it.
    #[prost(message, optional, tag = "4")]
    pub lineage: Option<Lineage>,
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
    /// The lineage of the child of a `split`, whose `parent` has this origin.
    pub fn below(split: Split, parent: Option<&Origin>) -> Self {
        let Some(Origin { split: Some(earlier), lineage: Some(above), .. }) = parent else {
            return Self { root: split.cluster, depth: 1, splits: Vec::new() };
        };
        let splits = [earlier].into_iter().chain(&above.splits).take(MAX_LINEAGE).copied();
        Self { root: above.root, depth: above.depth.saturating_add(1), splits: splits.collect() }
    }
}
