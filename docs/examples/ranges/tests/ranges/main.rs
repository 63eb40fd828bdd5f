//! The example's tests. `OARLOCK_LONG` gives the one under faults more rounds.

mod cluster;
mod machine;
mod processes;

type Result<T = ()> = std::result::Result<T, oarlock_ranges::Failure>;
