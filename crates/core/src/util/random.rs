//! A seeded random number generator whose output is the same in every build.

use std::ops::Range;

/// SplitMix64 (Steele, Lea and Flood, "Fast Splittable Pseudorandom Number Generators", 2014). It is written out here
/// so that a recorded seed outlives every release of a crate of generators.
#[derive(Clone, Debug)]
pub struct Random(u64);

/// The step between two states: 2^64 divided by the golden ratio, made odd.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The output function of SplitMix64: David Stafford's mix 13.
const fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

impl Random {
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GAMMA);
        mix(self.0)
    }

    /// A number below `limit`; 0 if that is 0.
    pub const fn below(&mut self, limit: u64) -> u64 {
        ((self.next() as u128 * limit as u128) >> 64) as u64
    }

    /// An independent generator for one purpose. Drawing from it affects neither this generator nor other branches.
    pub const fn branch(&self, purpose: u64) -> Self {
        Self(mix(self.0 ^ mix(purpose.wrapping_add(GAMMA))))
    }

    /// The same, for a purpose with a name.
    pub fn named(&self, purpose: &str) -> Self {
        purpose.bytes().fold(self.clone(), |random, byte| random.branch(u64::from(byte)))
    }

    pub const fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end.saturating_sub(range.start))
    }

    pub const fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub const fn coin(&mut self) -> bool {
        self.one_in(2)
    }

    /// One of these, if there are any.
    pub fn choice<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        of.get(self.below(of.len() as u64) as usize).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first outputs for seed 1234567 that implementations of SplitMix64 in other languages are tested with, too.
    #[test]
    fn the_generator_is_splitmix64() {
        let mut random = Random::new(1_234_567);
        let drawn: Vec<u64> = (0..5).map(|_| random.next()).collect();
        let known = [
            6_457_827_717_110_365_317,
            3_203_168_211_198_807_973,
            9_817_491_932_198_370_423,
            4_593_380_528_125_082_431,
            16_408_922_859_458_223_821,
        ];
        assert_eq!(drawn, known);
    }

    #[test]
    fn a_limit_is_never_reached() {
        let mut random = Random::new(3);
        assert!((0..1_000).all(|_| random.below(7) < 7));
        assert_eq!(random.below(0), 0);
    }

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
