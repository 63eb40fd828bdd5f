//! Runs many commands one after the other, and says at the end how many tests passed, failed and were left out.

mod pool;
mod progress;
mod times;

use crate::programs::{self, Program};
use crate::sh;
use pool::{Test, TestResult};
use progress::Progress;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;
use std::{fs, thread};
use times::Times;

pub(crate) use pool::side_by_side;

/// The variable that asks a costly test for all its usual seeds.
pub(crate) const FULL: &str = "OARLOCK_FULL";

/// The steps of one task, and their results.
pub(crate) struct Steps {
    /// The file in which tests record that they were skipped because a tool is missing.
    skips: PathBuf,
    tally: Tally,
    /// The steps that failed, and why.
    broken: Vec<String>,
    times: Times,
}

/// The sum of the test binaries' results.
#[derive(Debug, Default, PartialEq)]
struct Tally {
    passed: usize,
    failed: usize,
    ignored: usize,
}

impl Steps {
    pub(crate) fn new(root: &Path) -> Self {
        let skips = sh::target_dir(root).join("skipped-tests.txt");
        let _ = fs::remove_file(&skips); // of an earlier run
        Self::at(skips)
    }

    /// Steps that record skips in the file `skips`, which must not exist yet.
    pub(crate) fn at(skips: PathBuf) -> Self {
        Self { skips, tally: Tally::default(), broken: Vec::new(), times: Times::default() }
    }

    /// Runs `command`, shows what it prints, and adds up the results of the tests in it.
    pub(crate) fn run(&mut self, name: &str, command: &mut Command) {
        println!("step: {name}");
        let begin = Instant::now();
        command.env("OARLOCK_SKIPS", &self.skips).stdout(Stdio::piped());
        let outcome = command.spawn().and_then(|mut child| {
            for line in BufReader::new(child.stdout.take().expect("piped above")).split(b'\n') {
                let line = line?;
                let line = String::from_utf8_lossy(&line);
                println!("{line}");
                self.tally.add(&line);
            }
            child.wait()
        });
        self.times.step(name, begin.elapsed());
        self.note_exit(name, outcome);
    }

