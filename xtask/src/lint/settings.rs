//! Checks that no flag of the server is parsed and never used.
//!
//! The compiler finds a private field that nobody reads. The flags and settings that `etcd-config` hands to the server
//! are public, so this check looks for a read of each.

use super::Report;
use super::source::{self, Item, Module, Support};
use std::collections::BTreeSet;
use std::path::Path;

const PARSER: &str = "etcd-config";
const USER: &str = "server";

/// The variable from which the parser copies a flag into the setting of the same name. That is no use of the setting.
const FLAGS: &str = "flags";

/// The modules of the parser that print the settings for `check-config`, or warn of them. That is no use either.
const REPORTING_MODULES: [&[&str]; 2] = [&["check"], &["config", "warnings"]];

pub(super) fn settings(root: &Path) -> Report {
    let mut report = Report::default();
    let crates = source::crates(root, Support::Skip, &mut report);
    let modules = |name: &'static str| {
        crates.iter().filter(move |krate| krate.name == name).flat_map(|krate| &krate.modules)
    };

    let of_parser: BTreeSet<_> =
        modules(PARSER).filter(|module| !only_reports(module)).flat_map(reads).collect();
    let of_user: BTreeSet<_> = modules(USER).flat_map(reads).map(|(_, field)| field).collect();
    if of_parser.is_empty() {
        report.fault(format!("crates/{PARSER}: no source found; did it move?"));
    }

    for module in modules(PARSER) {
        let has_flags = module.path.first().is_some_and(|first| first == "cli");
        for field in public_fields(module) {
            let is_use =
                |(owner, read): &(&str, &str)| *read == field && (has_flags || *owner != FLAGS);
            if !of_user.contains(field) && !of_parser.iter().any(is_use) {
                let file = module.file.display();
                report.fault(format!("{file}: `{field}` is never read, so its flag has no effect"));
            }
        }
    }
    report
}

fn only_reports(module: &Module) -> bool {
    let path: Vec<_> = module.path.iter().map(String::as_str).collect();
    REPORTING_MODULES.iter().any(|reporting| path.starts_with(reporting))
}

fn public_fields(module: &Module) -> impl Iterator<Item = &str> {
    let structs = module.items.iter().filter(|item| item.is_pub() && item.has("struct"));
    let tokens = structs.flat_map(Item::with_nested).flat_map(|item| item.tokens.windows(3));
    tokens.filter(|run| run[0].text == "pub" && run[2].text == ":").map(|run| run[1].text.as_str())
}

/// Each `owner.field` that is neither called nor assigned to.
fn reads(module: &Module) -> Vec<(&str, &str)> {
    let mut reads = Vec::new();
    for item in module.all_items() {
        let words: Vec<_> = item.tokens.iter().map(|token| token.text.as_str()).collect();
        for start in 0..words.len() {
            match words[start..] {
                [_, ".", _, "=", "=", ..] => reads.push((words[start], words[start + 2])),
                [_, ".", _, "(" | "=", ..] => {}
                [owner, ".", field, ..] => reads.push((owner, field)),
                _ => {}
            }
        }
    }
    reads
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    const CONFIG: &str = "pub struct Config { pub name: String, pub limit: u64 }
        fn new(flags: &Flags) -> Config { Config { name: flags.name, limit: flags.limit } }";

    fn faults(name: &str, server: &str) -> Vec<String> {
        let workspace = Fixture::empty(name)
            .with_crate(PARSER, &[("lib.rs", CONFIG)])
            .with_crate(USER, &[("lib.rs", server)]);
        settings(workspace.root()).faults
    }

    #[test]
    fn a_setting_that_is_only_copied_assigned_or_a_namesake_of_a_method_fails() {
        let server = "fn f() { config.limit = 1; node.limit(2).name(config.name); }";
        let faults = faults("settings-unused", server);
        assert!(matches!(&faults[..], [fault] if fault.contains("`limit`")), "{faults:?}");
    }

    #[test]
    fn a_setting_that_is_only_printed_or_warned_of_fails() {
        let root = format!("mod check; mod config; {CONFIG}");
        let parser = [
            ("lib.rs", root.as_str()),
            ("check.rs", "fn line(config: &Config) -> String { config.name.clone() }"),
            ("config/mod.rs", "mod warnings;"),
            ("config/warnings.rs", "fn is_high(config: &Config) -> bool { config.limit > 9 }"),
        ];
        let workspace = Fixture::empty("settings-reported")
            .with_crate(PARSER, &parser)
            .with_crate(USER, &[("lib.rs", "")]);

        let faults = settings(workspace.root()).faults;

        assert_eq!(faults.len(), 2, "{faults:?}");
        assert!(faults[0].contains("`name`") && faults[1].contains("`limit`"), "{faults:?}");
    }

    #[test]
    fn a_setting_that_is_passed_on_or_compared_passes() {
        let server = "fn f() { if config.limit == 1 { node.name(&config.name); } }";
        assert_eq!(faults("settings-used", server), Vec::<String>::new());
    }
}
