//! An interval tree, which finds the ranges that contain a key without a scan.

use std::{cmp::Ordering, collections::BTreeSet};

use crate::{
    id::Id,
    span::{End, Span},
};

/// Ranges of keys, each with the ids of its watches.
///
/// An AVL tree, ordered by the ranges' first keys. Each node has the greatest end in its subtree, so a search skips
/// subtrees that end before its key.
#[derive(Debug, Default)]
pub(crate) struct Ranges(Option<Box<Node>>);

#[derive(Debug)]
struct Node {
    span: Span,
    /// Never empty.
    ids: BTreeSet<Id>,
    /// The greatest end in this subtree.
    end: End,
    height: u8,
    left: Ranges,
    right: Ranges,
}

impl Ranges {
    /// Calls `found` for each id whose range contains `key`.
    pub(crate) fn matching(&self, key: &[u8], found: &mut impl FnMut(Id)) {
        let Some(node) = &self.0 else { return };
        if matches!(&node.end, End::Before(end) if **end <= *key) {
            return;
        }
        node.left.matching(key, found);
        if *node.span.from <= *key {
            if node.span.contains(key) {
                for id in &node.ids {
                    found(*id);
                }
            }
            node.right.matching(key, found);
        }
    }

    /// Calls `found` for each id whose range contains one of `keys`, which are sorted.
    pub(crate) fn matching_any(&self, keys: &[&[u8]], found: &mut impl FnMut(Id)) {
        let Some(node) = &self.0 else { return };
        node.left.matching_any(keys, found);
        let keys = &keys[keys.partition_point(|key| **key < *node.span.from)..];
        let Some(first) = keys.first() else { return };
        if node.span.contains(first) {
            for id in &node.ids {
                found(*id);
            }
        }
        node.right.matching_any(keys, found);
    }

    /// Adds `id` to the watches of `span`.
    pub(crate) fn insert(&mut self, span: &Span, id: Id) {
        let Some(node) = &mut self.0 else {
            self.0 = Some(Box::new(Node {
                span: span.clone(),
                ids: BTreeSet::from([id]),
                end: span.end.clone(),
                height: 1,
                left: Self::default(),
                right: Self::default(),
            }));
            return;
        };

        match span.cmp(&node.span) {
            Ordering::Less => node.left.insert(span, id),
            Ordering::Equal => _ = node.ids.insert(id),
            Ordering::Greater => node.right.insert(span, id),
        }
        self.balance();
    }

    /// Removes `id` from the watches of `span`.
    pub(crate) fn remove(&mut self, span: &Span, id: Id) {
        let Some(node) = &mut self.0 else { return };
        match span.cmp(&node.span) {
            Ordering::Less => node.left.remove(span, id),
            Ordering::Greater => node.right.remove(span, id),
            Ordering::Equal => {
                node.ids.remove(&id);
                if node.ids.is_empty() {
                    let left = std::mem::take(&mut node.left);
                    let mut right = std::mem::take(&mut node.right);
                    *self = match right.take_first() {
                        Some(mut next) => {
                            next.left = left;
                            next.right = right;
                            Self(Some(next))
                        }
                        None => left,
                    };
                }
            }
        }
        self.balance();
    }

    /// Takes out the first node.
    fn take_first(&mut self) -> Option<Box<Node>> {
        let node = self.0.as_mut()?;
        if node.left.0.is_some() {
            let first = node.left.take_first();
            self.balance();
            return first;
        }
        let mut first = self.0.take()?;
        *self = std::mem::take(&mut first.right);
        Some(first)
    }

    fn height(&self) -> u8 {
        self.0.as_ref().map_or(0, |node| node.height)
    }

