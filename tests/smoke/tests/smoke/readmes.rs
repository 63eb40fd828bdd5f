//! The programs of the READMEs, as `build.rs` has copied them. Their own ports may belong to another program.

use std::cell::RefCell;
use std::path::PathBuf;
use tempfile::TempDir;

thread_local! {
    /// Deleted when the test's thread ends.
    static DIRECTORIES: RefCell<Vec<TempDir>> = RefCell::default();
}

fn free_url() -> &'static str {
    let port = oarlock_tests::free_port().expect("a free port");
    format!("http://127.0.0.1:{port}").leak()
}

fn empty_directory() -> PathBuf {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_owned();
    DIRECTORIES.with_borrow_mut(|directories| directories.push(directory));
    path
}

#[expect(clippy::print_stdout, reason = "the program prints its result")]
mod service {
    include!(concat!(env!("OUT_DIR"), "/service.rs"));

    #[test]
    fn the_first_program_counts_on_two_members() {
        main().expect("it succeeds");
    }
}

mod node {
    include!(concat!(env!("OUT_DIR"), "/node.rs"));

    #[test]
    fn the_first_program_counts_on_after_a_restart() {
        main().expect("it succeeds");
    }
}