    /// As [`Self::run`], but `command` runs while `others` do, and its output is shown after theirs.
    pub(crate) fn run_beside(
        &mut self,
        name: &str,
        command: &mut Command,
        others: impl FnOnce(&mut Self),
    ) {
        command.env("OARLOCK_SKIPS", &self.skips);
        let output = thread::scope(|scope| {
            let running = scope.spawn(|| command.output());
            others(self);
            running.join().expect("it only waits")
        });
        println!("step: {name}");
        if let Ok(output) = &output {
            let [stdout, stderr] =
                [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
            println!("{stderr}{stdout}");
            for line in stdout.lines() {
                self.tally.add(line);
            }
        }
        self.note_exit(name, output.map(|output| output.status));
    }

    fn note_exit(&mut self, name: &str, outcome: io::Result<ExitStatus>) {
        match outcome {
            Ok(status) if status.success() => {}
            Ok(status) => self.broken.push(format!("{name} ({status})")),
            Err(error) => self.broken.push(format!("{name} (cannot be run: {error})")),
        }
    }

    /// Builds programs with `cargo`; none, if that fails.
    pub(crate) fn build(&mut self, name: &str, cargo: &mut Command) -> Vec<Program> {
        println!("build: {name}");
        let begin = Instant::now();
        let built = programs::build(cargo.stderr(Stdio::inherit()));
        self.times.step(&format!("build: {name}"), begin.elapsed());
        built.unwrap_or_else(|_| {
            self.broken.push(format!("{name} (does not build)"));
            Vec::new()
        })
    }

    /// Runs each test of `programs` once, in a process of its own and beside others, and shows the output of those that
    /// fail. An example counts as one test. The costly tests try only a few seeds.
    pub(crate) fn run_side_by_side(&mut self, programs: &[Program]) {
        let tests = self.list(programs);
        self.run_tests(tests, programs);
    }

    /// As [`Self::run_side_by_side`], but the costly tests try all their usual seeds.
    pub(crate) fn run_with_all_seeds(&mut self, programs: &[Program]) {
        let variables = [(FULL, OsString::from("1"))];
        let mut tests = self.list(programs);
        for test in tests.iter_mut().flatten() {
            test.variables = &variables;
        }
        self.run_tests(tests, programs);
    }

    /// Runs the tests whose reported names contain one of `filters`, with a few seeds and with these environment
    /// `variables`. Runs none, and fails, if a filter matches no test.
    pub(crate) fn run_matching(
        &mut self,
        programs: &[Program],
        filters: &[&str],
        variables: &[(&str, OsString)],
    ) -> Result<(), String> {
        let mut tests = self.list(programs);
        for filter in filters {
            if !tests.iter().flatten().any(|test| test.to_string().contains(filter)) {
                return Err(format!(
                    "no test matches `{filter}`: give a part of a name of the form `PACKAGE, BINARY: MODULE::TEST`"
                ));
            }
        }
        for tests in &mut tests {
            tests.retain(|test| filters.iter().any(|filter| test.to_string().contains(filter)));
            for test in tests {
                test.variables = variables;
            }
        }
        self.run_tests(tests, programs);
        Ok(())
    }

    /// The tests of each program.
    fn list<'a>(&mut self, programs: &'a [Program]) -> Vec<Vec<Test<'a>>> {
        let mut tests = Vec::new();
        for program in programs {
            match pool::list(program) {
                Ok(listed) => tests.push(listed),
                Err(why) => self.broken.push(format!("{} ({why})", program.title())),
            }
        }
        tests
    }

    fn run_tests(&mut self, tests: Vec<Vec<Test<'_>>>, built: &[Program]) {
        let begin = Instant::now();
        let tests = pool::interleave(tests);
        println!("step: {} tests, side by side", tests.len());

        let results = Progress::show(tests.len(), |progress| {
            side_by_side(&tests, |test| {
                let (result, took) = test.run(built, &self.skips);
                progress.count(matches!(result, TestResult::Failed(_)));
                (result, took)
            })
        });

        for (test, (result, took)) in tests.iter().zip(results) {
            self.times.test(test.program.title(), test.to_string(), took);
            match result {
                TestResult::Passed => self.tally.passed += 1,
                TestResult::Ignored => self.tally.ignored += 1,
                TestResult::Failed(why) => {
                    self.tally.failed += 1;
                    self.broken.push(format!("{test} ({why})"));
                }
            }
        }
        self.times.step("tests, side by side", begin.elapsed());
    }

    /// Runs something that counts as one test.
    pub(crate) fn count(&mut self, name: &str, work: impl FnOnce() -> Result<(), String>) {
        println!("step: {name}");
        let begin = Instant::now();
        let outcome = work();
        self.times.step(name, begin.elapsed());
        match outcome {
            Ok(()) => self.tally.passed += 1,
            Err(why) => {
                println!("{why}");
                self.tally.failed += 1;
                self.broken.push(name.to_owned());
            }
        }
    }

    /// Records a step as skipped because `tool` is missing.
    pub(crate) fn skip(&mut self, tool: &str, name: &str) {
        if sh::forbids_skips() {
            self.broken.push(format!("{name} (needs {tool})"));
            return;
        }
        let noted = fs::OpenOptions::new().create(true).append(true).open(&self.skips);
        match noted.and_then(|mut file| writeln!(file, "{tool}\t{name}")) {
            Ok(()) => self.tally.passed += 1, // as for a skipped test; `conclude` subtracts it
            Err(error) => self.broken.push(format!("{name} (cannot be noted as skipped: {error})")),
        }
    }

    /// Prints where the time went and how much ran; an error if anything failed, or if nothing ran.
    pub(crate) fn conclude(&self) -> Result<(), String> {
        self.conclude_leaving(&[])
    }

    /// As [`Self::conclude`], with lines that say what is `left` to other commands.
    pub(crate) fn conclude_leaving(&self, left: &[&str]) -> Result<(), String> {
        let file = fs::read_to_string(&self.skips).unwrap_or_default();
        print!("{}", self.times);
        for line in left {
            println!("{line}");
        }
        conclude(&self.tally, &skipped(&file), &self.broken)
    }
}

