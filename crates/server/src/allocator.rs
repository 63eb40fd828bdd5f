//! Adapts glibc's `malloc` to the server. Only the binary has this module.
//!
//! jemalloc would do as well, but needs `make` and a long build, and mimalloc keeps more memory. The libraries leave
//! the allocator alone.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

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

/// Starts the thread `oarlock-trim`, which returns the free memory in the middle of arenas, busy or not.
///
/// `malloc` returns only the end of an arena, and does not reuse one thread's free memory for another.
pub(crate) fn trim_periodically() {
    /// `malloc_trim` locks one arena after the other, and visits all their free blocks. So that it delays few calls in
    /// a large heap too, the pause after it lasts this many times as long.
    const PAUSE_FACTOR: u32 = 100;
    let trim = || {
        let used = || clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or(Duration::ZERO);
        loop {
            let before = used();
            // SAFETY: `malloc_trim` takes a plain number, and is thread-safe (`malloc_trim(3)`).
            unsafe { libc::malloc_trim(0) };
            pause(used().saturating_sub(before) * PAUSE_FACTOR);
        }
    };
    // Without the thread, the process only keeps more memory.
    drop(thread::Builder::new().name("oarlock-trim".into()).spawn(trim));
}

/// Sleeps for at least one interval, and then until `time` has passed or the heap has grown by a sixteenth. A heap also
/// grows while values move from one arena to another, as they do after a restart.
fn pause(time: Duration) {
    const INTERVAL: Duration = Duration::from_secs(1);
    let (begun, limit) = (Instant::now(), heap_pages().map(|pages| pages + pages / 16));
    thread::sleep(INTERVAL);
    while begun.elapsed() < time && heap_pages() <= limit {
        thread::sleep(INTERVAL);
    }
}

/// The resident pages that belong to no file (`statm` in `proc(5)`).
fn heap_pages() -> Option<u64> {
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let field = |number| statm.split(' ').nth(number)?.parse::<u64>().ok();
    field(1)?.checked_sub(field(2)?)
}
