//! The clock that the user's code reads.

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    /// See [`clock`].
    static SHOWN: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The time on a simulated member's clock, for state machines and services that measure time. The member is the one
/// whose event this thread handled last.
#[must_use]
pub fn clock() -> Duration {
    SHOWN.get()
}

/// Sets what [`clock`] returns.
pub(crate) fn show(shown: Duration) {
    SHOWN.set(shown);
}
