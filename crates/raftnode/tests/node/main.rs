//! Nodes with all their threads, over a network and disks in memory.

#[path = "../support/mod.rs"]
mod support;

mod backup;
mod batches;
mod big_writes;
mod bounds;
mod caller_runs;
mod catch_up;
mod cluster;
mod comparison;
mod contracts;
mod deferred;
mod examples;
mod full_disk;
mod handoff;
mod large_state;
mod learners;
mod levels;
mod log_lines;
mod many;
mod metrics;
mod never_blocks;
mod order;
mod outputs;
mod questions;
mod removals;
mod services;
mod stall;
mod start;
mod stop;
