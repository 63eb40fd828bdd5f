//! Helpers for drawing from the crate's own random generator.

use std::ops::Range;

pub(super) use crate::random::Random;
use crate::random::{GAMMA, mix};

impl Random {
    /// An independent generator for one purpose. Drawing from it affects neither this generator nor other branches.
    pub(super) const fn branch(&self, purpose: u64) -> Self {
        Self(mix(self.0 ^ mix(purpose.wrapping_add(GAMMA))))
    }

    /// The same, for a purpose with a name.
    pub(super) fn named(&self, purpose: &str) -> Self {
        purpose.bytes().fold(self.clone(), |random, byte| random.branch(u64::from(byte)))
    }

    pub(super) const fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end.saturating_sub(range.start))
    }

    pub(super) const fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(super) const fn coin(&mut self) -> bool {
        self.one_in(2)
    }

    /// One of these, if there are any.
    pub(super) fn choice<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        of.get(self.below(of.len() as u64) as usize).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values come from a separate implementation. Stored seeds depend on them.
    #[test]
    fn branches_have_values_of_their_own() {
        let random = Random::new(7);
        let drawn = [random.branch(0).next(), random.branch(1).next(), random.named("disk").next()];
        let known =
            [8_879_317_973_683_161_050, 14_720_192_278_103_030_758, 2_655_251_224_611_920_127];
        assert_eq!(drawn, known);
    }
}
