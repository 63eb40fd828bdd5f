//! Runs tests side by side, each in a process of its own: a test that waits then holds up no other, and each has a time.

use super::Tally;
use crate::programs::{Kind, Program};
use crate::sh;
use std::fmt;
use std::num::NonZero;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// A test that runs longer than this hangs, also on a busy machine.
const LIMIT: Duration = Duration::from_secs(300);

/// Most of a test's time is spent waiting: for elections, deadlines and disks.
pub(super) const TESTS_PER_PROCESSOR: usize = 4;

/// One test of a test binary, or an example.
pub(super) struct Test<'a> {
    pub(super) program: &'a Program,
    /// `None` for an example.
    name: Option<String>,
}

pub(super) enum Verdict {
    Passed,
    Ignored,
    Failed(String),
}

/// The tests that `program` holds.
pub(super) fn list(program: &Program) -> Result<Vec<Test<'_>>, String> {
    match program.kind {
        Kind::Binary => Ok(Vec::new()),
        Kind::Example => Ok(vec![Test { program, name: None }]),
        Kind::Tests => {
            let listing = sh::capture(program.command(&[]).args(["--list", "--format=terse"]))?;
            let names = listing.lines().filter_map(|line| line.strip_suffix(": test"));
            Ok(names.map(|name| Test { program, name: Some(name.to_owned()) }).collect())
        }
    }
}

impl Test<'_> {
    /// Runs the test with the binaries among `built`, and prints its output if it fails. A test that lacks a tool notes
    /// that in the file `skips`.
    pub(super) fn run(&self, built: &[Program], skips: &Path) -> (Verdict, Duration) {
        let begin = Instant::now();
        let mut command = self.program.command(built);
        command.env("OARLOCK_SKIPS", skips);
        command.args(self.name.iter().flat_map(|name| ["--exact", "--nocapture", name]));
        let (verdict, output) = match sh::run_within(LIMIT, &mut command) {
            Ok((Some(status), output)) if status.success() => (self.verdict(&output), output),
            Ok((Some(status), output)) => (Verdict::Failed(status.to_string()), output),
            Ok((None, output)) => (Verdict::Failed(format!("killed after {LIMIT:?}")), output),
            Err(why) => (Verdict::Failed(why), String::new()),
        };
        if let Verdict::Failed(why) = &verdict {
            println!("FAILED: {self} ({why})\n{output}");
        }
        (verdict, begin.elapsed())
    }

    /// The result of a process that exited with 0, which a test binary also does if it runs no test.
    fn verdict(&self, output: &str) -> Verdict {
        let mut tally = Tally::default();
        tally.add(output.lines().rfind(|line| line.contains("test result: ")).unwrap_or_default());
        match (&self.name, tally.passed, tally.ignored) {
            (None, ..) | (_, 1, _) => Verdict::Passed,
            (_, _, 1) => Verdict::Ignored,
            _ => Verdict::Failed("it did not run".to_owned()),
        }
    }
}

impl fmt::Display for Test<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.program.title())?;
        self.name.iter().try_for_each(|name| write!(f, ": {name}"))
    }
}

/// Does `work` once on each of `items`, beginning with the first, and on `per_processor` at a time for each processor.
/// The results are in the order of the items.
pub(crate) fn side_by_side<T: Sync, R: Send + Sync>(
    items: &[T],
    per_processor: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let results: Vec<OnceLock<R>> = items.iter().map(|_| OnceLock::new()).collect();
    let next = AtomicUsize::new(0);
    let worker = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { return };
            results[index].get_or_init(|| work(item));
        }
    };
    let workers = thread::available_parallelism().map_or(1, NonZero::get) * per_processor;
    thread::scope(|scope| (0..workers).for_each(|_| drop(scope.spawn(worker))));
    results.into_iter().filter_map(OnceLock::into_inner).collect()
}
