//! Runs rustdoc, and finds every public path of a crate in its JSON.

use crate::sh;
use rustdoc_types::{Crate, FORMAT_VERSION, Id, Item, ItemEnum, ItemKind, ItemSummary};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::Path;

/// Where an item is defined, private modules included. Unlike an [`Id`], it is the same in the JSON of every crate.
pub(super) type Definition = (Vec<String>, ItemKind);

/// One crate and those of the workspace that it depends on, under one set of features.
pub(super) struct Docs {
    /// The name of the crate in a path.
    pub(super) name: String,
    pub(super) crates: BTreeMap<String, Crate>,
    /// The public paths of each item. The first is the shortest in the item's own crate.
    pub(super) paths: HashMap<Definition, Vec<String>>,
    /// Everything that could not be spelled.
    pub(super) faults: RefCell<BTreeSet<String>>,
    ids: HashMap<Definition, Id>,
}

impl Docs {
    /// Reads the crate `oarlock-{name}` of the workspace at `sources`.
    pub(super) fn read(sources: &Path, name: &str, features: &[&str]) -> Result<Self, String> {
        let mut tree = sh::cargo(sources);
        tree.args(["tree", "--locked", "--edges", "normal", "--prefix", "none", "--no-dedupe"]);
        tree.args(["--format", "{lib} {f}"]).args(selection(name, &features.join(",")));
        let mut crates = BTreeMap::new();
        for line in BTreeSet::from_iter(sh::capture(&mut tree)?.lines()) {
            let (library, features) = line.split_once(' ').unwrap_or((line, ""));
            if let Some(name) = library.strip_prefix("oarlock_") {
                crates.insert(library.to_owned(), json(sources, name, features)?);
            }
        }
        let summaries = crates.values().flat_map(|krate| &krate.paths);
        let local = summaries.filter(|(_, summary)| summary.crate_id == 0);
        let ids = local.map(|(id, summary)| (definition(summary), *id)).collect();
        let name = format!("oarlock_{name}");
        let mut docs =
            Self { name, crates, paths: HashMap::new(), faults: RefCell::default(), ids };
        let mut paths = HashMap::new();
        for (name, krate) in &docs.crates {
            docs.walk(krate, &krate.index[&krate.root], name, &mut paths);
        }
        for ((defined, _), paths) in &mut paths {
            paths.sort_by_key(|path| {
                (!path.starts_with(&defined[0]), path.matches("::").count(), path.clone())
            });
        }
        docs.paths = paths;
        Ok(docs)
    }

    /// An item of the workspace, and the crate that defines it.
    pub(super) fn item(&self, definition: &Definition) -> Option<(&Crate, &Item)> {
        let krate = self.crates.get(&definition.0[0])?;
        Some((krate, krate.index.get(self.ids.get(definition)?)?))
    }

    /// Records that `what` cannot be spelled. The task then fails, so the returned text is never written.
    pub(super) fn fault(&self, what: impl std::fmt::Debug) -> String {
        self.faults.borrow_mut().insert(format!("{}: {what:?}", self.name));
        String::new()
    }

    /// Adds the paths below `module`, which is reached as `prefix`.
    fn walk(
        &self,
        krate: &Crate,
        module: &Item,
        prefix: &str,
        paths: &mut HashMap<Definition, Vec<String>>,
    ) {
        let ItemEnum::Module(module) = &module.inner else {
            return drop(self.fault((prefix, "a glob of something else than a module")));
        };
        for item in module.items.iter().map(|id| &krate.index[id]) {
            let (id, name) = match &item.inner {
                ItemEnum::Use(import) => (import.id, (!import.is_glob).then_some(&import.name)),
                _ => (Some(item.id), item.name.as_ref()),
            };
            let defined = id.and_then(|id| krate.paths.get(&id)).map(definition);
            let local = id.and_then(|id| krate.index.get(&id)).map(|item| (krate, item));
            let target = local.or_else(|| self.item(defined.as_ref()?));
            match (name, defined, target) {
                (None, _, Some((krate, module))) => self.walk(krate, module, prefix, paths),
                (Some(name), Some(defined), _) => {
                    let path = format!("{prefix}::{}", identifier(name));
                    if let (ItemKind::Module, Some((krate, module))) = (defined.1, target) {
                        self.walk(krate, module, &path, paths);
                    } else if target.is_none() && self.crates.contains_key(&defined.0[0]) {
                        self.fault((&path, "is not in the JSON of its crate"));
                    }
                    paths.entry(defined).or_default().push(path);
                }
                _ => drop(self.fault((prefix, &item.inner))),
            }
        }
    }
}

pub(super) fn definition(summary: &ItemSummary) -> Definition {
    (summary.path.clone(), summary.kind)
}

/// Escapes the keywords that prost makes names of.
pub(super) fn identifier(name: &str) -> String {
    if ["type", "match", "ref"].contains(&name) { format!("r#{name}") } else { name.to_owned() }
}

fn selection(name: &str, features: &str) -> [String; 3] {
    let package = format!("--package=oarlock-{name}");
    [package, "--no-default-features".to_owned(), format!("--features={features}")]
}

/// The JSON of one crate. It is kept beside the sources, since a commit does not change.
fn json(sources: &Path, name: &str, features: &str) -> Result<Crate, String> {
    let file = sources.with_file_name(format!("{name}+{features}.json"));
    if !file.is_file() {
        println!("rustdoc: {name} [{features}]");
        let build = sources.with_file_name("rustdoc");
        let mut cargo = sh::cargo(sources);
        // The JSON is unstable, and this variable lets a stable toolchain write it.
        cargo.env("RUSTC_BOOTSTRAP", "1").env("CARGO_TARGET_DIR", &build);
        cargo.args(["rustdoc", "--quiet", "--locked", "--lib"]).args(selection(name, features));
        cargo.args(["-Zunstable-options", "--output-format=json"]);
        sh::run(cargo.args(["--", "--document-hidden-items", "--cap-lints=allow"]))?;
        let written = build.join(format!("doc/oarlock_{name}.json"));
        fs::rename(&written, &file).map_err(sh::io_error(&written))?;
    }
    let text = fs::read_to_string(&file).map_err(sh::io_error(&file))?;
    if !text.ends_with(&format!("\"format_version\":{FORMAT_VERSION}}}")) {
        let file = file.display();
        return Err(format!("{file} is not of format {FORMAT_VERSION}: update `rustdoc-types`"));
    }
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))
}
