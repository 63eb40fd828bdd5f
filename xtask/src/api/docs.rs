//! Runs rustdoc, and finds every public path of a crate in its JSON.

use super::{facade, is_unstable};
use crate::sh;
use rustdoc_types::{
    Crate, FORMAT_VERSION, Id, Item, ItemEnum, ItemKind, ItemSummary, Type, Visibility,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};

/// Public items that are defined in hidden modules, which rustdoc's JSON leaves out. The generated checks hold their
/// paths, and the modules `by_hand` and `hidden` of `tests/api` their signatures.
const BY_HAND: &[&str] = &[
    "Command",
    "LogScope",
    "ReplayError",
    "Replayed",
    "Step",
    "host_of",
    "random_id",
    "replay",
    "supported_levels",
    "with_seeded_ids",
];

/// Where an item is defined, private modules included. Unlike an [`Id`], it is the same in the JSON of every crate.
pub(super) type Definition = (Vec<String>, ItemKind);

/// One crate and those of the workspace that it depends on, under one set of features.
pub(super) struct Docs {
    /// The name of the crate in a path.
    pub(super) name: String,
    pub(super) crates: BTreeMap<String, Crate>,
    /// The public paths of each item. The first is the shortest stable one in the [`facade`] of the item's crate, or
    /// else in that crate.
    pub(super) paths: HashMap<Definition, Vec<String>>,
    /// Everything that could not be spelled.
    pub(super) faults: RefCell<BTreeSet<String>>,
    ids: HashMap<Definition, Id>,
}

impl Docs {
    /// Reads the crate `oarlock-{name}` of the workspace at `sources`.
    pub(super) fn read(sources: &Path, name: &str, features: &[&str]) -> Result<Self, String> {
        let selection = selection(name, features);
        let mut tree = sh::cargo(sources);
        tree.args(["tree", "--locked", "--edges", "normal", "--prefix", "none", "--no-dedupe"]);
        tree.args(["--format", "{lib} {f}"]).args(&selection);
        let tree = sh::capture(&mut tree)?;

        // The JSON is kept beside the sources, since a commit does not change.
        let files = tree.lines().filter(|line| line.starts_with("oarlock_")).map(|line| {
            let (library, features) = line.split_once(' ').unwrap_or((line, ""));
            (library, sources.with_file_name(format!("{library}+{features}.json")))
        });
        let files = BTreeMap::from_iter(files);
        write_missing(sources, &selection, &files)?;

        let mut crates = BTreeMap::new();
        for (library, file) in files {
            crates.insert(library.to_owned(), parse(&file)?);
        }

        let summaries = crates.values().flat_map(|krate| &krate.paths);
        let local = summaries.filter(|(_, summary)| summary.crate_id == 0);
        let ids = local.map(|(id, summary)| (definition(summary), *id)).collect();
        let name = format!("oarlock_{}", name.replace('-', "_"));
        let mut docs =
            Self { name, crates, paths: HashMap::new(), faults: RefCell::default(), ids };

        let mut paths = HashMap::new();
        for (name, krate) in &docs.crates {
            docs.walk(krate, &krate.index[&krate.root], name, &mut paths);
        }

        for ((defined, _), paths) in &mut paths {
            paths.sort_by_key(|path| {
                let elsewhere = [facade(&defined[0]), &defined[0]].map(|it| !path.starts_with(it));
                (is_unstable(path), elsewhere, path.matches("::").count(), path.clone())
            });
        }
        docs.paths = paths;
        Ok(docs)
    }

    /// Whether the checks of this crate cover `path`, which begins with the name of a crate.
    pub(super) fn covers(&self, path: &str) -> bool {
        path.split("::").next().is_some_and(|name| facade(name) == self.name) && !is_unstable(path)
    }

    /// Whether `ty` is a type of `krate` to which no stable path leads.
    pub(super) fn is_internal(&self, krate: &Crate, ty: &Type) -> bool {
        let Type::ResolvedPath(path) = ty else { return false };
        krate.paths.get(&path.id).filter(|summary| summary.crate_id == 0).is_some_and(|summary| {
            self.paths.get(&definition(summary)).is_none_or(|paths| is_unstable(&paths[0]))
        })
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
                    } else if target.is_none()
                        && self.crates.contains_key(&defined.0[0])
                        && !is_unstable(&path)
                        && !BY_HAND.contains(&name.as_str())
                    {
                        self.fault((&path, "is not in the JSON of its crate"));
                    }
                    paths.entry(defined).or_default().push(path);
                }
                (Some(name), None, _) if BY_HAND.contains(&name.as_str()) => {}
                // The import of a function also lists a private module of the same name.
                (_, _, Some((_, item))) if item.visibility != Visibility::Public => {}
                _ if is_unstable(prefix) => {}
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

fn selection(name: &str, features: &[&str]) -> [String; 3] {
    let package = format!("--package=oarlock-{name}");
    [package, "--no-default-features".to_owned(), format!("--features={}", features.join(","))]
}

/// Writes the JSON of each library whose file is missing. They are built together with the selected crate, which
/// chooses raft-rs's codec for all of them.
fn write_missing(
    sources: &Path,
    selection: &[String],
    files: &BTreeMap<&str, PathBuf>,
) -> Result<(), String> {
    let missing: Vec<_> = files.iter().filter(|(_, file)| !file.is_file()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    println!("rustdoc: {}", selection.join(" "));
    let build = sources.with_file_name("rustdoc");
    let mut cargo = sh::cargo(sources);
    // The JSON is unstable, and this variable lets a stable toolchain write it.
    cargo.env("RUSTC_BOOTSTRAP", "1").env("CARGO_TARGET_DIR", &build);
    cargo.env("RUSTDOCFLAGS", "-Zunstable-options --output-format=json --cap-lints=allow");
    cargo.args(["doc", "--quiet", "--locked", "--lib", "--no-deps"]).args(selection);
    cargo.args(missing.iter().map(|(name, _)| format!("--package={}", name.replace('_', "-"))));
    sh::run(&mut cargo)?;
    missing.into_iter().try_for_each(|(library, file)| {
        let written = build.join(format!("doc/{library}.json"));
        fs::rename(&written, file).map_err(sh::io_error(&written))
    })
}

fn parse(file: &Path) -> Result<Crate, String> {
    let text = fs::read_to_string(file).map_err(sh::io_error(file))?;
    if !text.ends_with(&format!("\"format_version\":{FORMAT_VERSION}}}")) {
        let file = file.display();
        return Err(format!("{file} is not of format {FORMAT_VERSION}: update `rustdoc-types`"));
    }
    serde_json::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))
}
