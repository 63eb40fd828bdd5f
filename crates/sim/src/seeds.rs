//! The seeds that Oarlock's own tests try, as the variables `OARLOCK_SEED` and `OARLOCK_SEEDS` choose them.
//!
//! This is in a published crate because the unit tests in tarballs need it. It uses only `std`, since `tests/ports`
//! includes the file for the tests of the crates below this one. All functions panic if a variable is malformed.

use std::ops::Range;

/// The seeds to try: those that the variables choose, or else `0..usual`.
#[must_use]
pub fn range(usual: u64) -> Range<u64> {
    Choice::from_env().range(usual)
}

/// The first seed, if the variables name one. This is for a test that tries one seed, or decides itself when to stop.
#[must_use]
pub fn first() -> Option<u64> {
    Choice::from_env().first
}

/// Whether one of the variables is set.
#[must_use]
pub fn are_chosen() -> bool {
    Choice::from_env().count.is_some()
}

struct Choice {
    first: Option<u64>,
    count: Option<u64>,
}

impl Choice {
    fn from_env() -> Self {
        let seed = std::env::var("OARLOCK_SEED").ok();
        let seeds = std::env::var("OARLOCK_SEEDS").ok();
        Self::parse(seed.as_deref(), seeds.as_deref())
    }

    fn parse(seed: Option<&str>, seeds: Option<&str>) -> Self {
        let first = seed.map(number);
        let Some(seeds) = seeds else {
            // A seed alone repeats one run.
            return Self { first, count: first.and(Some(1)) };
        };
        let Some((start, end)) = seeds.split_once("..") else {
            return Self { first, count: Some(number(seeds)) };
        };

        assert!(first.is_none(), "OARLOCK_SEEDS={seeds} names the first seed: unset OARLOCK_SEED");
        let start = number(start);
        let end = number(end);
        assert!(start < end, "OARLOCK_SEEDS={seeds} has no seed");
        Self { first: Some(start), count: Some(end - start) }
    }

    fn range(&self, usual: u64) -> Range<u64> {
        let first = self.first.unwrap_or(0);
        first..first.saturating_add(self.count.unwrap_or(usual))
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| {
        panic!("{text:?} is not a number: give OARLOCK_SEED=FIRST, or OARLOCK_SEEDS=COUNT or FIRST..END")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variables_name_a_seed_a_count_or_a_range() {
        for (seed, seeds, first, range) in [
            (None, None, None, 0..8),
            (Some("7"), None, Some(7), 7..8),
            (None, Some("50"), None, 0..50),
            (Some("7"), Some("50"), Some(7), 7..57),
            (None, Some("100..200"), Some(100), 100..200),
        ] {
            let choice = Choice::parse(seed, seeds);
            assert_eq!((choice.first, choice.range(8)), (first, range), "{seed:?}, {seeds:?}");
        }
    }

    #[test]
    fn a_malformed_choice_is_never_ignored() {
        for (seed, seeds) in [
            (Some("x"), None),
            (None, Some("many")),
            (None, Some("100..")),
            (None, Some("200..100")),
            (Some("7"), Some("100..200")),
        ] {
            let parsed = std::panic::catch_unwind(|| Choice::parse(seed, seeds));
            assert!(parsed.is_err(), "{seed:?}, {seeds:?}");
        }
    }
}
