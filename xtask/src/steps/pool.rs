//! Runs tests side by side, each in a process of its own: one that waits holds up no other, and each is timed.

use super::{FULL, Tally};
use crate::programs::{Kind, Program, README_PROGRAM};
use crate::sh;
use std::ffi::OsString;
use std::num::NonZero;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};
use std::{fmt, fs};

/// A test that runs longer than this hangs, also on a busy machine.
const LIMIT: Duration = Duration::from_mins(5);

/// The most tests that run at once for each processor, if they all wait: for elections, deadlines and disks.
const MAX_PER_PROCESSOR: usize = 6;

/// One test of a test binary, or an example.
pub(super) struct Test<'a> {
    pub(super) program: &'a Program,
    /// `None` for an example.
    name: Option<String>,
    /// Additions to its environment.
    pub(super) variables: &'a [(&'a str, OsString)],
}

pub(super) enum TestResult {
    Passed,
    Ignored,
    Failed(String),
}

/// The packages with tests that run for long, as those of real processes do.
const LONGEST: [&str; 6] = ["tests", "smoke", "server", "programs", "services", "sql"];

/// Spreads each program's tests over the whole run, so that those that compute fill the time in which others wait. The
/// longest all begin in its first half, so that none runs alone at the end.
pub(super) fn interleave(programs: Vec<Vec<Test<'_>>>) -> Vec<Test<'_>> {
    let mut placed = Vec::new();
    for tests in programs {
        let count = tests.len() as f64;
        for (number, test) in tests.into_iter().enumerate() {
            let is_long = LONGEST.iter().any(|name| test.program.package.ends_with(name));
            placed.push((number as f64 / count / if is_long { 2.0 } else { 1.0 }, test));
        }
    }
    placed.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    placed.into_iter().map(|(_, test)| test).collect()
}

/// The tests that `program` holds.
pub(super) fn list(program: &Program) -> Result<Vec<Test<'_>>, String> {
    match program.kind {
        Kind::Binary => Ok(Vec::new()),
        Kind::Example if program.name == README_PROGRAM => Ok(Vec::new()),
        Kind::Example => Ok(vec![Test { program, name: None, variables: &[] }]),
        Kind::Tests => {
            let listing = sh::capture(program.command(&[]).args(["--list", "--format=terse"]))?;
            let names = listing.lines().filter_map(|line| line.strip_suffix(": test"));
            let test = |name: &str| Test { program, name: Some(name.to_owned()), variables: &[] };
            Ok(names.map(test).collect())
        }
    }
}

impl Test<'_> {
    /// Runs the test with the binaries among `built`, and prints its output if it fails. A test that lacks a tool notes
    /// that in the file `skips`.
    pub(super) fn run(&self, built: &[Program], skips: &Path) -> (TestResult, Duration) {
        let begin = Instant::now();
        let mut command = self.program.command(built);
        command.env("OARLOCK_SKIPS", skips).env_remove(FULL);
        command.envs(self.variables.iter().cloned());
        if self.name.is_none() {
            // An example may keep its data in its working directory.
            let dir = self.program.path.with_extension("data");
            let _ = fs::remove_dir_all(&dir);
            let _ = fs::create_dir(&dir); // without it, the start fails
            command.current_dir(dir);
        }
        command.args(self.name.iter().flat_map(|name| ["--exact", "--nocapture", name]));

        let (result, output) = match sh::run_within(LIMIT, &mut command) {
            Ok((Some(status), output)) if status.success() => (self.result(&output), output),
            Ok((Some(status), output)) => (TestResult::Failed(status.to_string()), output),
            Ok((None, output)) => (TestResult::Failed(format!("killed after {LIMIT:?}")), output),
            Err(why) => (TestResult::Failed(why), String::new()),
        };

        if let TestResult::Failed(why) = &result {
            println!("FAILED: {self} ({why})\n{output}");
        }
        (result, begin.elapsed())
    }

    /// The result of a process that exited with 0, which a test binary also does if it runs no test.
    fn result(&self, output: &str) -> TestResult {
        let mut tally = Tally::default();
        tally.add(output.lines().rfind(|line| line.contains("test result: ")).unwrap_or_default());
        match (&self.name, tally.passed, tally.ignored) {
            (None, ..) | (_, 1, _) => TestResult::Passed,
            (_, _, 1) => TestResult::Ignored,
            _ => TestResult::Failed("it did not run".to_owned()),
        }
    }
}

impl fmt::Display for Test<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.program.title())?;
        self.name.iter().try_for_each(|name| write!(f, ": {name}"))
    }
}

/// Does `work` once on each of `items`, beginning with the first. The results are in the order of the items.
///
/// One item is under way for each processor. Further ones begin only while a processor is idle: on an overloaded
/// machine leaders are deposed, and clients that write until something happens make the load still higher.
pub(crate) fn side_by_side<T: Sync, R: Send + Sync>(
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    let results: Vec<OnceLock<R>> = items.iter().map(|_| OnceLock::new()).collect();
    let (next, admission) = (AtomicUsize::new(0), Mutex::new(()));

    let worker = |is_extra: bool| {
        loop {
            if is_extra {
                let _turn = admission.lock();
                #[expect(clippy::missing_spin_loop, reason = "`has_idle` sleeps")]
                while next.load(Ordering::Relaxed) < items.len() && !has_idle(processors) {}
            }
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return };
            results[index].get_or_init(|| work(item));
        }
    };

    thread::scope(|scope| {
        for number in 0..MAX_PER_PROCESSOR * processors {
            scope.spawn(move || worker(number >= processors));
        }
    });
    results.into_iter().filter_map(OnceLock::into_inner).collect()
}

/// Looks at the machine for a moment, and says whether a processor was idle in two of ten samples. Only Linux
/// tells; elsewhere the answer is no.
fn has_idle(processors: usize) -> bool {
    const SAMPLES: usize = 10;
    let others = |_| {
        thread::sleep(Duration::from_millis(5));
        // proc_loadavg(5): the fourth field is `runnable/all`. The reading thread is among them.
        let text = fs::read_to_string("/proc/loadavg").ok()?;
        let (runnable, _) = text.split(' ').nth(3)?.split_once('/')?;
        runnable.parse::<usize>().ok()?.checked_sub(1)
    };
    (0..SAMPLES).filter_map(others).filter(|runnable| *runnable < processors).count() >= 2
}
