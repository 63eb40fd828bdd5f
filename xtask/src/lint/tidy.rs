//! Checks of the files: their sizes, the files that each crate needs, profiles, leftovers, and private paths.

use super::Report;
use crate::sh;
use std::fs;
use std::path::{Path, PathBuf};

/// The most lines of code in a source file. A longer file has more than one job.
const MAX_LINES: usize = 700;

/// The most characters in a line. rustfmt wraps code, but neither comments nor strings.
const MAX_COLUMNS: usize = 120;

/// Markers of unfinished work. They are split so that this file passes its own check.
const LEFTOVERS: &[&str] = &[
    concat!("to", "do!("),
    concat!("FIX", "ME"),
    concat!("#[ig", "nore"),
    concat!("```ig", "nore"),
    concat!("allow(dead", "_code)"),
];

/// Directories that exist on one machine only.
const PRIVATE_PATHS: &[&str] = &[
    concat!("/ho", "me/"),
    concat!("/ro", "ot/"),
    concat!("/Us", "ers/"),
    concat!("/wo", "rk/"),
    concat!("../sha", "red/"),
];

/// The files that every published crate needs, because crates.io shows a crate without its workspace.
const REQUIRED_FILES: &[&str] = &["README.md", "LICENSE-APACHE", "LICENSE-MIT"];

/// No source file has more than [`MAX_LINES`] lines of code, unless it is generated. Blank lines and comments do not
/// count, so that the limit does not reward leaving them out.
pub(super) fn long_files(root: &Path) -> Report {
    each_source(root, |file, text| {
        let lines = text.lines().filter(|line| is_code(line)).count();
        (lines > MAX_LINES && !is_generated(text))
            .then(|| {
                format!(
                    "{}: {lines} lines of code; {MAX_LINES} is the most: cut it by phase",
                    file.display()
                )
            })
            .into_iter()
            .collect()
    })
}

fn is_code(line: &str) -> bool {
    let text = line.trim_start();
    !text.is_empty() && !text.starts_with("//")
}

/// No line of a source file has more than [`MAX_COLUMNS`] characters, unless the file is generated. URLs cannot be
/// wrapped, so they do not count.
pub(super) fn width(root: &Path) -> Report {
    each_source(root, |file, text| {
        if is_generated(text) {
            return Vec::new();
        }
        let wide =
            text.lines().zip(1..).filter(|(line, _)| columns_without_urls(line) > MAX_COLUMNS);
        wide.map(|(_, number)| format!("{}:{number}: over {MAX_COLUMNS} columns", file.display()))
            .collect()
    })
}

fn columns_without_urls(line: &str) -> usize {
    let urls = line.split_whitespace().filter(|word| word.contains("://"));
    line.chars().count() - urls.map(|url| url.chars().count()).sum::<usize>()
}

pub(super) fn is_generated(text: &str) -> bool {
    text.lines().take(3).any(|line| line.contains("@generated"))
}

/// No stub, ignored test or silenced lint is left.
pub(super) fn leftovers(root: &Path) -> Report {
    each_source(root, |file, text| lines_with(file, text, LEFTOVERS))
}

/// No tracked file names a directory of somebody's machine.
pub(super) fn paths(root: &Path) -> Report {
    each_tracked(root, |_| true, |file, text| lines_with(file, text, PRIVATE_PATHS))
}

