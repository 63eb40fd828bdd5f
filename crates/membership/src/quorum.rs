//! What a majority of one list of voters is.
//!
//! A joint configuration has two lists, [`voters`](crate::Configuration::voters) and
//! [`voters_outgoing`](crate::Configuration::voters_outgoing), and needs a majority of each.
//!
//! ```
//! use oarlock_membership::quorum;
//!
//! assert_eq!(quorum::size(4), 3);
//! assert!(!quorum::is_majority(2, 4));
//! assert!(quorum::has_majority([1, 2, 3], |id| id != 2));
//! ```

/// The smallest majority of this many voters. It is 1 for none.
#[must_use]
pub const fn size(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether `count` of this many `voters` are a majority.
#[must_use]
pub const fn is_majority(count: usize, voters: usize) -> bool {
    count >= size(voters)
}

/// Whether the `voters` that satisfy `counts` are a majority of them. An empty list has none.
#[must_use]
pub fn has_majority<V>(voters: impl IntoIterator<Item = V>, counts: impl Fn(V) -> bool) -> bool {
    let mut all = 0;
    let mut counted = 0;
    for voter in voters {
        all += 1;
        counted += usize::from(counts(voter));
    }
    is_majority(counted, all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_of_no_voters_is_one() {
        assert_eq!(size(0), 1);
        assert!(is_majority(1, 0));
    }

    #[test]
    fn a_majority_is_more_than_half() {
        for voters in 0..=9 {
            for count in 0..=voters {
                let expected = count > voters - count;
                assert_eq!(is_majority(count, voters), expected, "{count} of {voters}");
                assert_eq!(
                    has_majority(0..voters, |id| id < count),
                    expected,
                    "{count} of {voters}"
                );
            }
        }
    }
}
