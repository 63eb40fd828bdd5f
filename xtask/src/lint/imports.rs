//! Checks that no circle of imports crosses folders, so that the folders of a crate can be read one after the other.
//!
//! The files of one folder may import each other; `x.rs` and `x/mod.rs` are both files of the folder `x`. Seen from
//! outside, a folder is one unit, and must not be part of a circle. A re-export is followed to the definition.

use super::Report;
use super::source::{self, Crate, Module, Support};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

/// The path of a module from the crate's root.
type ModulePath<'a> = &'a [String];

/// For each file or subfolder of one folder: the others that it imports, each with the place of one such import.
type Graph<'a> = BTreeMap<ModulePath<'a>, BTreeMap<ModulePath<'a>, String>>;

pub(super) fn imports(root: &Path) -> Report {
    let mut report = Report::default();
    for krate in source::crates(root, Support::Skip, &mut report) {
        let names = Names::of(&krate);
        for (folder, graph) in names.graphs(&krate) {
            let mut named = Vec::new();
            for &start in graph.keys().filter(|unit| **unit != folder && names.is_folder(unit)) {
                let Some(circle) = circle(&graph, start).filter(|_| !named.contains(&start)) else {
                    continue;
                };

                let arrows = circle.windows(2).map(|pair| {
                    format!(
                        "\n  {} -> {}: {}",
                        show(pair[0]),
                        show(pair[1]),
                        graph[pair[0]][pair[1]]
                    )
                });
                let arrows: String = arrows.collect();
                report.fault(format!(
                    "crates/{}: a circle of imports crosses folders:{arrows}",
                    krate.name
                ));
                named.extend(circle);
            }
        }
    }
    report
}

fn show(path: ModulePath<'_>) -> String {
    if path.is_empty() { "crate".to_owned() } else { path.join("::") }
}