/// Every crate carries its licences and a README, and the workspace has its changelog.
pub(super) fn files(root: &Path) -> Report {
    let mut report = Report::default();
    let Some(tracked) = report.check(sh::tracked(root)) else { return report };
    let manifests =
        tracked.iter().filter(|file| file.starts_with("crates") && file.ends_with("Cargo.toml"));
    let crates: Vec<PathBuf> =
        manifests.filter_map(|file| file.parent().map(Path::to_owned)).collect();
    if crates.is_empty() {
        report.fault("crates/: no crate found; did they move?");
    }
    let mut required = vec![PathBuf::from("docs/CHANGELOG.md")];
    for folder in crates.iter().map(PathBuf::as_path).chain([Path::new("")]) {
        required.extend(REQUIRED_FILES.iter().map(|name| folder.join(name)));
    }
    for file in required {
        // A title alone counts as empty. Symbolic links are followed, as `cargo package` does.
        if fs::read_to_string(root.join(&file)).map_or(0, |text| text.lines().count()) < 2 {
            report.fault(format!("{}: missing or empty", file.display()));
        }
    }
    report
}

/// `panic = "unwind"` everywhere: the node thread catches raft-rs's panics and reports them as the node's end.
pub(super) fn profiles(root: &Path) -> Report {
    let mut report = Report::default();
    if let Some(manifest) = report.check(read(root, Path::new("Cargo.toml"))) {
        report.faults.extend(aborting(&manifest));
        for profile in ["release", "dev"] {
            let stated = section(&manifest, &format!("[profile.{profile}]"))
                .any(|line| line == "panic = \"unwind\"");
            if !stated {
                report
                    .fault(format!("Cargo.toml: [profile.{profile}] must say panic = \"unwind\""));
            }
        }
    }
    if let Ok(config) = fs::read_to_string(root.join(".cargo/config.toml")) {
        report.faults.extend(aborting(&config));
    }
    report
}

fn aborting(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| {
        let line: String = line.chars().filter(|c| !c.is_whitespace()).collect();
        line.starts_with("panic=") && line != "panic=\"unwind\"" || line.contains("panic=abort")
    });
    lines.map(|line| format!("`{}`: a panic must unwind", line.trim())).collect()
}

fn section<'a>(text: &'a str, header: &str) -> impl Iterator<Item = &'a str> {
    let after = text
        .lines()
        .map(str::trim)
        .skip_while(move |line| *line != header)
        .skip(1)
        .collect::<Vec<_>>();
    after.into_iter().take_while(|line| !line.starts_with('['))
}

fn lines_with(file: &Path, text: &str, words: &[&str]) -> Vec<String> {
    let lines = text.lines().enumerate();
    let hits = lines.filter(|(_, line)| words.iter().any(|word| line.contains(word)));
    hits.map(|(at, line)| format!("{}:{}: {}", file.display(), at + 1, line.trim())).collect()
}

fn each_source(root: &Path, look: impl Fn(&Path, &str) -> Vec<String>) -> Report {
    let is_rust = |file: &Path| file.extension().is_some_and(|ext| ext == "rs");
    each_tracked(root, is_rust, look)
}

/// Runs `look` over the text of every tracked file that `wanted` picks. Binary files are skipped.
fn each_tracked(
    root: &Path,
    wanted: impl Fn(&Path) -> bool,
    look: impl Fn(&Path, &str) -> Vec<String>,
) -> Report {
    let mut report = Report::default();
    let Some(files) = report.check(sh::tracked(root)) else { return report };
    for file in files.iter().filter(|file| wanted(file)) {
        let Ok(bytes) = fs::read(root.join(file)) else { continue }; // deleted, not yet committed
        if let Ok(text) = String::from_utf8(bytes) {
            report.faults.extend(look(file, &text));
        }
    }
    report
}

