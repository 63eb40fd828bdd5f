//! The process's CPU time, memory and files, under the names of Prometheus' client libraries. etcd's dashboards, alerts
//! and `etcdctl check datascale` read them.

use std::{
    fs,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use prometheus::{Counter, Gauge};
use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};

use super::Page;

impl Page {
    /// Adds the metrics of this process, which began at `started`. Memory and open files are read from `/proc`; systems
    /// without it lack these metrics.
    pub(super) fn process(&self, started: SystemTime) -> prometheus::Result<()> {
        let cpu = Counter::new(
            "process_cpu_seconds_total",
            "Total user and system CPU time spent in seconds.",
        )?;
        cpu.inc_by(cpu_time().as_secs_f64());
        self.add(cpu);

        let start = Gauge::new(
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
        )?;
        start.set(started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());
        self.add(start);

        if let Some(most) = getrlimit(Resource::Nofile).current {
            self.gauge("process_max_fds", "Maximum number of open file descriptors.", most)?;
            self.gauge("os_fd_limit", "The same as process_max_fds.", most)?;
        }
        if let Ok(files) = fs::read_dir("/proc/self/fd") {
            let open = files.count() as u64;
            self.gauge("process_open_fds", "Number of open file descriptors.", open)?;
            self.gauge("os_fd_used", "The same as process_open_fds.", open)?;
        }

        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        for (name, help, field) in [
            ("process_resident_memory_bytes", "Resident memory size in bytes.", "VmRSS:"),
            ("process_virtual_memory_bytes", "Virtual memory size in bytes.", "VmSize:"),
        ] {
            if let Some(bytes) = memory(&status, field) {
                self.gauge(name, help, bytes)?;
            }
        }
        Ok(())
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The bytes that a line of `/proc/self/status` names, as in `VmRSS:     1234 kB`.
fn memory(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_kib() {
        let status = "Name:\toarlock\nVmSize:\t  240000 kB\nVmRSS:\t    1234 kB\nThreads:\t9\n";
        assert_eq!(memory(status, "VmRSS:"), Some(1234 * 1024));
        assert_eq!(memory(status, "VmSize:"), Some(240_000 * 1024));
        assert_eq!(memory(status, "Threads:"), None);
        assert_eq!(memory("", "VmRSS:"), None);
    }
}
