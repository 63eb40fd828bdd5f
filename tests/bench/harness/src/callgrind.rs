//! Counts the work of a child process under valgrind's callgrind.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::{Result, machine};

const OPTIONS: [&str; 6] = [
    "--tool=callgrind",
    "--collect-bus=yes",
    "--compress-strings=no",
    "--dump-before=*callgrind::counted",
    "--dump-after=*callgrind::counted",
    "--callgrind-out-file=profile",
];

/// The sizes of the simulated caches are fixed, because callgrind would take the machine's.
const CACHES: [&str; 4] =
    ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64"];

/// Whose work is counted.
#[derive(Clone, Copy, Debug)]
pub enum Scope {
    /// The main thread, with its misses in simulated caches.
    MainThread,
    AllThreads,
}

/// Whether valgrind runs. If it does not, says that the workload is skipped.
pub fn is_installed() -> bool {
    let started = Command::new("valgrind").arg("--version").output();
    if let Err(error) = &started {
        println!("skipped: cannot run valgrind ({error}); install it, and use `--only counts`");
    }
    started.is_ok()
}

/// Marks the child's work that is counted. Callgrind begins a new part of its output before and after this function.
#[inline(never)]
pub fn counted(work: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    std::hint::black_box(work())
}

/// Callgrind's output for the call of [`counted`].
#[derive(Debug)]
pub struct Profile(String);

impl Profile {
    /// Runs this program with `--child task` in `dir`.
    pub fn of_child(dir: &Path, task: &str, scope: Scope) -> Result<Self> {
        fs::create_dir_all(dir)?;
        // Valgrind runs one thread at a time. At real-time priority, that can keep writes from forming batches.
        let mut command = machine::at_ordinary_priority("valgrind");
        command.current_dir(dir).args(OPTIONS);
        let second_part = match scope {
            Scope::MainThread => {
                command.args(CACHES).arg("--separate-threads=yes");
                "profile.2-01"
            }
            Scope::AllThreads => "profile.2",
        };
        command.arg(std::env::current_exe()?).args(["--child", task, "--dir", "."]);
        let output = command.output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into());
        }
        Ok(Self(fs::read_to_string(dir.join(second_part))?))
    }

    /// The sum of these events. The line of totals leaves out zeros at its end.
    pub fn events(&self, names: &[&str]) -> Result<u64> {
        let words =
            |key| self.0.lines().find_map(|line| line.strip_prefix(key)).map(str::split_whitespace);
        let (known, totals) =
            words("events:").zip(words("totals:")).ok_or("no totals in the profile")?;
        let wanted = known.zip(totals).filter(|(name, _)| names.contains(name));
        wanted.map(|(_, total)| Ok(total.parse::<u64>()?)).sum()
    }

    /// The calls of the C library's allocator. `cfn=` names a called function, and the next line has its calls.
    pub fn allocations(&self) -> u64 {
        let allocates = |line: &str| {
            matches!(
                line.strip_prefix("cfn="),
                Some("malloc" | "calloc" | "realloc" | "posix_memalign")
            )
        };
        let calls =
            |line: &str| line.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok();
        let pairs = self.0.lines().zip(self.0.lines().skip(1));
        pairs.filter(|(line, _)| allocates(line)).filter_map(|(_, next)| calls(next)).sum()
    }
}
