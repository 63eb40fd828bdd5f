//! The store through its public API.

mod backups;
mod checkpoints;
mod golden;
mod histories;
mod images;
mod leases;
mod listings;
mod model;
mod random;
mod replies;
mod rules;
mod shared;
mod txn;
mod users;
mod watches;

/// How many seeds a costly test tries: `long` with `OARLOCK_LONG` (`cargo xtask prove long`), or else a third.
fn seeds(long: u64) -> u64 {
    if std::env::var_os("OARLOCK_LONG").is_some() { long } else { long / 3 }
}
