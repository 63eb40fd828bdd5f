//! Adapts glibc's `malloc` to the server (docs/decisions.md, *The server*). Only the binary has this module.

use std::alloc::{GlobalAlloc, Layout, System};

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
