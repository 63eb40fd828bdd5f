//! The examples in the doc comments of the release.

use std::path::{Path, PathBuf};

/// For a source file of a crate: the crate's `lib.rs`, and an identifier that names the file.
pub(super) fn place_of(file: &Path) -> Option<(PathBuf, String)> {
    let (package, module) =
        file.to_str()?.strip_circumfix("crates/", ".rs")?.split_once("/src/")?;
    let lib = Path::new("crates").join(package).join("src/lib.rs");
    Some((lib, module.replace(|it: char| !it.is_alphanumeric(), "_")))
}

/// The Rust examples in the doc comments of `source`, as a page whose examples are compiled, but not run.
pub(super) fn examples(source: &str) -> String {
    let comments = source
        .lines()
        .map(str::trim_start)
        .filter_map(|line| line.strip_prefix("///").or_else(|| line.strip_prefix("//!")));

    let mut page = String::new();
    let mut block_is_rust = None;
    for line in comments {
        match (line.trim().strip_prefix("```"), block_is_rust) {
            (Some(kind), None) => {
                let is_rust = ["", "rust", "no_run", "should_panic"].contains(&kind);
                page += if is_rust { "```no_run\n" } else { "" };
                block_is_rust = Some(is_rust);
            }
            (Some(_), Some(is_rust)) => {
                page += if is_rust { "```\n" } else { "" };
                block_is_rust = None;
            }
            (None, Some(true)) => page += &format!("{}\n", line.trim_prefix(' ')),
            (None, _) => {}
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rust_examples_are_taken_with_their_hidden_lines() {
        let source = "//! ```text\n//! a | b\n//! ```\nimpl A {\n    /// Opens.\n    /// ```\n    /// # use a::A;\n    \
                      /// A::open();\n    /// ```\n    fn open() {}\n}\n";
        assert_eq!(examples(source), "```no_run\n# use a::A;\nA::open();\n```\n");

        let place = place_of(Path::new("crates/wal/src/log/open.rs"));
        assert_eq!(place, Some(("crates/wal/src/lib.rs".into(), "log_open".into())));
        assert_eq!(place_of(Path::new("crates/wal/tests/open.rs")), None);
    }
}
