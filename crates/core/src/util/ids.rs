//! Random ids and nonces that do not depend on any generator which the program could seed (M12).

use std::cell::Cell;

thread_local! {
    static IS_SEEDED: Cell<bool> = const { Cell::new(false) };
}

/// A random id other than 0, from the system's randomness.
///
/// # Panics
/// If the system has no source of random numbers, as a `HashMap` does.
#[must_use]
pub fn random_id() -> u64 {
    if IS_SEEDED.get() {
        return fastrand::u64(1..);
    }
    // From the system at each call, since a forked process would repeat a generator's numbers (O61).
    getrandom::u64().expect("the system has random numbers").max(1)
}

/// Runs `simulation` while [`random_id`] takes this thread's ids from `fastrand`, so that `fastrand::seed` repeats a
/// run. Never use it for real data: equal ids hide that a data directory was lost.
pub fn with_seeded_ids<T>(simulation: impl FnOnce() -> T) -> T {
    struct Reset(bool);
    impl Drop for Reset {
        fn drop(&mut self) {
            IS_SEEDED.set(self.0);
        }
    }
    let _reset = Reset(IS_SEEDED.replace(true));
    simulation()
}
