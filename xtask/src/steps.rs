//! Runs many commands one after the other, and says at the end how many tests passed, failed and were left out.

use crate::programs::{self, Program};
use crate::sh;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// A program that runs longer than this hangs, also on a busy machine.
const LIMIT: Duration = Duration::from_secs(1800);

/// How a program ended.
struct Ended {
    /// Why it counts as failed, if it does.
    failure: Option<String>,
    /// The program's output on both streams.
    output: String,
}

impl Ended {
    /// Converts the result of [`sh::run_within`].
    fn new(outcome: Result<(Option<ExitStatus>, String), String>) -> Self {
        match outcome {
            Ok((Some(status), output)) => {
                Self { failure: (!status.success()).then(|| status.to_string()), output }
            }
            Ok((None, output)) => {
                Self { failure: Some(format!("killed after {} s", LIMIT.as_secs())), output }
            }
            Err(why) => Self { failure: Some(why), output: String::new() },
        }
    }
}

/// The steps of one task, and their results.
pub(crate) struct Steps {
    /// The file in which tests record that they were skipped because a tool is missing.
    skips: PathBuf,
    tally: Tally,
    /// The steps that failed, and why.
    broken: Vec<String>,
    /// Programs that failed beside others and passed alone.
    passed_only_alone: Vec<String>,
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
        Self { skips, tally: Tally::default(), broken: Vec::new(), passed_only_alone: Vec::new() }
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
        println!("step: {name}: {:.0} s", begin.elapsed().as_secs_f64());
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
        println!("build: {name}: {:.0} s", begin.elapsed().as_secs_f64());
        built.unwrap_or_else(|_| {
            self.broken.push(format!("{name} (does not build)"));
            Vec::new()
        })
    }

    /// Runs `programs`, several at a time, and shows what each printed once it has ended.
    ///
    /// A program that fails is retried while nothing else runs, because tests that measure time assume an idle machine.
    /// The summary names the programs that passed only then.
    pub(crate) fn run_side_by_side(
        &mut self,
        programs: &[Program],
        prepare: impl Fn(&mut Command) + Sync,
    ) {
        let next = AtomicUsize::new(0);
        let run = |program: &Program| {
            let begin = Instant::now();
            let mut command = Command::new(&program.path);
            command.current_dir(&program.package).env("OARLOCK_SKIPS", &self.skips);
            prepare(&mut command);
            let file = program.path.file_name().unwrap_or_default().to_string_lossy();
            let output_file = self.skips.with_file_name(format!("{file}.output"));
            let ended = Ended::new(sh::run_within(LIMIT, &mut command, &output_file));
            println!("{}", ended.output);
            println!("step: {}: {:.0} s", program.title(), begin.elapsed().as_secs_f64());
            ended
        };
        let results = Mutex::new(Vec::new());
        let work = || {
            while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
                let ended = run(program);
                results.lock().unwrap_or_else(PoisonError::into_inner).push((program, ended));
            }
        };
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        // One more than there are processors: most tests wait, for elections, deadlines and disks.
        thread::scope(|scope| (0..=processors).for_each(|_| drop(scope.spawn(work))));
        let results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
        let (mut passed, failed): (Vec<_>, Vec<_>) =
            results.into_iter().partition(|(_, ended)| ended.failure.is_none());
        let mut broken = Vec::new();
        for (program, first) in failed {
            println!("step: {}: once more, alone", program.title());
            let again = run(program);
            match &again.failure {
                None => self.passed_only_alone.push(format!(
                    "{} ({})",
                    program.title(),
                    first.failure.unwrap_or_default()
                )),
                Some(why) => broken.push(format!("{} ({why})", program.title())),
            }
            passed.push((program, again));
        }
        for (program, ended) in passed {
            ended.output.lines().for_each(|line| self.tally.add(line));
            // A program without a test harness, such as an example, counts as one test.
            self.tally.passed += usize::from(!program.is_test && ended.failure.is_none());
        }
        self.broken.append(&mut broken);
    }

    /// Runs something that counts as one test.
    pub(crate) fn count(&mut self, name: &str, work: impl FnOnce() -> Result<(), String>) {
        println!("step: {name}");
        match work() {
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

    /// Prints how much ran; an error if anything failed, or if nothing ran.
    pub(crate) fn conclude(&self) -> Result<(), String> {
        let file = fs::read_to_string(&self.skips).unwrap_or_default();
        for program in &self.passed_only_alone {
            println!("failed beside other programs and passed alone: {program}");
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

    #[test]
    fn programs_run_side_by_side_and_the_one_that_fails_is_named() {
        let skips = sh::target_dir(&sh::root()).join(format!("none-{}.txt", std::process::id()));
        let mut steps = Steps::at(skips);
        let shell = |name: &str| Program {
            name: name.to_owned(),
            path: "/bin/sh".into(),
            package: "/tmp".into(),
            is_test: false,
        };
        steps.run_side_by_side(&[shell("one")], |command| {
            command.args(["-c", "echo 'test result: ok. 2 passed; 0 failed'"]);
        });
        steps.run_side_by_side(&[shell("two")], |command| {
            command.args(["-c", "exit 3"]);
        });
        assert_eq!(steps.tally, Tally { passed: 3, failed: 0, ignored: 0 });
        assert_eq!(steps.broken, ["tmp, two (exit status: 3)"]);
        assert!(steps.passed_only_alone.is_empty());
    }

    #[test]
    fn a_program_that_passes_only_alone_is_named() {
        let dir = sh::target_dir(&sh::root()).join(format!("alone-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let mark = dir.join("mark");
        let mut steps = Steps::at(dir.join("none.txt"));
        let shell = Program {
            name: "late".to_owned(),
            path: "/bin/sh".into(),
            package: "/tmp".into(),
            is_test: true,
        };
        let script =
            "echo 'test result: ok. 1 passed; 0 failed'; test -e $MARK || { touch $MARK; exit 4; }";
        steps.run_side_by_side(&[shell], |command| {
            command.args(["-c", script]).env("MARK", &mark);
        });
        let _ = fs::remove_dir_all(dir);
        assert_eq!(steps.tally, Tally { passed: 1, failed: 0, ignored: 0 });
        assert_eq!(steps.passed_only_alone, ["tmp, late (exit status: 4)"]);
        assert!(steps.broken.is_empty());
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
