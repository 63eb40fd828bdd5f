//! Times, quantiles, and rows whose first cell is etcd's.

use std::sync::LazyLock;
use std::time::Instant;

use oarlock_bench_harness::report::{Bound, Row};
use oarlock_bench_harness::turns::summary;

use crate::contender::OURS;

/// Nanoseconds since the first call: what a value is stamped with.
pub(crate) fn now() -> u64 {
    static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
    BEGUN.elapsed().as_nanos() as u64
}

/// The 99th percentile; not a number if there are no samples.
pub(crate) fn p99(samples: &[f64]) -> f64 {
    summary(samples).p99
}

/// The samples of each contender, those of one round at the same place.
pub(crate) type Rounds<'a> = Vec<(&'a str, &'a [f64])>;

/// Adds a cell for each contender.
pub(crate) fn cells(row: &mut Row, rounds: &Rounds<'_>) {
    for (name, samples) in rounds {
        row.cell(*name, summary(samples));
    }
}

/// Checks the figure of `oarlock` as a multiple of that of `other`, if `other` took part.
pub(crate) fn check(row: &mut Row, what: &str, rounds: &Rounds<'_>, other: &str, most: f64) {
    check_pair(row, what, rounds, (OURS, other), most);
}

/// Checks the [`ratio`] of a pair, if both took part.
pub(crate) fn check_pair(
    row: &mut Row,
    what: &str,
    rounds: &Rounds<'_>,
    pair: (&str, &str),
    most: f64,
) {
    if let Some(ratio) = ratio(rounds, pair) {
        row.check(what, ratio, Bound::AtMost(most));
    }
}

/// One contender's time as a multiple of another's: the median of the ratios of all rounds, so that noise that lasts
/// longer than a round does not count.
pub(crate) fn ratio(rounds: &Rounds<'_>, (one, other): (&str, &str)) -> Option<f64> {
    let find = |name| rounds.iter().find(|(found, _)| *found == name).map(|(_, samples)| *samples);
    let pairs = find(one)?.iter().zip(find(other)?);
    Some(summary(&pairs.map(|(one, other)| one / other).collect::<Vec<_>>()).p50)
}
