//! The features of the crates, and the items that rustdoc lists. Its HTML is read, because its JSON is unstable.

use super::{Workspace, read};
use crate::{copy, sh};
use std::collections::BTreeSet;
use std::path::Path;

/// The kinds of anchors that name a member of a page's item, as in `id="method.open"`.
const MEMBERS: [&str; 7] = [
    "associatedconstant",
    "associatedtype",
    "method",
    "reexport",
    "structfield",
    "tymethod",
    "variant",
];

/// The features of `crates`, as in `oarlock-wal/testing`.
pub(super) fn features(root: &Path, crates: &[&str]) -> Result<BTreeSet<String>, String> {
    let mut all = BTreeSet::new();
    for name in crates {
        let file = root.join(format!("crates/{name}/Cargo.toml"));
        let manifest: toml::Table = toml::from_str(&read(&file)?)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        if let Some(features) = manifest.get("features").and_then(toml::Value::as_table) {
            all.extend(features.keys().map(|feature| format!("oarlock-{name}/{feature}")));
        }
    }
    Ok(all)
}

/// Documents `crates` with their `features`, and returns the paths of all modules, items and members.
pub(super) fn items(
    workspace: &Workspace,
    crates: &[&str],
    features: &BTreeSet<String>,
) -> Result<BTreeSet<String>, String> {
    let mut cargo = workspace.cargo();
    cargo.args(["doc", "--quiet", "--no-deps", "--lib"]);
    cargo.args(crates.iter().map(|name| format!("--package=oarlock-{name}")));
    // That codec excludes the default one, and adds no item.
    let features = features.iter().filter(|feature| !feature.ends_with("/prost-codec"));
    sh::run(cargo.args(features.map(|feature| format!("--features={feature}"))))?;

    let mut paths = BTreeSet::new();
    for name in crates {
        let library = format!("oarlock_{}", name.replace('-', "_"));
        for (file, page) in copy::directory(&workspace.target.join("doc").join(&library))? {
            if let Some(item) = item_of(&format!("{library}/{}", file.display())) {
                paths.extend(paths_on(&item, &read(&page)?));
            }
        }
    }

    if !paths.iter().any(|path| path.matches("::").count() > 1) {
        return Err("rustdoc's pages list no members: adapt this task to their form".to_owned());
    }
    Ok(paths)
}

/// The path of the item whose page is `file`, such as `a/b/index.html` or `a/b/struct.C.html`.
fn item_of(file: &str) -> Option<String> {
    let (module, name) = file.strip_suffix(".html")?.rsplit_once('/')?;
    let module = module.replace('/', "::");
    match name.split_once('.') {
        Some((_kind, name)) => Some(format!("{module}::{name}")),
        None => (name == "index").then_some(module),
    }
}

/// The paths of `item` and of the members on its page.
fn paths_on(item: &str, html: &str) -> Vec<String> {
    // The private path of an item has a page that only redirects.
    if html.contains("http-equiv=\"refresh\"") {
        return Vec::new();
    }

    let own_part = html.split("id=\"blanket-implementations\"").next().unwrap_or(html);
    let mut paths = vec![item.to_owned()];
    for rest in own_part.split(" id=\"").skip(1) {
        // A repeated anchor ends in `-1`.
        let anchor = rest.split(['"', '-']).next().unwrap_or_default();
        if let Some((kind, member)) = anchor.split_once('.')
            && MEMBERS.contains(&kind)
        {
            let member = member.trim_end_matches(".fields").replace(".field.", "::");
            paths.push(format!("{item}::{member}"));
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn public_paths_are_listed_and_hidden_or_private_ones_are_not() {
        let manifest = "[package]\nname = \"oarlock-a-b\"\nedition = \"2024\"\n\
                        [features]\nextra = []\n";
        let source = "
            mod private {
                pub struct Log { pub size: u64, secret: u64 }
                impl Log {
                    pub const MAX: u64 = 0;
                    pub fn open() {}
                    #[doc(hidden)]
                    pub fn seam() {}
                }
            }
            pub use private::Log;
            #[cfg(feature = \"extra\")]
            pub mod extra {
                pub use crate::Disk;
                pub enum Error { Full { bytes: u64 } }
            }
            pub trait Disk { fn sync(&self); }";
        let fixture = Fixture::empty("items")
            .with("Cargo.toml", "[workspace]\nresolver = \"3\"\nmembers = [\"crates/a-b\"]\n")
            .with("crates/a-b/Cargo.toml", manifest)
            .with("crates/a-b/src/lib.rs", source);
        let root = fixture.root();
        let workspace = Workspace { sources: root.to_owned(), target: root.join("target") };

        let features = features(root, &["a-b"]).expect("a manifest");
        assert_eq!(Vec::from_iter(&features), ["oarlock-a-b/extra"]);

        let items = items(&workspace, &["a-b"], &features).expect("documented");
        let paths: Vec<_> =
            items.iter().filter_map(|it| it.strip_prefix("oarlock_a_b::")).collect();
        let expected = "Disk Disk::sync Log Log::MAX Log::open Log::size \
                        extra extra::Disk extra::Error extra::Error::Full extra::Error::Full::bytes";
        assert_eq!(paths.join(" "), expected);

        // The next run reuses the directory of the pages.
        let fixture = fixture.with("crates/a-b/src/lib.rs", &source.replace("Error", "Fault"));
        let items = super::items(&workspace, &["a-b"], &features).expect("documented");
        assert!(!items.contains("oarlock_a_b::extra::Error"), "{items:?} in {:?}", fixture.root());
    }
}
