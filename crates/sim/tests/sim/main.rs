//! The simulated cluster, the judges of its histories, and the suite for state machines.

mod cluster;
mod conformance;
mod group_commit;
mod judged;
mod mistakes;
mod services;

/// How many seeds a costly test tries: `long` with `OARLOCK_LONG` (`cargo xtask prove long`), or else a third.
fn seeds(long: u64) -> u64 {
    if std::env::var_os("OARLOCK_LONG").is_some() { long } else { long / 3 }
}

/// Whether a test is to try only a few seeds. It does unless a variable asks for more.
fn is_short() -> bool {
    let asks_for_more =
        ["OARLOCK_FULL", "OARLOCK_LONG"].iter().any(|name| std::env::var_os(name).is_some());
    !asks_for_more && !oarlock_sim::seeds::are_chosen()
}
