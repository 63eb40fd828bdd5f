//! `.ci/proved` records, for each crate, the hashes of the sources with which all its planted bugs were caught.
//! `cargo xtask planted` writes the file, and `--changed` skips the crates that have not changed since.

use crate::sh;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

const FILE: &str = ".ci/proved";

/// Git's hashes of the crate `crate_name` and of the list of its bugs; `None` if the files differ from the last commit.
///
/// Hashes of contents, not a commit: they outlive a rebase, and a shallow clone can compare them.
pub(super) fn state(root: &Path, crate_name: &str) -> Option<String> {
    let paths = [format!("crates/{crate_name}"), format!("tests/planted/{crate_name}")];
    let git = |args: &[&str], rest: &[String]| {
        sh::capture(Command::new("git").current_dir(root).args(args).args(rest)).ok()
    };
    let changes = git(&["status", "--porcelain", "--"], &paths)?;
    let hashes = git(&["rev-parse"], &paths.map(|path| format!("HEAD:{path}")))?;
    changes.is_empty().then(|| hashes.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Whether every bug of the crate `crate_name` was caught in this state.
pub(super) fn holds(root: &Path, crate_name: &str, state: Option<&str>) -> bool {
    state.is_some() && read(root).get(crate_name).map(String::as_str) == state
}

/// Notes that every bug of the crate `crate_name` was caught in this state.
pub(super) fn note(root: &Path, crate_name: &str, state: &str) -> Result<(), String> {
    let mut proved = read(root);
    proved.insert(crate_name.to_owned(), state.to_owned());
    let lines: String =
        proved.iter().map(|(crate_name, state)| format!("{crate_name} {state}\n")).collect();
    fs::write(root.join(FILE), lines).map_err(|error| format!("{FILE}: {error}"))
}

/// The recorded state of each crate. Empty if the file is missing.
fn read(root: &Path) -> BTreeMap<String, String> {
    let text = fs::read_to_string(root.join(FILE)).unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.map(|(crate_name, state)| (crate_name.to_owned(), state.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    /// A repository with a crate and the list of its bugs; deleted at the end.
    struct Repository(PathBuf);

    impl Repository {
        fn new() -> Self {
            let root = sh::target_dir(&sh::root()).join(format!("proved-{}", std::process::id()));
            let this = Self(root);
            this.write("crates/wal/src/lib.rs", "a");
            this.write("tests/planted/wal/log.toml", "b");
            this.write(".ci/packages", "");
            this.git(&["init", "--quiet"]);
            this.commit();
            this
        }

        fn write(&self, file: &str, text: &str) {
            let file = self.0.join(file);
            fs::create_dir_all(file.parent().expect("below the root")).expect("writable");
            fs::write(file, text).expect("writable");
        }

        fn git(&self, args: &[&str]) {
            let author = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
            let mut git = Command::new("git");
            sh::capture(git.current_dir(&self.0).args(author).args(args)).expect("git");
        }

        fn commit(&self) {
            self.git(&["add", "--all"]);
            self.git(&["commit", "--quiet", "--message", "test"]);
        }

        fn holds(&self) -> bool {
            holds(&self.0, "wal", state(&self.0, "wal").as_deref())
        }
    }

    impl Drop for Repository {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    #[test]
    fn a_crate_is_proved_until_its_files_or_its_bugs_change() {
        let repository = Repository::new();
        assert!(!repository.holds(), "no file yet");
        let proved = state(&repository.0, "wal").expect("committed");
        note(&repository.0, "wal", &proved).expect("writable");
        assert!(repository.holds());
        repository.write("crates/raftnode/src/lib.rs", "another crate");
        repository.commit();
        assert!(repository.holds());
        for file in ["crates/wal/src/lib.rs", "tests/planted/wal/log.toml"] {
            repository.write(file, "changed");
            assert_eq!(state(&repository.0, "wal"), None, "{file} is not committed");
            repository.commit();
            assert!(!repository.holds(), "{file} has changed");
            note(&repository.0, "wal", &state(&repository.0, "wal").expect("committed"))
                .expect("writable");
        }
        assert_eq!(state(&repository.0, "unknown"), None);
    }
}
