//! Adapts glibc's `malloc` to the server. Only the binary has this module.
//!
//! jemalloc would do as well, but needs `make` and a long build, and mimalloc keeps more memory. The libraries leave
//! the allocator alone.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use oarlock_etcd_api::expected_state_bytes;
use rustix::time::{ClockId, clock_gettime};

/// Lets `malloc` reuse the buffers of requests, and unmap larger blocks.
///
/// By default it raises both thresholds when a large block is freed, up to 32 and 64 MiB, in each of up to eight arenas
/// per processor. The process would then keep the memory of a single large answer for good.
pub(crate) fn set_thresholds() {
    /// Blocks of at least this size are mapped separately, and unmapped when they are freed. Requests are smaller by
    /// default: the page faults of a new mapping cost several times as much as a copy.
    const MAP_FROM: i32 = 4 << 20;
    /// Free memory at the end of an arena beyond this size is returned to the system. `malloc_trim` returns the rest
    /// only for the main arena.
    const KEEP: i32 = 8 << 20;
    /// The limit of arenas, so that they keep at most 128 MiB together, however many processors there are.
    const MAX_ARENAS: i32 = 16;
    /// The limit of mapped blocks: half of Linux's default `vm.max_map_count`, which the log and threads need too.
    const MAX_MAPS: i32 = 32 << 10;
    // SAFETY: `mallopt` takes plain numbers, and no other thread runs yet. Invalid values are ignored.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAP_FROM);
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEEP);
        libc::mallopt(libc::M_MMAP_MAX, MAX_MAPS);
        if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
            libc::mallopt(libc::M_ARENA_MAX, MAX_ARENAS);
        }
        // No fast bins: one later call would merge all the small blocks that a compaction has freed.
        libc::mallopt(libc::M_MXFAST, 0);
    }
}

/// Starts the thread `oarlock-trim`, which returns the free memory in the middle of arenas.
///
/// `malloc` returns only the end of an arena, and does not reuse one thread's free memory for another.
pub(crate) fn trim_periodically() {
    /// `malloc_trim` locks one arena after the other, and visits all their free blocks. So that it delays few calls in
    /// a large heap too, the pause after it lasts this many times as long.
    const PAUSE_FACTOR: u32 = 100;
    let trim = || {
        loop {
            // SAFETY: `malloc_trim` takes a plain number, and is thread-safe (`malloc_trim(3)`).
            let took = cpu_time(ClockId::ThreadCPUTime, || _ = unsafe { libc::malloc_trim(0) });
            wait_until_due(took * PAUSE_FACTOR);
        }
    };
    // Without the thread, the process only keeps more memory.
    drop(thread::Builder::new().name("oarlock-trim".into()).spawn(trim));
}

/// Returns when the heap has grown by a sixteenth and beyond the expected state, as it does after a restart while
/// values move to another arena. After `pause`, it also returns when the process is idle, or far exceeds that state.
///
/// So a busy member keeps what a regular compaction has freed. Writes would wait for the trim, and then fill it again.
fn wait_until_due(pause: Duration) {
    const INTERVAL: Duration = Duration::from_secs(1);
    /// An interval with less processor time is idle. Heartbeats take less.
    const IDLE: Duration = Duration::from_millis(30);
    let (begun, limit) = (Instant::now(), heap_bytes().map(|bytes| bytes + bytes / 16));
    loop {
        let is_idle = cpu_time(ClockId::ProcessCPUTime, || thread::sleep(INTERVAL)) < IDLE;
        let (heap, expected) = (heap_bytes(), expected_state_bytes());
        let has_grown = heap > limit && heap > Some(expected);
        let has_excess = heap.is_none_or(|bytes| bytes > expected / 2 * 3);
        if has_grown || begun.elapsed() >= pause && (is_idle || has_excess) {
            return;
        }
    }
}

/// The processor time that `clock` counts during `action`.
fn cpu_time(clock: ClockId, action: impl FnOnce()) -> Duration {
    let now = || clock_gettime(clock).try_into().unwrap_or(Duration::ZERO);
    let before = now();
    action();
    now().saturating_sub(before)
}

/// The resident memory that belongs to no file (`RssAnon` in `proc(5)`).
fn heap_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok().map(|kib: u64| kib << 10)
}
