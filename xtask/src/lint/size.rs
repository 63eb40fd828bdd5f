//! Limits the lines of code of each file, and of each main crate together with its internal crates.
//!
//! So moving code into another crate gains nothing, and a new guard has to displace an old one. Never write denser code
//! to fit.

use super::source::{self, Crate, Support};
use super::{Report, tidy};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The main crates with their internal crates, and the most lines of code of each family. A limit was set at the
/// family's size plus a fiftieth. The server also counts alone, because it only connects the other crates.
const FAMILIES: &[(&[&str], usize)] = &[
    (&["wal"], 10_480),
    (&["membership"], 2_890),
    (&["transport", "tls"], 9_610),
    (&["raftnode", "core", "admission", "sessions", "sim", "wire", "logstore"], 43_950),
    (&["service"], 4_370),
    (&["host", "host-core"], 12_490),
    (&["server", "etcd-api", "etcd-config", "etcd-proto", "grpc"], 23_530),
    (&["server"], 2_500),
];

/// The most lines of code in a crate of no family: what one reader can still hold in mind.
const MAX_CRATE_LINES: usize = 12_000;

/// The module of the server's subcommands. They are programs of their own, and do not count.
const SUBCOMMANDS: &str = "crates/server/src/tools";

/// Also notes the count of each crate.
pub(super) fn size(root: &Path) -> Report {
    let mut report = tidy::long_files(root);
    let mut sizes = BTreeMap::new();
    for krate in source::crates(root, Support::Skip, &mut report) {
        let (name, lines) = (&krate.name, lines_of_code(&krate));
        report.notes.push(format!("{name:<16}{lines:>6} lines of code"));
        sizes.insert(name.clone(), lines);
    }

    let mut check = |names: &[&str], limit: usize| {
        let lines: usize = names.iter().filter_map(|name| sizes.get(*name)).sum();
        if lines > limit {
            let names = names.join(" + ");
            report.fault(format!(
                "crates/{names}: {lines} lines of code; {limit} is the most: remove what the new code displaces"
            ));
        }
    };
    for (names, limit) in FAMILIES {
        check(names, *limit);
    }
    for name in sizes.keys().map(String::as_str) {
        if !FAMILIES.iter().any(|(names, _)| names.contains(&name)) {
            check(&[name], MAX_CRATE_LINES);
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
    fn one_line_too_many_is_seen_by_the_limit_of_its_family() {
        let transport = FAMILIES.iter().find(|(names, _)| names[0] == "transport");
        let (_, transport) = transport.expect("a family");
        for (name, grown, limit, family) in [
            ("kv", "kv", MAX_CRATE_LINES, "kv"),
            ("server", "server", 2500, "server"),
            ("transport", "tls", *transport, "transport + tls"),
        ] {
            let hundred = "use a;\n".repeat(99);
            let mut lib = "use a;\n".repeat(limit % 100);
            let mut planted = Fixture::empty("size-limit");
            for number in 0..limit / 100 {
                lib += &format!("mod m{number};\n");
                planted = planted.with(&format!("crates/{name}/src/m{number}.rs"), &hundred);
            }
            let planted = planted.with_crate(name, &[("lib.rs", &lib)]);
            assert_eq!(size(planted.root()).faults, Vec::<String>::new());

            let planted = planted.with_crate(grown, &[("main.rs", "fn main() {}")]);
            let faults = size(planted.root()).faults;
            assert_eq!(faults.len(), 1, "{faults:?}");
            assert!(faults[0].starts_with(&format!("crates/{family}: {} lines", limit + 1)));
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
