//! The same bench with an allocator that counts.

use std::alloc::System;

use oarlock_bench_harness::costs::ALLOCATIONS;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static COUNTED: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() -> std::process::ExitCode {
    ALLOCATIONS.get_or_init(|| || COUNTED.stats().allocations + COUNTED.stats().reallocations);
    oarlock_bench_groups::main()
}
