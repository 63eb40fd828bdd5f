//! Where the time of a task went.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How many of the slowest test binaries and tests are shown.
const SHOWN: usize = 12;

/// Shown as tables: the steps in their order, then the slowest binaries and tests.
#[derive(Default)]
pub(super) struct Times {
    steps: Vec<(String, Duration)>,
    binaries: BTreeMap<String, Duration>,
    tests: BTreeMap<String, Duration>,
}

impl Times {
    pub(super) fn step(&mut self, name: &str, took: Duration) {
        self.steps.push((name.to_owned(), took));
    }

    pub(super) fn test(&mut self, binary: String, test: String, took: Duration) {
        *self.binaries.entry(binary).or_default() += took;
        *self.tests.entry(test).or_default() += took;
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |f: &mut fmt::Formatter<'_>, name: &str, took: &Duration| {
            writeln!(f, "{:>6.0} s  {name}", took.as_secs_f64())
        };
        let tables = [
            ("the slowest test binaries, by the sum of their tests", &self.binaries),
            ("the slowest tests", &self.tests),
        ];
        for (title, times) in tables.into_iter().filter(|(_, times)| !times.is_empty()) {
            let mut rows: Vec<_> = times.iter().collect();
            rows.sort_by_key(|(_, took)| Reverse(**took));
            writeln!(f, "{title}:")?;
            rows.into_iter().take(SHOWN).try_for_each(|(name, took)| row(f, name, took))?;
        }
        writeln!(f, "the steps:")?;
        self.steps.iter().try_for_each(|(name, took)| row(f, name, took))?;
        row(f, "in all", &self.steps.iter().map(|(_, took)| *took).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_come_first_and_the_steps_are_added_up() {
        let mut times = Times::default();
        times.step("build", Duration::from_secs(100));
        times.step("run", Duration::from_secs(20));
        for (binary, test, seconds) in [("a", "x", 3), ("b", "y", 2), ("b", "z", 9)] {
            times.test(binary.into(), test.into(), Duration::from_secs(seconds));
        }
        let shown = times.to_string();
        let rows: Vec<_> =
            shown.lines().filter(|line| !line.ends_with(':')).map(str::trim).collect();
        let expected = "11 s  b|3 s  a|9 s  z|3 s  x|2 s  y|100 s  build|20 s  run|120 s  in all";
        assert_eq!(rows.join("|"), expected);
    }
}
