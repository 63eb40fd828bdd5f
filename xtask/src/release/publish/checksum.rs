//! Checks that a version in the registry is ours. Anybody can register a name that we have not published yet.

use super::{Package, Registry};
use crate::sh;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::fs;
use std::path::Path;

#[derive(Deserialize)]
struct Lock {
    package: Vec<Locked>,
}

#[derive(Deserialize)]
struct Locked {
    name: String,
    version: String,
    checksum: Option<String>,
}

/// Fails unless the registry has the tarball that this commit packs into.
pub(super) fn check(root: &Path, package: &Package, registry: &Registry<'_>) -> Result<(), String> {
    let dir = root.join("target/release-check");
    let (ours, theirs) = (packed(&dir, package, registry)?, published(&dir, package, registry)?);
    if ours == theirs {
        return Ok(());
    }
    Err(format!(
        "the registry has this version with the checksum {theirs}, but this commit packs into {ours}. \
         See `cargo owner --list {}`. If the crate is somebody else's, choose another name. \
         If it is yours, use the commit and the version of cargo that published it.",
        package.name
    ))
}

fn packed(dir: &Path, package: &Package, registry: &Registry<'_>) -> Result<String, String> {
    let Package { name, version, .. } = package;
    let mut cargo = (registry.cargo)();
    cargo.args(["package", "--locked", "--no-verify", "--registry", registry.name]);
    sh::capture(cargo.args(["--package", name, "--target-dir"]).arg(dir))?;
    let file = dir.join(format!("package/{name}-{version}.crate"));
    let tarball = fs::read(&file).map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(sha256(&tarball))
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold(String::new(), |hex, byte| hex + &format!("{byte:02x}"))
}

/// Cargo shows the index's checksum only in a lock file. Writing one runs no code of the crate.
fn published(dir: &Path, package: &Package, registry: &Registry<'_>) -> Result<String, String> {
    let Package { name, version, .. } = package;
    let fault = |error: &dyn std::fmt::Display| format!("{}: {error}", dir.display());
    let manifest = format!(
        "[workspace]\n[package]\nname = 'release-check'\nedition = '2024'\n[lib]\npath = 'unused.rs'\n\
         [dependencies]\n{name} = {{ version = '={version}', registry = '{}' }}\n",
        registry.name
    );
    fs::write(dir.join("Cargo.toml"), manifest).map_err(|error| fault(&error))?;
    let mut cargo = (registry.cargo)();
    sh::capture(cargo.args(["generate-lockfile", "--manifest-path"]).arg(dir.join("Cargo.toml")))?;
    let lock = fs::read_to_string(dir.join("Cargo.lock")).map_err(|error| fault(&error))?;
    let lock: Lock = toml::from_str(&lock).map_err(|error| fault(&error))?;
    let locked = lock.package.into_iter().find(|it| it.name == *name && it.version == *version);
    locked.and_then(|it| it.checksum).ok_or_else(|| fault(&"the lock file has no checksum"))
}
