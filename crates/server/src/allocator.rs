//! Adapts glibc's `malloc` to the server. Only the binary has this module.
//!
//! jemalloc would do as well, but needs `make` and a long build, and mimalloc keeps more memory. The libraries leave
//! the allocator alone.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ffi::c_void,
    fs, ptr,
    sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use oarlock_etcd_api::expected_state_bytes;
use rustix::time::{ClockId, clock_gettime};

/// The bytes in use, without those that threads have not reported yet. `mallinfo2` would visit every free block under
/// its arena's lock, as a trim does.
static IN_USE: AtomicI64 = AtomicI64::new(0);

/// `malloc`, which keeps [`IN_USE`] up to date.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: each method passes its arguments to `System`, and returns the result. `count` neither uses this allocator
// nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        // SAFETY: the caller has the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        // SAFETY: the caller has the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as i64 - layout.size() as i64);
        // SAFETY: the caller has the same contract, and `block` came from `System`.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        // SAFETY: the caller has the same contract, and `block` came from `System`.
        unsafe { System.dealloc(block, layout) }
    }
}

thread_local! {
    static UNREPORTED: Cell<i64> = const { Cell::new(0) };
    /// The thread reports once it has this many bytes. 0 before its first report.
    static STEP: Cell<u64> = const { Cell::new(0) };
}

/// Adds `bytes` to [`IN_USE`], in steps of 64 KiB, so that threads seldom write to shared memory.
fn count(bytes: i64) {
    let sum = UNREPORTED.get().wrapping_add(bytes);
    UNREPORTED.set(sum);
    if sum.unsigned_abs() >= STEP.get() {
        IN_USE.fetch_add(UNREPORTED.take(), Ordering::Relaxed);
        if STEP.get() == 0 {
            STEP.set(64 << 10);
            report_at_thread_exit();
        }
    }
}

/// Without a last report, [`IN_USE`] would drift with each thread that ends, such as that of a peer's connection.
///
/// This uses a pthread key, because older versions of Rust may allocate to register the `Drop` of a thread-local.
#[cold]
fn report_at_thread_exit() {
    extern "C" fn report(_: *mut c_void) {
        STEP.set(1); // later destructors may still free memory
        IN_USE.fetch_add(UNREPORTED.take(), Ordering::Relaxed);
    }

    static KEY: OnceLock<Option<libc::pthread_key_t>> = OnceLock::new();
    let key = KEY.get_or_init(|| {
        let mut key = 0;
        // SAFETY: `key` is writable, and `report` uses only thread-locals that have no destructor.
        (unsafe { libc::pthread_key_create(&raw mut key, Some(report)) } == 0).then_some(key)
    });

    if let Some(key) = *key {
        // SAFETY: the key is never deleted. Its value is never read, but a null would not run the destructor.
        unsafe { libc::pthread_setspecific(key, ptr::dangling()) };
    }
}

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
    // Without the thread, the process only keeps more memory.
    drop(thread::Builder::new().name("oarlock-trim".into()).spawn(trim_forever));
}

fn trim_forever() {
    /// `malloc_trim` locks one arena after the other, and visits all their free blocks. So that it delays few calls in
    /// a large heap too, the pause after it lasts this many times as long.
    const PAUSE_FACTOR: u32 = 100;

    loop {
        let in_use = IN_USE.load(Ordering::Relaxed);
        // SAFETY: `malloc_trim` takes a plain number, and is thread-safe (`malloc_trim(3)`).
        let took = cpu_time(ClockId::ThreadCPUTime, || _ = unsafe { libc::malloc_trim(0) });
        log::debug!(target: "oarlock_server::allocator", "trimmed the heap in {took:?}");

        // The trim may have missed the blocks that were freed while it ran.
        wait_until_due(took * PAUSE_FACTOR, in_use.max(IN_USE.load(Ordering::Relaxed)));
    }
}

/// Waits until the heap has more free memory than the last trim left, at which `was_in_use` bytes were in use. glibc
/// does not remember what it has returned, so a trim that returns nothing delays writes too.
///
/// The trim is then due if the heap has grown by a sixteenth and beyond the expected state. After `pause`, it is also
/// due if the process is idle, or far exceeds that state. So a busy member keeps what a regular compaction has freed.
/// Writes would wait for the trim, and then fill it again.
fn wait_until_due(pause: Duration, was_in_use: i64) {
    /// A trim is worth its delay for this many bytes, or for a 32nd of a larger heap.
    const MIN_FREED: i64 = 2 << 20;
    const INTERVAL: Duration = Duration::from_secs(1);
    /// An interval with less processor time is idle. Heartbeats take less.
    const IDLE: Duration = Duration::from_millis(30);

    let begun = Instant::now();
    let trimmed = heap_bytes().unwrap_or(was_in_use);
    let mut heap = trimmed;
    let mut least_free = trimmed - was_in_use;
    loop {
        let is_idle = cpu_time(ClockId::ProcessCPUTime, || thread::sleep(INTERVAL)) < IDLE;
        let in_use = IN_USE.load(Ordering::Relaxed);
        let expected = expected_state_bytes().cast_signed();
        // Without the system's figure, the heap is taken to stay at its peak.
        heap = heap_bytes().unwrap_or(heap.max(in_use));
        log::trace!(target: "oarlock_server::allocator", "of {heap} bytes of heap, in use: {in_use}");

        // New values may fill the holes that the trim had to leave.
        least_free = least_free.min((heap - in_use).max(0));
        let freed = heap - in_use - least_free;
        if freed < MIN_FREED.max(heap / 32) {
            continue;
        }

        let has_grown = heap > trimmed + trimmed / 16 && heap > expected;
        let has_excess = heap > expected / 2 * 3;
        let is_due_after_pause = is_idle || has_excess;
        if has_grown || (is_due_after_pause && begun.elapsed() >= pause) {
            return;
        }
    }
}

/// The processor time that `clock` counts during `action`.
fn cpu_time(clock: ClockId, action: impl FnOnce()) -> Duration {
    let before = read_clock(clock);
    action();
    read_clock(clock).saturating_sub(before)
}

fn read_clock(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().unwrap_or(Duration::ZERO)
}

/// The resident memory that belongs to no file (`RssAnon` in `proc(5)`).
fn heap_bytes() -> Option<i64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kib: i64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}
