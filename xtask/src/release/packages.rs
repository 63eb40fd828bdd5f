//! The packages that are published, as `cargo metadata` describes them.

use crate::sh;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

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
    targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
    #[serde(default, rename = "required-features")]
    required_features: Vec<String>,
}

/// The members of the workspace at `root` that do not say `publish = false`.
pub(super) fn published(root: &Path) -> Result<Vec<Package>, String> {
    let json = sh::capture(sh::cargo(root).args(["metadata", "--no-deps", "--format-version=1"]))?;
    let Metadata { mut packages } = serde_json::from_str(&json)
        .map_err(|error| format!("cannot parse the output of `cargo metadata`: {error}"))?;
    packages.retain(|package| !package.publish.as_ref().is_some_and(Vec::is_empty));
    Ok(packages)
}

impl Package {
    /// The names of the examples, grouped by their required features in the form that `--features` takes.
    pub(super) fn examples_by_features(&self) -> BTreeMap<String, Vec<&str>> {
        let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for example in self.targets.iter().filter(|target| target.kind == ["example"]) {
            groups.entry(example.required_features.join(",")).or_default().push(&example.name);
        }
        groups
    }
}
