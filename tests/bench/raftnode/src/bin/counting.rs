//! The same bench with an allocator that counts.

use std::alloc::System;
use std::process::ExitCode;

use oarlock_bench_harness::costs::ALLOCATIONS;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static COUNTED: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() -> ExitCode {
    ALLOCATIONS.get_or_init(|| || COUNTED.stats().allocations + COUNTED.stats().reallocations);
    match oarlock_bench_raftnode::BENCH.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
