//! Checks that a crate with scoped log macros imports them in each module that logs.
//!
//! Without `use crate::log;`, `log::warn!` means the crate `log` wherever that is a dependency. The line then compiles,
//! but no longer names its host and group.

use super::Report;
use super::source::{self, Item, Module, Support};
use std::path::Path;

pub(super) fn log_imports(root: &Path) -> Report {
    let mut report = Report::default();
    for krate in source::crates(root, Support::Read, &mut report) {
        if !krate.modules.iter().any(|module| imports(module, &["log_scope", "macros"])) {
            continue;
        }

        for module in krate.modules.iter().filter(|module| !module.path.is_empty()) {
            let mut paths = module.items.iter().flat_map(Item::paths);
            let logs = paths.any(|(path, _)| path.len() > 1 && path[0] == "log");
            if logs && !imports(module, &["crate", "log"]) {
                report.fault(format!("{}: needs `use crate::log;`", module.file.display()));
            }
        }
    }
    report
}

/// Whether `module` binds the name `log` to a path with this ending.
fn imports(module: &Module, ending: &[&str]) -> bool {
    let ending: Vec<String> = ending.iter().map(|segment| (*segment).to_owned()).collect();
    let uses = module.items.iter().filter(|item| item.word_after("use").is_some());
    uses.flat_map(Item::paths).any(|(path, name)| name == "log" && path.ends_with(&ending))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn a_forgotten_import_is_seen_only_in_a_crate_with_scoped_macros() {
        let files = |root| {
            [
                ("lib.rs", root),
                ("good.rs", r#"use crate::{Other, log}; fn f() { log::warn!("a"); }"#),
                ("forgot.rs", r#"fn f() { if true { log::warn!("a"); } }"#),
                ("silent.rs", "fn f(log: Log) { log.sync(); }"),
            ]
        };
        let scoped = "use below::log_scope::macros as log; mod good; mod forgot; mod silent;";
        let planted = Fixture::empty("log-imports")
            .with_crate("scoped", &files(scoped))
            .with_crate("plain", &files("mod good; mod forgot; mod silent;"));

        assert_eq!(
            log_imports(planted.root()).faults,
            ["crates/scoped/src/forgot.rs: needs `use crate::log;`"]
        );
    }
}
