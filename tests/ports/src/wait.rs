//! Waits for a condition that has no event.

use std::time::{Duration, Instant};

/// Tests that are to fail, because a bug is planted, mostly fail by waiting in vain.
const TIMEOUT: Duration =
    Duration::from_secs(if option_env!("OARLOCK_PLANTED").is_some() { 8 } else { 60 });

/// A long wait asks less often, and leaves the cores to what it waits for.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(10);

/// Calls `find` until it finds something. `None` after `timeout`.
pub fn poll<T>(timeout: Duration, mut find: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = find();
        if found.is_some() || begun.elapsed() >= timeout {
            return found;
        }
        std::thread::sleep((begun.elapsed() / 20).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

/// Waits until `find` finds something.
///
/// # Panics
/// After a minute, with the name of `what` was missing.
#[track_caller]
pub fn wait_for<T>(what: &str, find: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(TIMEOUT, find) else { panic!("waited in vain for {what}") };
    found
}

/// Waits until a condition `holds`.
///
/// # Panics
/// As [`wait_for`] does.
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}