/// The text of a file below `root`.
pub(super) fn read(root: &Path, file: &Path) -> Result<String, String> {
    fs::read_to_string(root.join(file)).map_err(|error| format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn a_long_file_is_seen_and_a_generated_one_let_be() {
        let long = "use a;\n".repeat(MAX_LINES + 1);
        let planted = Fixture::empty("size")
            .with("a.rs", &long)
            .with("b.rs", &format!("// @generated\n{long}"));
        let faults = long_files(planted.root()).faults;
        assert_eq!(faults.len(), 1, "{faults:?}");
        assert!(faults[0].starts_with("a.rs: 701 lines"));
    }

    #[test]
    fn blank_lines_and_comments_do_not_make_a_file_long() {
        let airy = "/// Docs.\nuse a; // why\n\n    // Why.\n".repeat(MAX_LINES);
        let planted = Fixture::empty("size-airy").with("a.rs", &airy);
        assert_eq!(long_files(planted.root()).faults, Vec::<String>::new());
    }

    #[test]
    fn a_wide_line_is_seen_unless_it_is_generated_or_a_url_makes_it_wide() {
        let full = "µ".repeat(MAX_COLUMNS);
        let text = format!(
            "{full}\n{full}x\n// <https://example.com/{full}>\n{full} https://example.com\n"
        );
        let planted = Fixture::empty("width")
            .with("a.rs", &text)
            .with("b.rs", &format!("// @generated\n{text}"))
            .with("c.md", &text);
        assert_eq!(
            width(planted.root()).faults,
            ["a.rs:2: over 120 columns", "a.rs:4: over 120 columns"]
        );
    }

    #[test]
    fn each_leftover_is_seen_with_its_line() {
        for (number, word) in LEFTOVERS.iter().enumerate() {
            let planted = Fixture::empty(&format!("leftover-{number}"))
                .with("a.rs", &format!("\n// {word}\n"));
            let faults = leftovers(planted.root()).faults;
            assert_eq!(faults.len(), 1, "{word}");
            assert!(faults[0].starts_with("a.rs:2: "), "{faults:?}");
        }
    }

    #[test]
    fn each_private_path_is_seen_in_any_file() {
        for (number, path) in PRIVATE_PATHS.iter().enumerate() {
            let planted =
                Fixture::empty(&format!("paths-{number}")).with("a.md", &format!("see {path}x\n"));
            assert_eq!(paths(planted.root()).faults.len(), 1, "{path}");
        }
    }

    #[test]
    fn a_missing_changelog_or_an_empty_readme_is_seen() {
        let mut planted = Fixture::empty("files").with("crates/a/Cargo.toml", "");
        for name in ["README.md", "LICENSE-MIT", "LICENSE-APACHE"] {
            planted = planted.with(name, "a\nb\n").with(&format!("crates/a/{name}"), "a\nb\n");
        }
        assert_eq!(files(planted.root()).faults, ["docs/CHANGELOG.md: missing or empty"]);
        let planted = planted.with("docs/CHANGELOG.md", "a\nb\n");
        assert_eq!(files(planted.root()).faults, Vec::<String>::new());
        let planted = planted.with("crates/a/README.md", "a\n");
        assert_eq!(files(planted.root()).faults, ["crates/a/README.md: missing or empty"]);
    }

    #[test]
    fn no_crates_at_all_is_a_fault() {
        assert!(
            files(Fixture::empty("no-crates").root())
                .faults
                .iter()
                .any(|fault| fault.contains("no crate found"))
        );
    }

    #[test]
    fn an_aborting_profile_is_seen() {
        let good = "[profile.dev]\npanic = \"unwind\"\n[profile.release]\npanic = \"unwind\"\n";
        let clean = Fixture::empty("profiles").with("Cargo.toml", good);
        assert_eq!(profiles(clean.root()).faults, Vec::<String>::new());
        let silent = Fixture::empty("profiles-silent")
            .with("Cargo.toml", "[profile.dev]\npanic = \"unwind\"\n");
        assert_eq!(profiles(silent.root()).faults.len(), 1);
        let bench = format!("{good}[profile.bench]\npanic='abort'\n");
        let abort = Fixture::empty("profiles-abort").with("Cargo.toml", &bench);
        assert_eq!(profiles(abort.root()).faults.len(), 1);
        let flags = clean.with(".cargo/config.toml", "rustflags = [\"-Cpanic=abort\"]\n");
        assert_eq!(profiles(flags.root()).faults.len(), 1);
    }
}
