//! Small workspaces for the tests of the tasks and checks.

use crate::sh;
use std::fs;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// A temporary git repository, deleted on drop.
pub(crate) struct Fixture {
    dir: TempDir,
}

impl Fixture {
    /// An empty git repository, in a directory whose name begins with `name`.
    pub(crate) fn empty(name: &str) -> Self {
        let parent = sh::target_dir(&sh::root()).join("planted");
        fs::create_dir_all(&parent).expect("target/ is writable");
        let dir = TempDir::with_prefix_in(name, parent).expect("target/ is writable");
        sh::capture(Command::new("git").current_dir(&dir).args(["init", "--quiet"])).expect("git");
        Self { dir }
    }

    /// A workspace of one library crate with this source.
    pub(crate) fn package(name: &str, source: &str) -> Self {
        Self::empty(name).with("src/lib.rs", source).with(
            "Cargo.toml",
            &format!("[package]\nname = \"planted-{name}\"\nversion = \"0.0.0\"\nedition = \"2024\"\n[workspace]\n"),
        )
    }

    /// Adds or replaces a file, and has git track it.
    pub(crate) fn with(self, path: &str, text: &str) -> Self {
        let file = self.root().join(path);
        fs::create_dir_all(file.parent().expect("inside the directory"))
            .expect("target/ is writable");
        fs::write(&file, text).expect("target/ is writable");
        sh::capture(Command::new("git").current_dir(&self.dir).args([
            "add",
            "--intent-to-add",
            path,
        ]))
        .expect("git");
        self
    }

    /// Adds a crate in `crates/`, with these files in its `src`.
    pub(crate) fn with_crate(self, name: &str, files: &[(&str, &str)]) -> Self {
        let manifest = self.with(&format!("crates/{name}/Cargo.toml"), "");
        files.iter().fold(manifest, |all, (file, text)| {
            all.with(&format!("crates/{name}/src/{file}"), text)
        })
    }

    pub(crate) fn root(&self) -> &Path {
        self.dir.path()
    }
}
