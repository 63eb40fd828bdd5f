//! What a test needs and a machine may lack: open files, `/proc`, and loopback addresses.
#![expect(clippy::print_stderr, reason = "a skip is shown with the test's output")]

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS's `OPEN_MAX`. It may refuse a higher soft limit, even without a hard one.
const OPEN_FILES: u64 = 10_240;

/// Raises this process's soft limit of open files. macOS's default of 256 is too low for tests that run in parallel.
///
/// # Panics
/// If the system refuses a soft limit within the hard one.
pub fn raise_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES, |hard| hard.min(OPEN_FILES));
    if current.is_some_and(|soft| soft < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
            .expect("the soft limit is within the hard one");
    }
}

/// [`require_that`] the machine has Linux's `/proc`.
#[must_use]
pub fn require_proc() -> Option<()> {
    require_that(Path::new("/proc/self/status").exists(), "/proc")
}

/// [`require_that`] the machine has these loopback addresses. By default, macOS has only 127.0.0.1.
#[must_use]
pub fn require_addresses(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Option<()> {
    for address in addresses {
        let bound = TcpListener::bind((address.as_ref(), 0));
        let is_missing = bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
        require_that(!is_missing, address.as_ref())?;
    }
    Some(())
}

/// If `thing` is not present, records the running test as skipped, and returns `None`: then the test returns early.
///
/// # Panics
/// Instead of a skip, if `OARLOCK_REQUIRE` is `all`.
#[must_use]
pub fn require_that(is_present: bool, thing: &str) -> Option<()> {
    if !is_present {
        assert!(
            std::env::var("OARLOCK_REQUIRE").as_deref() != Ok("all"),
            "this test needs {thing}, and OARLOCK_REQUIRE=all forbids to skip it"
        );
        skip(thing);
    }
    is_present.then_some(())
}

/// Records the running test as skipped for want of `thing`, even under `OARLOCK_REQUIRE=all`. This is for versions that
/// a distribution may not have.
pub fn skip(thing: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    eprintln!("skipped: {test} needs {thing}");
    // One line in one write, so that tests running at once do not mix theirs.
    let (line, path) = (format!("{thing}\t{test}\n"), skips());
    let file = OpenOptions::new().create(true).append(true).open(&path);
    if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        eprintln!("cannot write {}: {error}", path.display());
    }
}

/// Where skips are written down: `OARLOCK_SKIPS`, which xtask sets, or a file in the target directory.
fn skips() -> PathBuf {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let default = || workspace.join(target).join("skipped-tests.txt");
    std::env::var_os("OARLOCK_SKIPS").map_or_else(default, PathBuf::from)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::{Command, Output};

    use super::*;

    const CHILD: &str = "OARLOCK_TEST_CHILD";

    /// Runs the current test in a process of its own, after the shell command `setup`.
    fn in_child(setup: &str) -> Output {
        let mut child = Command::new("sh");
        child.args(["-c", &format!("{setup} && exec \"$0\" --exact \"$1\"")]);
        child.arg(std::env::current_exe().expect("this program"));
        child.arg(std::thread::current().name().expect("the test's name"));
        child.env(CHILD, "1").output().expect("it starts")
    }

    #[test]
    fn a_test_that_takes_a_port_may_open_more_files_than_the_soft_limit() {
        if std::env::var_os(CHILD).is_some() {
            crate::free_port().expect("a port");
            let files: Result<Vec<_>, _> = (0..100).map(|_| File::open("/dev/null")).collect();
            files.expect("the limit is raised");
            return;
        }
        for setup in ["ulimit -Sn 50", "ulimit -Sn 50 && ulimit -Hn 200"] {
            let output = in_child(setup);
            assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
        }
    }

    #[test]
    fn a_skip_is_written_down_with_the_name_of_the_test() {
        if std::env::var_os(CHILD).is_some() {
            assert_eq!(require_addresses(["127.0.0.1"]), Some(()));
            assert_eq!(require_that(false, "strace"), None);
            skip("etcdctl");
            return;
        }
        let file = std::env::temp_dir().join(format!("oarlock-skips-{}", std::process::id()));

        for (require, passes) in [("all", false), ("", true)] {
            let setup =
                format!("export OARLOCK_SKIPS='{}' OARLOCK_REQUIRE={require}", file.display());
            let output = in_child(&setup);
            assert_eq!(output.status.success(), passes, "{output:?}");
        }

        let written = std::fs::read_to_string(&file).expect("written");
        std::fs::remove_file(file).expect("ours");
        let thread = std::thread::current();
        let test = thread.name().expect("the test's name");
        assert_eq!(written, format!("strace\t{test}\netcdctl\t{test}\n"));
    }
}
