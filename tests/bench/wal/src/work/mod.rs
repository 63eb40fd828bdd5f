//! The workloads, by name.

mod append;
mod disk;
mod open;
mod read;
mod threads;

pub(crate) use oarlock_bench_harness::data::{Noise, Scratch};
pub(crate) use oarlock_bench_harness::work::{Setting, Work};

use crate::Result;
use crate::peers::{Batch, Log, Who};

pub(crate) const PUBLISHED: &[Work] =
    &[append::SMALL, append::LARGE, threads::THREADS, open::OPEN, read::RANGE, disk::SPACE];

pub(crate) const OTHERS: &[Work] = &[append::CPU, read::GET];

/// Fills `log` with `n` entries, `batch` at a time, and makes them durable at the end.
fn fill(log: &mut dyn Log, noise: &Noise, len: usize, n: usize, batch: usize) -> Result<()> {
    for (round, first) in (1..=n as u64).step_by(batch).enumerate() {
        let payloads = noise.payloads(first, len, batch.min(n + 1 - first as usize));
        log.stage(&Batch { first, payloads: &payloads });
        log.commit(false)?;
        // Syncs now and then, so that dirty pages stay below the kernel's limits.
        if (round + 1) * batch * len / (64 << 20) > round * batch * len / (64 << 20) {
            log.settle()?;
        }
    }
    log.settle()
}

/// Formats a size with its unit.
fn size(bytes: usize) -> String {
    match bytes {
        b if b >= 1 << 20 && b % (1 << 20) == 0 => format!("{} MiB", b >> 20),
        b if b >= 1 << 10 && b % (1 << 10) == 0 => format!("{} KiB", b >> 10),
        b => format!("{b} B"),
    }
}

/// Adds how many times as fast as another contender oarlock-wal is.
fn add_speed(row: &mut crate::report::Row, other: Who) {
    row.ratio_of_cells(&format!("speed vs {}", other.name()), other.name(), Who::Oarlock.name());
}
