//! Tests of what a library does to the process around it.

use std::{env, fs, process::Command, time::Duration};

use crate::eventually;

/// Set in the process that [`in_own_process`] starts.
const IS_ALONE: &str = "OARLOCK_TEST_IS_ALONE";

/// Runs `body` in a process where no other test runs. `name` is the calling test's, with its modules.
///
/// # Panics
/// If `body` does, or no test has this name.
pub fn in_own_process(name: &str, body: impl FnOnce()) {
    if env::var_os(IS_ALONE).is_some() {
        return body();
    }

    let mut test = Command::new(env::current_exe().expect("a program"));
    let output = test.args(["--exact", name]).env(IS_ALONE, "1").output().expect("it starts");
    let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success() && out.contains("1 passed"), "{}\n{out}\n{err}", output.status);
}

/// The threads, descriptors and maps of logs that this process has.
#[derive(Debug, PartialEq, Eq)]
struct Holdings {
    threads: usize,
    descriptors: usize,
    maps: usize,
}

impl Holdings {
    fn count() -> Self {
        let entries = |dir| fs::read_dir(dir).expect("Linux lists them").count();
        let maps = fs::read_to_string("/proc/self/maps").expect("Linux lists them");
        Self {
            threads: entries("/proc/self/task"),
            descriptors: entries("/proc/self/fd"),
            maps: maps.lines().filter(|line| line.contains(".wal")).count(),
        }
    }
}

/// Checks that `run` leaves no thread, descriptor or map of a log behind. Call it [`in_own_process`].
///
/// # Panics
/// If something remains.
pub fn assert_nothing_remains(run: impl FnOnce()) {
    let before = Holdings::count();
    run();

    let is_freed = || (Holdings::count() == before).then_some(());
    let freed = eventually("all is freed", Duration::from_secs(20), is_freed);
    assert!(freed.is_ok(), "before: {before:?}; after: {:?}", Holdings::count());
}
