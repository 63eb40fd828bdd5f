//! Adapts glibc's `malloc` to the server. Only the binary has this module.
//!
//! jemalloc would do as well, but needs `make` and a long build, and mimalloc keeps more memory. The libraries leave
//! the allocator alone.

use std::{thread, time::Duration};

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
