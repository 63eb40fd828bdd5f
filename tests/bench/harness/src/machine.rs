//! Describes the machine, and sets the scheduling priority.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::Result;

const RAISED: &str = "OARLOCK_BENCH_CHRT";
const STAY: &str = "OARLOCK_BENCH_NO_CHRT";

/// Whether the scheduler lets this process run as soon as its sync is done.
#[derive(Debug)]
pub enum Priority {
    RealTime,
    /// Ordinary priority: on a busy machine every contender waits for the scheduler's tick after a sync.
    Ordinary,
}

/// A command whose process does not inherit a [raised](Priority::raise) priority.
pub(crate) fn at_ordinary_priority(program: &str) -> Command {
    if std::env::var_os(RAISED).is_none() {
        return Command::new(program);
    }
    let mut command = Command::new("chrt");
    command.args(["-o", "0", program]);
    command
}

impl Priority {
    /// Starts this process anew under `chrt -r 1`, if that is allowed.
    pub fn raise() -> Self {
        if std::env::var_os(RAISED).is_some() {
            return Self::RealTime;
        }
        if std::env::var_os(STAY).is_some() {
            return Self::Ordinary;
        }
        let chrt = || {
            let mut command = Command::new("chrt");
            command.args(["-r", "1"]);
            command
        };
        let allowed = chrt().arg("true").stderr(Stdio::null()).status();
        if allowed.is_ok_and(|status| status.success()) {
            let program = std::env::current_exe().unwrap_or_default();
            let args = std::env::args_os().skip(1);
            // `exec` returns only if it failed.
            let _ = chrt().arg(program).args(args).env(RAISED, "1").exec();
        }
        Self::Ordinary
    }

    fn describe(&self) -> &'static str {
        match self {
            Self::RealTime => "real-time priority",
            Self::Ordinary => "ordinary priority",
        }
    }
}

/// Type of the file system that `dir` is on.
fn file_system(dir: &Path) -> String {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.into());
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        Some((Path::new(words.next()?), words.next()?))
    });
    // The longest mount point wins; of several on the same one, the last.
    let found = mounts.filter(|(at, _)| dir.starts_with(at));
    let found = found.max_by_key(|(at, _)| at.components().count());
    found.map_or_else(|| "unknown".into(), |(_, kind)| kind.to_owned())
}

/// A sync costs nothing in memory, so there is nothing to measure there.
pub fn refuse_memory(dir: &Path) -> Result<()> {
    match file_system(dir).as_str() {
        kind @ ("tmpfs" | "ramfs" | "devtmpfs") => {
            Err(format!("{} is on {kind}: choose a real disk with --dir", dir.display()).into())
        }
        _ => Ok(()),
    }
}

/// The date, the processor and the `options` of a run; after a semicolon, the system, with the data in `dir`.
pub fn describe(dir: &Path, priority: &Priority, options: &str) -> String {
    let cpu = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpu.lines().find_map(|line| line.strip_prefix("model name"));
    let cpu = cpu.map_or("unknown processor", |model| model.trim_start_matches([' ', '\t', ':']));
    let cores = cores();
    let (disk, priority) = (file_system(dir), priority.describe());
    let (date, rustc) = (said("date", &["-u", "+%F"]), said("rustc", &["--version"]));
    let rustc = rustc.split(" (").next().unwrap_or_default();
    format!("{date}, {cores} x {cpu}{options}; Linux, {disk}, {rustc}, {priority}")
}

fn said(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output();
    let output = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    output.unwrap_or_else(|_| format!("no {program}"))
}

/// Anonymous memory of this process, in bytes: what is on its heaps and stacks.
pub fn anonymous() -> Result<u64> {
    anonymous_of(std::process::id())
}

/// As [`anonymous`], of any process.
pub fn anonymous_of(process: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")).ok_or("no RssAnon")?;
    Ok(kib.trim().parse::<u64>()? << 10)
}

/// The cores that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The processor time of a process so far, in nanoseconds.
pub fn processor_time(process: u32) -> Result<f64> {
    Ok(user_and_kernel_time(process)?.iter().sum())
}

/// The two parts of [`processor_time`]: `utime` and `stime` in `proc_pid_stat(5)`.
pub fn user_and_kernel_time(process: u32) -> Result<[f64; 2]> {
    /// The fields between the program's name and `utime`.
    const SKIPPED: usize = 11;
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').ok_or("a process without a name")?;
    let mut fields = fields.split_whitespace().skip(SKIPPED);
    let mut next = || -> Result<f64> {
        let ticks: f64 = fields.next().ok_or("a process without times")?.parse()?;
        Ok(ticks * 1e9 / rustix::param::clock_ticks_per_second() as f64)
    };
    Ok([next()?, next()?])
}
