//! `cargo xtask prove shown`: what the examples and pages of the latest release show works with the working tree,
//! except for the breaks in `tests/shown`. The README there has the rules.

mod api;
mod comments;
mod metrics;
mod pages;
mod patches;
mod server;

use crate::copy::{self, Originals};
use crate::programs::README_PROGRAM;
use crate::steps::Steps;
use crate::{RELEASE, projects, sh, upgrade};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates that are not internal.
const CRATES: [&str; 13] = [
    "auth",
    "grouplog",
    "host",
    "kv",
    "linearizability",
    "membership",
    "openraft",
    "raft-storage",
    "raftnode",
    "server",
    "service",
    "transport",
    "wal",
];

/// The beginning of the names of the items that carry the release's pages as their documentation.
const DOCTEST: &str = "ShownPage";

/// The names that one version offers to its users.
#[derive(Deserialize, Serialize)]
struct Offer {
    /// Paths of documented items, such as `oarlock_wal::Options::open`.
    items: BTreeSet<String>,
    /// Features such as `oarlock-wal/testing`, and subcommands and flags such as `oarlock snapshot save --cacert`.
    switches: BTreeSet<String>,
}

/// The copy of a workspace that is built. It holds the release once, and from then on the working tree, so that both
/// share the build of their dependencies.
struct Workspace {
    sources: PathBuf,
    target: PathBuf,
}

impl Workspace {
    fn cargo(&self) -> Command {
        let mut cargo = sh::cargo(&self.sources);
        cargo.env("CARGO_TARGET_DIR", &self.target);
        cargo
    }

    fn server(&self) -> PathBuf {
        self.target.join("debug/oarlock")
    }

    fn offer(&self) -> Result<Offer, String> {
        // With an example among the targets, the crates get the features with which the other steps build them.
        let build = ["build", "--workspace", "--bin=oarlock", "--example", README_PROGRAM];
        sh::run(self.cargo().args(build))?;

        let features = api::features(&self.sources, &CRATES)?;
        let items = api::items(self, &CRATES, &features)?;
        let mut switches = server::switches(&self.server())?;
        switches.extend(features);
        Ok(Offer { items, switches })
    }
}

pub(super) fn run(root: &Path, steps: &mut Steps) {
    if let Err(why) = check(root, steps) {
        steps.count("the release's files, with their patches", || Err(why));
    }
}

fn check(root: &Path, steps: &mut Steps) -> Result<(), String> {
    let dir = sh::target_dir(root).join("shown");
    let workspace = Workspace { sources: dir.join("workspace"), target: dir.join("target") };
    let release = dir.join("release");
    if release.exists() {
        fs::remove_dir_all(&release).map_err(sh::io_error(&release))?;
    }
    upgrade::unpack(root, RELEASE, &release)?;
    patches::apply(root, &release)?;
    steps.count("upgrade steps", || patches::check_steps(root));

    let released = copy::directory(&release)?;
    let old = offer_of_release(&workspace, &released, &dir.join(format!("{RELEASE}.json")))?;
    let files = with_examples_of(&released, copy::working_tree(root)?);
    copy::write(&files, &workspace.sources, &with_doctests_of(&released, root)?)?;

    let pages = pages::read(&released)?;
    steps.count("names, features, flags and variables", || {
        let new = workspace.offer()?;
        let mut gone = pages::missing_items(&pages, &old.items, &new.items);
        gone.extend(pages::missing_switches(&pages, &old.switches, &new.switches));
        gone.extend(server::unread_variables(&workspace.server(), &pages)?);
        refuse(&gone)
    });
    metrics::check(&workspace, &release, steps);
    run_programs(&workspace, &released, steps);
    Ok(())
}

/// The first call builds the release, and stores the result in the file `cache`.
fn offer_of_release(
    workspace: &Workspace,
    released: &Originals,
    cache: &Path,
) -> Result<Offer, String> {
    if let Some(offer) = fs::read(cache).ok().and_then(|json| serde_json::from_slice(&json).ok()) {
        return Ok(offer);
    }

    println!("build: the names of {RELEASE}");
    copy::write(released, &workspace.sources, &BTreeMap::new())?;
    let offer = workspace.offer()?;
    let json = serde_json::to_vec(&offer).map_err(|error| error.to_string())?;
    fs::write(cache, json).map_err(sh::io_error(cache))?;
    Ok(offer)
}

/// The name of the example in `crates/*/examples` to which `file` belongs.
fn example_of(file: &Path) -> Option<&str> {
    let parts: Vec<_> = file.to_str()?.split('/').collect();
    match parts[..] {
        ["crates", _, "examples", name, ..] => Some(name.trim_end_matches(".rs")),
        _ => None,
    }
}

/// Puts the release's examples among today's `files`. The projects keep today's lock file, which fits today's crates.
fn with_examples_of(released: &Originals, mut files: Originals) -> Originals {
    let is_project =
        |file: &Path| file.starts_with(projects::DIRECTORY) && !file.ends_with("Cargo.lock");
    files.retain(|file, _| !is_project(file));

    let mut examples = released.clone();
    examples.retain(|file, _| is_project(file) || example_of(file).is_some());
    files.extend(examples);
    files
}

