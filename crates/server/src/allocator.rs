//! Adapts glibc's `malloc` to the server (docs/decisions.md, *The server*). Only the binary has this module.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    thread,
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};

/// Makes `malloc` keep less free memory.
///
/// By default it raises both thresholds when a large block is freed, up to 32 and 64 MiB, in each of up to eight arenas
/// per processor. The process would then keep the memory of a single large request for good.
pub(crate) fn give_free_memory_back() {
    /// Blocks of at least this size are mapped separately, and unmapped when they are freed.
    const MAP_FROM: i32 = 64 << 10;
    /// Free memory at the end of an arena beyond this size is returned to the system.
    const KEEP: i32 = 128 << 10;
    /// The limit of mapped blocks: half of Linux's default `vm.max_map_count`, which the log and threads need too.
    const MAX_MAPS: i32 = 32 << 10;
    // SAFETY: `mallopt` takes plain numbers, and no other thread runs yet. Invalid values are ignored.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAP_FROM);
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEEP);
        libc::mallopt(libc::M_MMAP_MAX, MAX_MAPS);
        // No fast bins: one later call would merge all the small blocks that a compaction has freed.
        libc::mallopt(libc::M_MXFAST, 0);
    }
}

/// Starts the thread `oarlock-trim`, which returns the free memory in the middle of arenas whenever work has ended.
///
/// `malloc` returns only the end of an arena. `malloc_trim` locks one arena after the other, so it waits for a pause.
pub(crate) fn trim_when_idle() {
    let trim = || {
        let used = || clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or(Duration::ZERO);
        let mut activity = Activity::default();
        loop {
            let before = used(); // after the last trim, which is no work
            thread::sleep(Activity::PERIOD);
            if activity.has_ended(used().saturating_sub(before)) {
                // SAFETY: `malloc_trim` takes a plain number, and is thread-safe (`malloc_trim(3)`).
                unsafe { libc::malloc_trim(0) };
            }
        }
    };
    // Without the thread, the process only keeps more memory.
    drop(thread::Builder::new().name("oarlock-trim".into()).spawn(trim));
}

/// Tells from the processor time of the process when work is followed by a pause.
#[derive(Default)]
struct Activity {
    /// The processor time of busy periods since the last pause that was reported.
    work: Duration,
}

impl Activity {
    const PERIOD: Duration = Duration::from_secs(1);
    /// A period with less processor time is a pause. Heartbeats take less.
    const IDLE: Duration = Duration::from_millis(30);
    /// Less work leaves too little free memory.
    const MIN_WORK: Duration = Duration::from_millis(500);

    /// Call it once in each period, with the processor time of that period.
    fn has_ended(&mut self, period: Duration) -> bool {
        if period >= Self::IDLE {
            self.work += period;
            return false;
        }
        self.work >= Self::MIN_WORK && !std::mem::take(&mut self.work).is_zero()
    }
}

/// The system's allocator, which gets the memory for a page of the store with one system call in place of many faults.
struct Prefaulting;

#[global_allocator]
static ALLOCATOR: Prefaulting = Prefaulting;

// SAFETY: every method passes its arguments to the same method of `System`, and returns the result.
unsafe impl GlobalAlloc for Prefaulting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are those that `System` needs.
        let block = unsafe { System.alloc(layout) };
        if layout.size() == oarlock_kv::PAGE_BYTES && !block.is_null() {
            prefault(block, layout.size());
        }
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as in `alloc`; the block came from `System`.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `realloc`.
        unsafe { System.dealloc(block, layout) }
    }
}

/// Linux before 5.14 refuses the advice, and the memory then comes by faults.
#[cold]
fn prefault(block: *mut u8, len: usize) {
    // SAFETY: `sysconf` takes a plain number. `MADV_POPULATE_WRITE` neither reads nor changes memory (`madvise(2)`).
    unsafe {
        let page = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        let first_page = block.map_addr(|address| address & !page.wrapping_sub(1));
        libc::madvise(first_page.cast(), len, libc::MADV_POPULATE_WRITE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_trimmed_once_in_the_pause_after_work() {
        let mut activity = Activity::default();
        let mut ends = |milliseconds| activity.has_ended(Duration::from_millis(milliseconds));
        assert!(!(0..1000).any(|_| ends(10)), "heartbeats are no work");
        assert!(!ends(900) && !ends(900) && !ends(100), "calls would wait for the trim");
        assert!(ends(10) && !ends(10));
        assert!(!ends(300) && !ends(10) && !ends(300) && ends(10), "work adds up");
    }
}
