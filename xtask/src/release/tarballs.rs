//! Packs the crates, and unpacks the tarballs into a workspace in which they stand in for the registry's crates.
//!
//! ```text
//! target/tarballs/unpacked/
//!     .cargo/config.toml    [patch.crates-io] for each of our crates
//!     Cargo.toml            the workspace
//!     Cargo.lock            the checkout's, so that all other dependencies keep their versions
//!     oarlock-wal/ ...      the tarballs. A relative path that leaves a crate finds nothing here
//!     docs/examples/        copies of the example projects, which depend on the tarballs
//! ```

use super::packages::Package;
use crate::{projects, sh};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the root of the new workspace. Changes that are not committed are packed too.
pub(super) fn pack_and_unpack(root: &Path, packages: &[Package]) -> Result<PathBuf, String> {
    let mut pack = sh::cargo(root);
    pack.args(["package", "--quiet", "--locked", "--no-verify", "--allow-dirty"]);
    sh::run(pack.args(packages.iter().flat_map(|package| ["--package", &package.name])))?;

    let target = sh::target_dir(root);
    let unpacked = target.join("tarballs/unpacked");
    if unpacked.exists() {
        fs::remove_dir_all(&unpacked).map_err(sh::io_error(&unpacked))?;
    }
    let mut patches = String::from("[patch.crates-io]\n");
    for Package { name, version, .. } in packages {
        unpack(&target.join(format!("package/{name}-{version}.crate")), &unpacked.join(name))?;
        patches += &format!("{name} = {{ path = \"{name}\" }}\n");
    }
    let members: Vec<&str> = packages.iter().map(|package| package.name.as_str()).collect();
    let manifest = format!("[workspace]\nresolver = \"3\"\nmembers = {members:?}\n");
    write(&unpacked.join(".cargo/config.toml"), patches)?;
    write(&unpacked.join("Cargo.toml"), manifest)?;
    write(&unpacked.join("Cargo.lock"), read(&root.join("Cargo.lock"))?)?;
    copy_projects(root, &unpacked)?;
    Ok(unpacked)
}

fn unpack(tarball: &Path, into: &Path) -> Result<(), String> {
    fs::create_dir_all(into).map_err(sh::io_error(into))?;
    // `-m` gives the files the current time. With the fixed time in the tarball, cargo would reuse an older build.
    let mut tar = Command::new("tar");
    sh::run(tar.current_dir(into).args(["-xzm", "--strip-components=1", "-f"]).arg(tarball))
}

/// Copies the example projects, and points their dependencies at the tarballs: `../../../crates/wal` becomes
/// `../../../oarlock-wal`.
fn copy_projects(root: &Path, unpacked: &Path) -> Result<(), String> {
    for file in sh::working_files(root)?.iter().filter(|file| file.starts_with(projects::DIRECTORY))
    {
        let mut bytes = read(&root.join(file))?;
        if file.ends_with("Cargo.toml") {
            bytes = String::from_utf8_lossy(&bytes).replace("../crates/", "../oarlock-").into();
        }
        write(&unpacked.join(file), bytes)?;
    }
    Ok(())
}

fn read(file: &Path) -> Result<Vec<u8>, String> {
    fs::read(file).map_err(sh::io_error(file))
}

fn write(file: &Path, bytes: impl AsRef<[u8]>) -> Result<(), String> {
    let directory = file.parent().expect("below the target directory");
    fs::create_dir_all(directory).and_then(|()| fs::write(file, bytes)).map_err(sh::io_error(file))
}