/// The text of each `lib.rs` below `root`, with the pages appended that the same file of the release includes, and
/// the examples in the release's doc comments. They are tested even if today's crate does not have them. The package in
/// `tests` has the guides and the front page.
fn with_doctests_of(
    released: &Originals,
    root: &Path,
) -> Result<BTreeMap<PathBuf, String>, String> {
    let packages = CRATES.iter().map(|name| format!("crates/{name}")).chain(["tests".to_owned()]);
    let mut edited = BTreeMap::new();
    for file in packages.map(|package| Path::new(&package).join("src/lib.rs")) {
        let Some(original) = released.get(&file) else { continue };
        let mut items = String::new();
        for (number, rest) in read(original)?.split("doc = include_str!(\"").skip(1).enumerate() {
            let page = original.with_file_name(rest.split('"').next().unwrap_or_default());
            items += &format!("#[cfg(doctest)]\n#[doc = include_str!({page:?})]\n");
            items += &format!("struct {DOCTEST}{number};\n");
        }
        if !items.is_empty() {
            let text = read(&root.join(&file))? + &items;
            edited.insert(file, text);
        }
    }

    // The API docs show the items of internal crates too, so every crate counts.
    for (file, original) in released {
        let Some((lib, name)) = comments::place_of(file) else { continue };
        let examples = comments::examples(&read(original)?);
        if examples.is_empty() || !root.join(&lib).exists() {
            continue;
        }
        let today = read(&root.join(&lib))?;
        let attributes = "#[cfg(doctest)]\n#[allow(non_camel_case_types)]";
        *edited.entry(lib).or_insert(today) +=
            &format!("{attributes}\n#[doc = {examples:?}]\nstruct {DOCTEST}_{name};\n");
    }
    Ok(edited)
}

fn run_programs(workspace: &Workspace, released: &Originals, steps: &mut Steps) {
    let names: BTreeSet<_> = released.keys().filter_map(|file| example_of(file)).collect();
    let mut build = workspace.cargo();
    build.args(["build", "--workspace", "--keep-going"]);
    build.args(names.iter().map(|name| format!("--example={name}")));
    let mut examples = steps.build("examples", &mut build);
    examples.retain(|example| example.name != README_PROGRAM);
    steps.run_side_by_side(&examples);

    let doctests = ["test", "--workspace", "--doc", "--no-fail-fast", "--", DOCTEST];
    steps.run("doctests of the pages and the API docs", workspace.cargo().args(doctests));

    let mut check = workspace.cargo();
    check.current_dir(workspace.sources.join(projects::DIRECTORY));
    check.args(["check", "--all-targets", "--keep-going"]).args(projects::select_buildable(steps));
    steps.count("example projects", || sh::run(&mut check));
}

/// An error that lists what is `gone`, if anything is.
fn refuse(gone: &[String]) -> Result<(), String> {
    if gone.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{}\nThe pages of {RELEASE} show these. Keep them, or add a patch as tests/shown/README.md says.",
        gone.join("\n")
    ))
}

fn read(file: &Path) -> Result<String, String> {
    fs::read_to_string(file).map_err(sh::io_error(file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn the_releases_examples_replace_todays_and_nothing_else_does() {
        let tree = |version: &str, files: &[&str]| -> Originals {
            files.iter().map(|file| (file.into(), version.into())).collect()
        };
        let both =
            ["crates/a/examples/b/main.rs", "crates/a/src/lib.rs", "docs/examples/Cargo.lock"];
        let old = tree("old", &[&both[..], &["docs/examples/p/src/old.rs"]].concat());
        let new = tree("new", &[&both[..], &["docs/examples/p/src/new.rs"]].concat());

        let mut expected = tree("old", &[both[0], "docs/examples/p/src/old.rs"]);
        expected.extend(tree("new", &both[1..]));
        assert_eq!(with_examples_of(&old, new), expected);
        assert_eq!(example_of(Path::new(both[0])), Some("b"));
    }

    #[test]
    fn a_page_is_tested_although_todays_crate_does_not_include_it() {
        const LIB: &str = "crates/wal/src/lib.rs";
        let release = Fixture::empty("shown-page")
            .with(LIB, "#![doc = include_str!(\"../README.md\")]\n")
            .with("crates/wal/README.md", "```rust\nwal::open();\n```\n");
        let released = copy::directory(release.root()).expect("readable");
        let manifest = "[package]\nname = \"wal\"\nedition = \"2024\"\n[workspace]\n";
        let test_with = |source: &str| {
            let today = Fixture::empty("today").with("crates/wal/Cargo.toml", manifest);
            let today = today.with(LIB, source);
            let edited = with_doctests_of(&released, today.root()).expect("readable");
            let today = today.with(LIB, &edited[Path::new(LIB)]);
            let mut cargo = sh::cargo(&today.root().join("crates/wal"));
            sh::capture(cargo.args(["test", "--doc", "--", DOCTEST]))
        };

        let output = test_with("pub fn open() {}\n").expect("the page fits");
        assert!(output.contains("1 passed"), "{output}");
        let output = test_with("pub fn renamed() {}\n").expect_err("the page does not fit");
        assert!(output.contains("cannot find function `open`"), "{output}");
    }
}
