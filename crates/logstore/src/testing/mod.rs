//! Conformance suites for implementations of this crate's traits.
//!
//! Each is a function to be called from a `#[test]`: [`log_store()`] and [`snapshot_store()`]. It takes a fixture,
//! which knows how to make an instance, how to crash it, and how to look at its state. A check that needs an optional
//! method of the fixture is left out without it, and is named in a warning and on standard error.
//!
//! `oarlock_raftnode::testing` re-exports them, beside a suite for state machines and a simulated cluster.
//!
//! The suites themselves are tested as well: for each check there is an implementation that fails it
//! (`tests/storage/conformance`).

use std::fmt;
use std::io::Write;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState};

use crate::{SnapshotMark, convert};

const LOG_TARGET: &str = "oarlock_raftnode::testing";

mod log_model;

mod log_store;
pub use log_store::{LogFixture, log_store, log_store_checks};

mod snapshot_store;
pub use snapshot_store::{SnapshotFixture, snapshot_store, snapshot_store_checks};

/// One check of a conformance suite, with the promise that it tests.
pub struct Check<F> {
    promise: &'static str,
    run: fn(&mut F),
}

impl<F> Check<F> {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(promise: &'static str, run: fn(&mut F)) -> Self {
        Self { promise, run }
    }

    /// What is promised, in a few words.
    #[must_use]
    pub const fn promise(&self) -> &'static str {
        self.promise
    }

    /// Checks it.
    ///
    /// # Panics
    /// When the promise is broken.
    pub fn run(&self, fixture: &mut F) {
        (self.run)(fixture);
    }
}

impl<F> fmt::Debug for Check<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Check").field(&self.promise).finish()
    }
}

/// Runs all checks, and names the one that fails.
#[doc(hidden)]
pub fn run<F>(checks: &[Check<F>], fixture: &mut F) {
    /// Says which promise was being checked when a panic passes by.
    struct Named(&'static str);
    impl Drop for Named {
        fn drop(&mut self) {
            if std::thread::panicking() {
                log::error!(target: LOG_TARGET, promise = self.0; "a promise is broken");
            }
        }
    }
    for check in checks {
        let _named = Named(check.promise);
        check.run(fixture);
    }
}

/// Says that a promise is not checked, because the fixture does not implement `method`.
fn report_left_out(promise: &str, method: &str) {
    let notice =
        format!("the suite leaves out the check \"{promise}\": implement {method} to run it");
    log::warn!(target: LOG_TARGET, "{notice}");
    // The test harness would hide the output of `eprintln!`, since the test passes.
    let _ = writeln!(std::io::stderr(), "{notice}");
}

/// A normal entry with sample data.
#[must_use]
pub fn entry(index: u64, term: u64) -> Entry {
    convert::entry(index, term, EntryType::EntryNormal, format!("{index}@{term}"))
}

/// Entries `low..=high` of one term.
#[must_use]
pub fn entries(low: u64, high: u64, term: u64) -> Vec<Entry> {
    (low..=high).map(|index| entry(index, term)).collect()
}

/// A mark with three voters.
#[must_use]
pub fn mark(index: u64, term: u64) -> SnapshotMark {
    SnapshotMark { index, term, conf_state: ConfState::from((vec![1, 2, 3], vec![])) }
}

/// A hard state with this term, vote and commit index.
#[must_use]
pub fn hard_state(term: u64, vote: u64, commit: u64) -> HardState {
    convert::hard_state(term, vote, commit)
}
