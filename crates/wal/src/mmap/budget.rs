//! Limits the maps of all logs in a process, so that they leave room for its heap and its stacks (W11).
//!
//! Waiting until the kernel refuses a map is too late: the next allocation fails too, and that aborts the process.

use std::sync::LazyLock;
use std::{fs, io};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

/// The maps may take one part in this many of the address space that the rest of the process leaves.
const SPACE_DIVISOR: u64 = 4;

/// Half of the number of maps that the kernel allows a process.
static MAX_MAPS: LazyLock<u64> = LazyLock::new(|| {
    const LINUX_DEFAULT: u64 = 65_530;
    let text = fs::read_to_string("/proc/sys/vm/max_map_count").unwrap_or_default();
    text.trim().parse().unwrap_or(LINUX_DEFAULT) / 2
});

static USAGE: Mutex<Usage> = Mutex::new(Usage { maps: 0, bytes: 0 });

struct Usage {
    maps: u64,
    bytes: u64,
}

impl Usage {
    /// Whether another map of `len` bytes fits, while `free` bytes of address space are left.
    fn admits(&self, len: u64, free: u64) -> bool {
        let max_bytes = free.saturating_add(self.bytes) / SPACE_DIVISOR;
        self.maps < *MAX_MAPS && self.bytes.saturating_add(len) <= max_bytes
    }
}

/// One map's part of the budget, which is given back when this value is dropped.
pub(super) struct Reservation {
    len: u64,
}

impl Reservation {
    /// Fails with `OutOfMemory` if a map of `len` bytes does not fit.
    pub(super) fn new(len: u64) -> io::Result<Self> {
        let mut usage = USAGE.lock();
        let free = match address_space_limit() {
            Some(limit) => limit.saturating_sub(process_size().unwrap_or(usage.bytes)),
            None => usize::MAX as u64 - usage.bytes,
        };
        if !usage.admits(len, free) {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        usage.maps += 1;
        usage.bytes += len;
        Ok(Self { len })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = USAGE.lock();
        usage.maps -= 1;
        usage.bytes -= self.len;
    }
}

/// The limit of `ulimit -v` in bytes, if there is one. It can change while the process runs.
fn address_space_limit() -> Option<u64> {
    getrlimit(Resource::As).current
}

/// The bytes of address space in use. Only Linux tells.
fn process_size() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmSize:"))?;
    let kib: u64 = size.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_are_limited_in_size_and_in_number() {
        assert!(Usage { maps: 1, bytes: 10 }.admits(15, 90));
        assert!(!Usage { maps: 1, bytes: 10 }.admits(16, 90));
        assert!(Usage { maps: *MAX_MAPS - 1, bytes: 10 }.admits(1, u64::MAX));
        assert!(!Usage { maps: *MAX_MAPS, bytes: 10 }.admits(1, u64::MAX));
    }
}
