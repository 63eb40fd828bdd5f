//! Checks that a crate requires the exact version of each crate whose hidden items it can reach. Hidden items promise
//! no stability, so even a patch release may change them.

use super::Report;
use super::source::{self, Crate, Item, Support};
use super::tidy::read;
use std::collections::BTreeSet;
use std::path::Path;
use toml::{Table, Value};

pub(super) fn seams(root: &Path) -> Report {
    let mut report = Report::default();
    let crates = source::crates(root, Support::Read, &mut report);
    let exposing = expose_hidden_items(&crates);
    let Some(workspace) = report.check(manifest(root, "Cargo.toml")) else { return report };
    for krate in &crates {
        let file = format!("crates/{}/Cargo.toml", krate.name);
        let Some(own) = report.check(manifest(root, &file)) else { continue };
        for name in exposing.iter().map(|name| format!("oarlock-{name}")) {
            if requirement(&own, &workspace, &name).is_some_and(|it| !it.starts_with('=')) {
                report.fault(format!("{file}: {name} has hidden items: require it with `=`"));
            }
        }
    }
    report
}

fn manifest(root: &Path, file: &str) -> Result<Table, String> {
    toml::from_str(&read(root, Path::new(file))?).map_err(|error| format!("{file}: {error}"))
}

/// The version of the dependency `name` that a manifest requires, or `*`. `None` if it has no such dependency.
fn requirement<'a>(own: &'a Table, workspace: &'a Table, name: &str) -> Option<&'a str> {
    let mut entry = own.get("dependencies")?.get(name)?;
    if entry.get("workspace").is_some() {
        entry = workspace.get("workspace")?.get("dependencies")?.get(name)?;
    }
    Some(entry.as_str().or_else(|| entry.get("version").and_then(Value::as_str)).unwrap_or("*"))
}

/// The crates that have hidden items, or re-export the whole of such a crate.
fn expose_hidden_items(crates: &[Crate]) -> BTreeSet<&str> {
    let mut exposing = BTreeSet::<&str>::new();
    loop {
        let exposes = |item: &Item| {
            item.is_hidden() || exposing.iter().any(|name| reexports_crate(item, name))
        };
        let mut others = crates.iter().filter(|krate| !exposing.contains(krate.name.as_str()));
        match others.find(|it| it.modules.iter().flat_map(|it| it.all_items()).any(exposes)) {
            Some(krate) => exposing.insert(&krate.name),
            None => return exposing,
        };
    }
}

/// Whether `item` is a `pub use` of the crate `name` itself, and not only of items in it.
fn reexports_crate(item: &Item, name: &str) -> bool {
    fn names_crate(path: &Item, package: &str) -> bool {
        let mut tokens = path.tokens.iter().skip_while(|it| ["pub", "use"].contains(&&*it.text));
        let Some(first) = tokens.next() else { return false };
        if first.text != package {
            return first.content.iter().any(|path| names_crate(path, package));
        }
        tokens.next().is_none_or(|next| next.text != "::")
            || tokens.next().is_some_and(|list| list.content.iter().any(|path| path.has("self")))
    }
    let package = format!("oarlock_{}", name.replace('-', "_"));
    item.is_pub() && item.has("use") && names_crate(item, &package)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// How many faults there are if `top` requires `middle` with `version`. The crate `base` has a hidden item.
    fn faults(middle: &str, version: &str) -> usize {
        let workspace = format!("[workspace.dependencies]\noarlock-middle.version = '{version}'");
        let fixture = Fixture::empty("seams")
            .with("Cargo.toml", &workspace)
            .with_crate("base", &[("lib.rs", "impl A { #[doc(hidden)] pub fn f() {} }")])
            .with_crate("middle", &[("lib.rs", middle)])
            .with_crate("top", &[("lib.rs", "")])
            .with("crates/top/Cargo.toml", "[dependencies]\noarlock-middle.workspace = true");
        seams(fixture.root()).faults.len()
    }

    #[test]
    fn a_crate_that_exposes_hidden_items_needs_an_exact_version() {
        for middle in [
            "#[doc(hidden)] pub mod seam {}",
            "pub use oarlock_base as base;",
            "pub use {oarlock_base as base, raft};",
            "pub use oarlock_base::{self as base, A};",
        ] {
            assert_eq!((faults(middle, "0.1.0"), faults(middle, "=0.1.0")), (1, 0), "{middle}");
        }
        for middle in ["use oarlock_base as base;", "pub use oarlock_base::{A, B};"] {
            assert_eq!(faults(middle, "0.1.0"), 0, "{middle}");
        }
    }
}
