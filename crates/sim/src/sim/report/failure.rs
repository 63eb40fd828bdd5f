//! The report of a failed run.

use std::fmt;
use std::time::Duration;

use crate::sim::case::{Case, Fault};

/// A violated invariant, with the case that repeats it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The case that repeats the failure.
    pub case: Case,
    /// The number of events up to the failure.
    pub events: u64,
    /// The simulated time up to the failure.
    pub time: Duration,
    /// The disturbances that came before, by number and kind.
    pub disturbances: Vec<(u64, Fault)>,
    /// The numbers of disturbances that did nothing, because their kind of fault is active all the time.
    pub(crate) idle: Vec<(u64, Fault)>,
    /// A hash of all states that the members had.
    pub(crate) states: u64,
    /// Whether another run of the same case failed in the same way, with the same states. If not, the state machine or
    /// its clients depend on something beside the log and the seed. `true` if no other run was made.
    pub repeats: bool,
    /// What is wrong.
    pub reason: String,
    /// The last things that happened before.
    pub trace: Vec<String>,
}

impl Failure {
    /// The reason without the numbers of this run: failures that agree here have most likely the same cause.
    #[must_use]
    pub fn kind(&self) -> String {
        // Of several invariants that broke at once, the first; without the lines that explain it.
        let first = self.reason.split(['\n', ';']).next().unwrap_or_default();

        let mut kind = String::new();
        let mut before = ' ';
        let mut is_name = false;
        for letter in first.chars() {
            if letter.is_ascii_digit() && !before.is_ascii_digit() {
                // "O22" and "W1" name a contract, and "ready.rs:12" the place of a panic.
                is_name = before.is_ascii_uppercase() || before == ':';
            }
            if !letter.is_ascii_digit() || is_name {
                kind.push(letter);
            } else if !kind.ends_with('#') {
                kind.push('#');
            }
            before = letter;
        }

        while kind.contains("#, #") {
            kind = kind.replace("#, #", "#");
        }
        kind
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "{line}")?;
        }

        let Self { case, events, time, disturbances, reason, .. } = self;
        writeln!(f, "seed {} fails after {time:?}, at event {events}: {reason}", case.seed)?;
        if !disturbances.is_empty() {
            let named = disturbances.iter().map(|(number, fault)| format!("{number} {fault}"));
            let named: Vec<String> = named.collect();
            writeln!(f, "disturbances: {}", named.join(", "))?;
        }
        if !self.repeats {
            writeln!(
                f,
                "not repeatable: another run of this case came to other states. Look for a clock, a random \
                 number, the order of a hash map, or a value that runs share, in the state machine and its clients"
            )?;
        }
        write!(f, "case: {case}")
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_of_one_kind_if_they_differ_in_numbers() {
        let kind = |reason: &str| {
            let (case, reason, time) = (Case::from(1), reason.to_owned(), Duration::ZERO);
            let (disturbances, idle, trace) = (Vec::new(), Vec::new(), Vec::new());
            let (states, repeats) = (0, true);
            Failure { case, events: 9, time, disturbances, idle, states, repeats, reason, trace }
                .kind()
        };
        let stale = kind("3: a read asked at 120 is answered with 7 (O24); 3: more");
        assert_eq!(stale, "#: a read asked at # is answered with # (O24)");
        assert_eq!(kind("only {1, 2} have written"), kind("only {3} have written"));
        assert_eq!(kind("panic at core/ready.rs:12: 5 > 3"), "panic at core/ready.rs:12: # > #");
    }
}
