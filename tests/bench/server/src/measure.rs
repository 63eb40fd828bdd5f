//! Times, quantiles, and rows whose first cell is etcd's.

use std::sync::LazyLock;
use std::time::Instant;

use oarlock_bench_harness::report::Row;
use oarlock_bench_harness::turns::summary;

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

/// Adds the samples of `one` as a multiple of those of `other`, round by round, if both took part.
pub(crate) fn ratio(row: &mut Row, what: &str, rounds: &Rounds<'_>, (one, other): (&str, &str)) {
    let find = |name| rounds.iter().find(|(found, _)| *found == name).map(|(_, samples)| *samples);
    if let (Some(one), Some(other)) = (find(one), find(other)) {
        row.ratio(what, one, other);
    }
}
