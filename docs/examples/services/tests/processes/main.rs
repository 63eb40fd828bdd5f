//! Runs the services as real processes, and talks to them as their clients do.

mod client;
mod jobs;
mod locks;
mod process;

/// A lease that outlasts every test.
const HOUR_MS: u32 = 3_600_000;
