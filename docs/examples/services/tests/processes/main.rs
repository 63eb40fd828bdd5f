//! Runs the three services as real processes, and talks to them as their clients do.

mod bad_input;
mod cluster;
mod group;
mod jobs;
mod locks;
mod maintenance;
mod process;

const CLUSTER: &str = env!("CARGO_BIN_EXE_cluster");
const JOBS: &str = env!("CARGO_BIN_EXE_jobs");
const LOCKS: &str = env!("CARGO_BIN_EXE_locks");

/// A lease that outlasts every test.
const HOUR_MS: u32 = 3_600_000;