/// A shortest way from `start` back to it, with `start` at both ends.
fn circle<'a>(graph: &Graph<'a>, start: ModulePath<'a>) -> Option<Vec<ModulePath<'a>>> {
    let mut seen = Vec::new();
    let mut ways = VecDeque::from([vec![start]]);
    while let Some(way) = ways.pop_front() {
        for &next in graph.get(way.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&way[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            if !seen.contains(&next) {
                seen.push(next);
                ways.push_back(longer);
            }
        }
    }
    None
}

/// The modules of a crate, each with the names that its `use` items bind.
struct Names<'a>(BTreeMap<ModulePath<'a>, (&'a Module, BTreeMap<String, Vec<String>>)>);

impl<'a> Names<'a> {
    fn of(krate: &'a Crate) -> Self {
        // The library is read first, and so replaces `main.rs` as the root.
        let modules = krate.modules.iter().rev().map(|module| {
            let uses =
                module.items.iter().filter(|item| item.has("use")).flat_map(|item| item.paths());
            let uses = uses.filter(|(_, name)| name != "*").map(|(path, name)| (name, path));
            (&module.path[..], (module, uses.collect()))
        });
        Self(modules.collect())
    }

    fn is_folder(&self, path: ModulePath<'_>) -> bool {
        let file = &self.0[path].0.file;
        self.0.iter().any(|(other, (module, _))| other.starts_with(path) && module.file != *file)
    }

    /// The module that defines what `path` names in the module `from`, unless it lies in another crate.
    fn resolve(&self, from: ModulePath<'_>, path: &[String]) -> Option<ModulePath<'a>> {
        let mut at = from.to_vec();
        for (position, segment) in path.iter().enumerate() {
            match segment.as_str() {
                "crate" => at.clear(),
                "super" => _ = at.pop(),
                "self" => {}
                _ => {
                    at.push(segment.clone());
                    if self.0.contains_key(&at[..]) {
                        continue;
                    }
                    at.pop();
                    if position == 0 {
                        return None;
                    }
                    match self.0.get(&at[..])?.1.get(segment) {
                        Some(bound) => {
                            return self.resolve(&at, &[bound, &path[position + 1..]].concat());
                        }
                        None => break,
                    }
                }
            }
        }
        self.0.get_key_value(&at[..]).map(|(path, _)| *path)
    }

    /// The graph of each folder. An import belongs to the innermost folder that holds both its ends.
    fn graphs(&self, krate: &'a Crate) -> BTreeMap<ModulePath<'a>, Graph<'a>> {
        let mut graphs = BTreeMap::<_, Graph<'a>>::new();
        for module in &krate.modules {
            let from = &module.path[..];
            let (exports, code): (Vec<_>, Vec<_>) =
                module.items.iter().partition(|item| item.has("pub") && item.has("use"));
            let code: Vec<_> =
                code.iter().flat_map(|item| item.paths()).map(|(path, _)| path).collect();

            // A re-export is an import only if the module uses the name too, or if it cannot be followed.
            let exports = exports.iter().flat_map(|item| item.paths());
            let used =
                exports.filter(|(_, name)| name == "*" || code.iter().any(|path| path[0] == *name));
            let used: Vec<_> = used.map(|(path, _)| path).collect();

            for path in code.iter().chain(&used).filter(|path| path.len() > 1) {
                let Some(to) = self.resolve(from, path) else { continue };
                if self.0[to].0.file == module.file {
                    continue;
                }

                let shared = from.iter().zip(to).take_while(|(a, b)| a == b).count();
                let unit = |path: ModulePath<'a>| &path[..path.len().min(shared + 1)];
                let arrows =
                    graphs.entry(&from[..shared]).or_default().entry(unit(from)).or_default();
                let place = || format!("{} uses `{}`", module.file.display(), path.join("::"));
                arrows.entry(unit(to)).or_insert_with(place);
            }
        }
        graphs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// The faults of a crate with the folders `a` and `b`, in which `b/y.rs` imports `a/x.rs`.
    fn faults(name: &str, x: &str) -> Vec<String> {
        let files = [
            (
                "lib.rs",
                "mod a; mod b; mod c; pub use b::{Z as Renamed}; pub use other::Foreign; const TARGET: u8 = 0;",
            ),
            ("a.rs", "mod x; pub(crate) use x::X; fn f(_: X) {} struct A;"),
            ("a/x.rs", x),
            ("b/mod.rs", "mod y; mod z; pub use z::Z;"),
            ("b/y.rs", "use crate::a::X;"),
            ("b/z.rs", "pub struct Z;"),
            ("c.rs", "use crate::Renamed;"),
        ];
        imports(Fixture::empty(name).with_crate("k", &files).root()).faults
    }

    #[test]
    fn a_circle_through_a_re_export_is_named_with_a_file_for_each_arrow() {
        assert_eq!(
            faults("imports-named", "use crate::{Foreign, Renamed};"),
            [
                "crates/k: a circle of imports crosses folders:\n  a -> b: crates/k/src/a/x.rs uses `crate::Renamed`\
              \n  b -> a: crates/k/src/b/y.rs uses `crate::a::X`"
            ]
        );
    }

    #[test]
    fn each_way_to_import_closes_a_circle() {
        for x in [
            "use super::super::b::*;",
            "use crate::b::{self};",
            "fn f() { assert!(crate::b::z::Z::new()); }",
            "mod inline { use crate::c::C; }",
        ] {
            assert_eq!(faults("imports-ways", x).len(), 1, "{x}");
        }
    }

    #[test]
    fn circles_in_one_folder_and_in_tests_are_let_be() {
        for x in [
            "use super::A; use crate::{Foreign, TARGET};",
            "/// [`crate::b::Z`]\npub(in crate::b) struct X;",
            "#[cfg(test)] mod tests { use crate::b::Z; }",
        ] {
            assert_eq!(faults("imports-allowed", x), Vec::<String>::new(), "{x}");
        }
    }
}
