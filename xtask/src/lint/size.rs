//! Limits the lines of code of each file, and of each crate.
//!
//! A limit is a warning line, and no budget. Code that reaches it has probably taken on a second job: look for that
//! job, and never write denser code to fit.

use super::source::{self, Crate, Support};
use super::{Report, tidy};
use std::collections::BTreeSet;
use std::path::Path;

/// The most lines of code in a crate: what one reader can still hold in mind.
const MAX_CRATE_LINES: usize = 12_000;

/// The same for the core, whose released paths keep `bootstrap` in it.
const MAX_CORE_LINES: usize = 13_000;

/// The same for the server, which only connects the other crates.
const MAX_SERVER_LINES: usize = 2500;

/// The module of the server's subcommands. They are programs of their own, and do not count.
const SUBCOMMANDS: &str = "crates/server/src/tools";

/// Also notes the count of each crate.
pub(super) fn size(root: &Path) -> Report {
    let mut report = tidy::long_files(root);
    for krate in source::crates(root, Support::Skip, &mut report) {
        let (name, lines) = (&krate.name, lines_of_code(&krate));
        let limit = match name.as_str() {
            "core" => MAX_CORE_LINES,
            "server" => MAX_SERVER_LINES,
            _ => MAX_CRATE_LINES,
        };
        report.notes.push(format!("{name:<16}{lines:>6} lines of code"));
        if lines > limit {
            report.fault(format!(
                "crates/{name}: {lines} lines of code; {limit} is the most: divide it"
            ));
        }
    }
    report
}

/// Without comments, blank lines, tests, their support, generated code and the server's subcommands.
fn lines_of_code(krate: &Crate) -> usize {
    let mut lines = BTreeSet::new();
    for module in krate.modules.iter().filter(|module| !module.file.starts_with(SUBCOMMANDS)) {
        let mut count = |line| _ = lines.insert((module.file.as_os_str(), line));
        for item in module.all_items() {
            let attributes = item.attributes.iter().filter(|attribute| attribute.doc().is_none());
            for line in attributes.flat_map(|attribute| attribute.lines.clone()) {
                count(line);
            }
            for token in &item.tokens {
                if matches!(token.text.as_str(), "{" | "(") {
                    count(*token.lines.start());
                    count(*token.lines.end());
                } else {
                    for line in token.lines.clone() {
                        count(line);
                    }
                }
            }
        }
    }
    lines.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn only_production_code_is_counted() {
        let lib = "//! Docs.\n\nmod a;\nmod pb;\n#[cfg(test)]\nmod tests;\n#[cfg(feature = \"testing\")]\n\
                   pub mod testing;\n";
        let a = "/// Docs.\n#[inline]\nfn f() {\n    // why\n\n    g(\"two\n lines\");\n}\n\
                 #[cfg(test)]\nimpl<A, B> T for (A, B) {\n}\n#[cfg(test)]\nmod tests {\n}\nmod b {\n    fn g() {}\n}\n";
        let planted = Fixture::empty("size-counted")
            .with_crate("a", &[("lib.rs", lib), ("a.rs", a), ("pb.rs", "// @generated\nfn f() {}")])
            .with("crates/a/src/tests.rs", "fn f() {}")
            .with("crates/a/src/testing.rs", "fn f() {}");
        let report = size(planted.root());
        assert_eq!(report.faults, Vec::<String>::new());
        assert_eq!(report.notes, ["a                   10 lines of code"]);
    }

    #[test]
    fn one_line_too_many_is_seen_by_the_limit_of_its_crate() {
        for (name, limit) in [("wal", 12_000), ("core", 13_000), ("server", 2500)] {
            let hundred = "use a;\n".repeat(99);
            let mut lib = "use a;\n".repeat(limit % 100);
            let mut planted = Fixture::empty("size-limit");
            for number in 0..limit / 100 {
                lib += &format!("mod m{number};\n");
                planted = planted.with(&format!("crates/{name}/src/m{number}.rs"), &hundred);
            }
            let planted = planted.with_crate(name, &[("lib.rs", &lib)]);
            assert_eq!(size(planted.root()).faults, Vec::<String>::new());
            let planted = planted.with_crate(name, &[("main.rs", "fn main() {}")]);
            let faults = size(planted.root()).faults;
            assert_eq!(faults.len(), 1, "{faults:?}");
            assert!(faults[0].starts_with(&format!("crates/{name}: {} lines", limit + 1)));
        }
    }

    #[test]
    fn only_the_servers_subcommands_are_left_out() {
        let files = [("lib.rs", "mod tools;"), ("tools/mod.rs", "fn f() {}")];
        let planted =
            Fixture::empty("size-tools").with_crate("server", &files).with_crate("wal", &files);
        let notes = size(planted.root()).notes;
        assert_eq!(
            notes,
            ["server               1 lines of code", "wal                  2 lines of code"]
        );
    }

    #[test]
    fn a_module_that_cannot_be_read_is_a_fault() {
        let planted = Fixture::empty("size-missing").with_crate("a", &[("lib.rs", "mod gone;")]);
        assert!(size(planted.root()).faults[0].starts_with("crates/a/src/gone.rs: "));
    }
}
