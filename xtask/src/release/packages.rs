//! The packages that are published, as `cargo metadata` describes them.

use crate::sh;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

/// A member of the workspace.
#[derive(Deserialize)]
pub(super) struct Package {
    pub(super) name: String,
    pub(super) version: String,
    /// The registries that may get the package: `None` for all, empty for `publish = false`.
    publish: Option<Vec<String>>,
    manifest_path: PathBuf,
    /// Relative to the manifest.
    readme: Option<PathBuf>,
    targets: Vec<Target>,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    /// `*` if the manifest names no version.
    req: String,
    /// `dev`, `build`, or `None` for a normal dependency.
    kind: Option<String>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    #[serde(default, rename = "required-features")]
    required_features: Vec<String>,
}

/// The members of the workspace at `root` that do not say `publish = false`, each after its dependencies.
pub(super) fn published(root: &Path) -> Result<Vec<Package>, String> {
    let json = sh::capture(sh::cargo(root).args(["metadata", "--no-deps", "--format-version=1"]))?;
    let Metadata { mut packages } = serde_json::from_str(&json)
        .map_err(|error| format!("cannot parse the output of `cargo metadata`: {error}"))?;
    packages.retain(|package| !package.publish.as_ref().is_some_and(Vec::is_empty));
    dependencies_first(packages)
}

fn dependencies_first(mut left: Vec<Package>) -> Result<Vec<Package>, String> {
    let mut sorted = Vec::new();
    while !left.is_empty() {
        let is_ready = |package: &Package| !left.iter().any(|other| package.needs(other));
        let Some(next) = left.iter().position(is_ready) else {
            let names: Vec<&str> = left.iter().map(|package| package.name.as_str()).collect();
            return Err(format!(
                "a cycle of dependencies prevents the publication of {}: \
                 give a dev-dependency in that cycle only a path, and no version",
                names.join(", ")
            ));
        };
        sorted.push(left.remove(next));
    }
    Ok(sorted)
}

impl Package {
    /// The page that the registry shows for the package.
    pub(super) fn readme(&self) -> Option<PathBuf> {
        Some(self.manifest_path.with_file_name(self.readme.as_ref()?))
    }

    /// Whether `other` has to be published first. Cargo drops a dev-dependency that has no version from the tarball.
    fn needs(&self, other: &Self) -> bool {
        self.dependencies.iter().any(|Dependency { name, req, kind }| {
            *name == other.name && (kind.as_deref() != Some("dev") || req != "*")
        })
    }

    /// The names of the examples, grouped by their required features in the form that `--features` takes.
    pub(super) fn examples_by_features(&self) -> BTreeMap<String, Vec<&str>> {
        let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for example in self.targets.iter().filter(|target| target.kind == ["example"]) {
            groups.entry(example.required_features.join(",")).or_default().push(&example.name);
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crates_of_this_workspace_can_be_published_in_some_order() {
        let packages = published(&sh::root()).expect("no cycle");
        let place = |name| packages.iter().position(|package| package.name == name);
        assert!(
            place("oarlock-raftnode").expect("published")
                < place("oarlock-grouplog").expect("published")
        );
        assert_eq!(place("xtask"), None);
    }
}