impl Tally {
    /// Adds the last line of one test binary; any other line is passed over.
    fn add(&mut self, line: &str) {
        let Some((_, counts)) =
            line.split_once("test result: ").and_then(|(_, rest)| rest.split_once(". "))
        else {
            return;
        };
        for count in counts.split("; ") {
            let mut words = count.split_whitespace();
            let number = words.next().and_then(|word| word.parse::<usize>().ok()).unwrap_or(0);
            match words.next() {
                Some("passed") => self.passed += number,
                Some("failed") => self.failed += number,
                Some("ignored") => self.ignored += number,
                _ => {}
            }
        }
    }
}

/// The skipped tests, by the missing tool. The file has lines `tool<TAB>test`.
fn skipped(file: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut by_tool: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (tool, test) in file.lines().filter_map(|line| line.split_once('\t')) {
        by_tool.entry(tool).or_default().push(test);
    }
    by_tool
}

fn conclude(
    tally: &Tally,
    skipped: &BTreeMap<&str, Vec<&str>>,
    broken: &[String],
) -> Result<(), String> {
    let skips: usize = skipped.values().map(Vec::len).sum();
    for (tool, tests) in skipped {
        println!("skipped for want of {tool}: {}", tests.join(", "));
    }
    if tally.ignored > 0 {
        println!("{} tests are ignored: a test runs, or skips by name, or goes", tally.ignored);
    }

    // A skip returns early, so its binary counted it as passed.
    let passed = tally.passed.saturating_sub(skips);
    // A binary that died, or a build that failed, reports no count of its own.
    let failed = tally.failed.max(broken.len());
    let by_name: Vec<_> =
        skipped.iter().map(|(tool, tests)| format!("{tool}: {}", tests.len())).collect();
    let names =
        if by_name.is_empty() { String::new() } else { format!(" ({})", by_name.join(", ")) };
    let line =
        format!("{passed} passed, {failed} failed, {} skipped{names}", skips + tally.ignored);

    if !broken.is_empty() {
        return Err(format!("broken: {}\n{line}", broken.join(", ")));
    }
    if passed == 0 || tally.ignored > 0 {
        return Err(line);
    }
    println!("{line}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn results_are_added_up() {
        let mut tally = Tally::default();
        tally.add("test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 3 filtered out; finished in 0.01s");
        tally.add("test tests::result ... ok");
        tally.add("test result: FAILED. 2 passed; 3 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.01s");
        assert_eq!(tally, Tally { passed: 14, failed: 3, ignored: 1 });
    }

    #[test]
    fn skips_are_counted_by_tool() {
        let by_tool = skipped("etcdctl\ta\nstrace\tb\netcdctl\tc\nnot a line\n");
        assert_eq!(by_tool.get("etcdctl"), Some(&vec!["a", "c"]));
        assert_eq!(by_tool.get("strace"), Some(&vec!["b"]));
        assert_eq!(by_tool.len(), 2);
    }

    #[test]
    fn a_step_that_was_left_out_is_named() {
        let skips = sh::target_dir(&sh::root()).join(format!("skip-{}.txt", std::process::id()));
        let mut steps = Steps::at(skips);
        steps.skip("protoc", "a run");
        let noted = fs::read_to_string(&steps.skips).unwrap_or_default();
        let _ = fs::remove_file(&steps.skips);
        // With `OARLOCK_REQUIRE=all` the step fails instead.
        if steps.broken.is_empty() {
            assert_eq!((noted.as_str(), steps.tally.passed), ("protoc\ta run\n", 1));
        } else {
            assert_eq!((noted.as_str(), steps.broken.len()), ("", 1));
        }
    }

    /// A package whose test binary `log` is this shell script.
    fn test_binary(name: &str, script: &str) -> (Fixture, Program) {
        let package = Fixture::empty(name).with("script", script);
        // Another process copies it: a file that a sibling thread's child has inherited for writing cannot be run.
        let mut install = Command::new("install");
        sh::run(install.current_dir(package.root()).args(["script", "tests"])).expect("a copy");
        let program = Program {
            name: "log".to_owned(),
            path: package.root().join("tests"),
            package: package.root().to_owned(),
            kind: programs::Kind::Tests,
        };
        (package, program)
    }

    #[test]
    fn each_test_runs_once_and_gets_all_seeds_only_on_request() {
        let script = r#"#!/bin/sh
case "$*" in
*--list*) printf 'seeded: test\n' ;;
*) echo "$3 ${OARLOCK_FULL:-0}" >> ran; echo 'test result: ok. 1 passed; 0 failed' ;;
esac"#;
        let (package, program) = test_binary("seeds", script);
        let (programs, mut steps) = ([program], Steps::at(package.root().join("skips")));
        steps.run_side_by_side(&programs);
        steps.run_with_all_seeds(&programs);
        let ran = fs::read_to_string(package.root().join("ran")).expect("a test ran");
        assert_eq!(ran, "seeded 0\nseeded 1\n");
    }

    #[test]
    fn a_command_beside_others_is_counted_and_can_fail_the_run() {
        let mut steps = Steps::at("unused".into());
        let mut command = Command::new("sh");
        command.args(["-c", "echo 'test result: FAILED. 2 passed; 1 failed'; exit 1"]);
        steps.run_beside("beside", &mut command, |steps| steps.count("other", || Ok(())));
        assert_eq!(steps.tally, Tally { passed: 3, failed: 1, ignored: 0 });
        assert_eq!(steps.broken, ["beside (exit status: 1)"]);
    }

    #[test]
    fn only_matching_tests_run_and_a_filter_without_a_match_is_refused() {
        let script = r#"#!/bin/sh
case "$*" in
*--list*) printf 'chosen: test\nother: test\n' ;;
*) echo "$3 $ADDED" >> ran; echo 'test result: ok. 1 passed; 0 failed' ;;
esac"#;
        let (package, program) = test_binary("filters", script);
        let (programs, variables) = ([program], [("ADDED", OsString::from("7"))]);
        let mut steps = Steps::at(package.root().join("skips"));
        steps.run_matching(&programs, &["other", "gone"], &variables).expect_err("one is gone");
        steps.run_matching(&programs, &["log: cho", "sen"], &variables).expect("both match");
        let ran = fs::read_to_string(package.root().join("ran")).expect("a test ran");
        assert_eq!(ran, "chosen 7\n");
    }

    #[test]
    fn a_test_that_fails_once_fails_the_run_and_is_not_tried_again() {
        let script = r#"#!/bin/sh
case "$*" in
*--list*) printf 'steady: test\nunsteady: test\nskipped: test\nlost: test\n' ;;
*unsteady*) test -e mark || { touch mark; exit 4; }; echo 'test result: ok. 1 passed; 0 failed' ;;
*steady*) echo 'test result: ok. 1 passed; 0 failed' ;;
*skipped*) echo 'test result: ok. 0 passed; 0 failed; 1 ignored' ;;
*) echo 'test result: ok. 0 passed; 0 failed; 0 ignored' ;;
esac"#;
        let (package, program) = test_binary("pool", script);
        let mut steps = Steps::at(package.root().join("skips"));
        steps.run_side_by_side(&[program]);
        assert_eq!(steps.tally, Tally { passed: 1, failed: 2, ignored: 1 });
        let error = steps.conclude().expect_err("two have failed");
        assert!(error.contains("log: unsteady (exit status: 4)"), "{error}");
        assert!(error.contains("log: lost (it did not run)"), "{error}");
    }

    #[test]
    fn anything_that_broke_fails_the_whole() {
        let none = BTreeMap::new();
        let fine = Tally { passed: 1, failed: 0, ignored: 0 };
        conclude(&fine, &none, &[]).expect("all passed");
        conclude(&fine, &none, &["workspace".to_owned()])
            .expect_err("a build that failed has no count");
        conclude(&Tally { ignored: 1, ..fine }, &none, &[]).expect_err("an ignored test");
        conclude(&Tally::default(), &none, &[]).expect_err("no test ran at all");
    }

    #[test]
    fn a_skipped_test_is_not_a_passed_one() {
        let tally = Tally { passed: 1, failed: 0, ignored: 0 };
        conclude(&tally, &skipped("strace\ta\n"), &[]).expect_err("the only test was skipped");
    }
}
