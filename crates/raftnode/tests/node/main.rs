//! Nodes with all their threads, over a network and disks in memory.

#[path = "../support/mod.rs"]
mod support;

mod admission;
mod ask;
mod backup;
mod batches;
mod big_writes;
mod boot_reads;
mod bounds;
mod caller_runs;
mod careless;
mod catch_up;
mod changes;
mod cluster;
mod comparison;
mod contracts;
mod deferred;
mod descriptors;
mod endings;
mod examples;
mod fetch;
mod founding_delay;
mod full_disk;
mod group_commit;
mod handoff;
mod inflight;
mod large_state;
mod learners;
mod lease;
mod levels;
mod log_lines;
mod many;
mod metrics;
mod never_blocks;
#[cfg(feature = "wal")]
mod operations;
mod order;
mod outputs;
mod question_retries;
mod questions;
mod removals;
mod services;
mod shutdown;
mod stall;
mod start;
mod stop;
mod terms;
mod virtual_time;