    /// Rotates if the heights of the subtrees differ by two, and updates the node's height and end.
    fn balance(&mut self) {
        let Some(node) = &mut self.0 else { return };
        if node.left.height() > node.right.height() + 1 {
            if let Some(left) = &mut node.left.0
                && left.right.height() > left.left.height()
            {
                node.left.rotate_left();
            }
            self.rotate_right();
        } else if node.right.height() > node.left.height() + 1 {
            if let Some(right) = &mut node.right.0
                && right.left.height() > right.right.height()
            {
                node.right.rotate_right();
            }
            self.rotate_left();
        } else {
            node.update();
        }
    }

    /// Makes the left child the root of this subtree.
    fn rotate_right(&mut self) {
        let Some(mut node) = self.0.take() else { return };
        let Some(mut left) = node.left.0.take() else {
            self.0 = Some(node);
            return;
        };

        node.left = std::mem::take(&mut left.right);
        node.update();
        left.right = Self(Some(node));
        left.update();
        self.0 = Some(left);
    }

    /// Makes the right child the root of this subtree.
    fn rotate_left(&mut self) {
        let Some(mut node) = self.0.take() else { return };
        let Some(mut right) = node.right.0.take() else {
            self.0 = Some(node);
            return;
        };

        node.right = std::mem::take(&mut right.left);
        node.update();
        right.left = Self(Some(node));
        right.update();
        self.0 = Some(right);
    }
}

impl Node {
    fn update(&mut self) {
        self.height = self.left.height().max(self.right.height()) + 1;
        let branches = [&self.left, &self.right].into_iter().filter_map(|branch| branch.0.as_ref());
        let ends = branches.map(|branch| &branch.end).chain([&self.span.end]);
        self.end = ends.max().cloned().unwrap_or(End::Never);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use fastrand::Rng;

    use super::*;

    fn key(rng: &mut Rng) -> Bytes {
        vec![rng.u8(b'a'..b'e'); rng.usize(1..4)].into()
    }

    /// Checks the heights and ends of all nodes, and counts them.
    fn check(ranges: &Ranges) -> usize {
        let Some(node) = &ranges.0 else { return 0 };
        let branches = [&node.left, &node.right];
        let count = branches.map(check).iter().sum::<usize>() + 1;
        let [left, right] = branches.map(Ranges::height);
        assert!(left.abs_diff(right) <= 1, "branches of the heights {left} and {right}");
        assert_eq!(node.height, left.max(right) + 1);
        let ends = branches.into_iter().filter_map(|branch| Some(&branch.0.as_ref()?.end));
        assert_eq!(ends.chain([&node.span.end]).max(), Some(&node.end));
        count
    }

    #[test]
    fn the_ranges_of_a_key_are_those_that_a_look_at_all_finds() {
        for seed in 0..20 {
            let mut rng = Rng::with_seed(seed);
            let (mut ranges, mut all) = (Ranges::default(), Vec::<(Span, Id)>::new());
            for id in 0..600 {
                // First mostly additions, then mostly removals.
                if rng.u32(..600) > id || all.is_empty() {
                    let end =
                        if rng.u8(..8) == 0 { Bytes::from_static(&[0]) } else { key(&mut rng) };
                    let span = Span::new(&key(&mut rng), &end);
                    ranges.insert(&span, id);
                    all.push((span, id));
                } else {
                    let (span, id) = all.swap_remove(rng.usize(..all.len()));
                    ranges.remove(&span, id);
                }

                let key = key(&mut rng);
                let mut found = Vec::new();
                ranges.matching(&key, &mut |id| found.push(id));
                found.sort_unstable();
                let mut expected: Vec<Id> =
                    all.iter().filter(|(span, _)| span.contains(&key)).map(|(_, id)| *id).collect();
                expected.sort_unstable();
                assert_eq!(found, expected, "seed {seed}, {id}: {key:?}");
            }

            let nodes = check(&ranges);
            all.sort_unstable();
            all.dedup_by(|a, b| a.0 == b.0);
            assert_eq!(nodes, all.len(), "seed {seed}");
        }
    }
}
