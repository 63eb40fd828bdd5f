//! The descriptor of raft-proto's only `.proto` file. `.cargo/protoc-wrapper` hands it to that crate's build, which
//! then needs no protoc.

use crate::sh;
use serde::Deserialize;
use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where the descriptor is checked in.
pub(super) const FILE: &str = ".cargo/eraftpb.desc";

const WRAPPER: &str = ".cargo/protoc-wrapper";

/// The output of `cargo metadata`, as far as it is of interest here.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
}

impl Metadata {
    /// The folder `name` in the sources of `package`.
    fn folder(&self, package: &str, name: &str) -> Result<PathBuf, String> {
        let found = self.packages.iter().find(|candidate| candidate.name == package);
        let found = found.ok_or_else(|| format!("the workspace does not use {package}"))?;
        Ok(found.manifest_path.with_file_name(name))
    }
}

/// Compiles the descriptor from the raft-proto that the workspace at `root` uses. It has neither source information nor
/// imports, and so none of their authors' text.
pub(super) fn of_raft_proto(root: &Path) -> Result<Vec<u8>, Box<dyn Error>> {
    let listing = sh::capture(sh::cargo(root).args(["metadata", "--format-version=1"]))?;
    let metadata: Metadata = serde_json::from_str(&listing)?;
    let protos = metadata.folder("raft-proto", "proto")?;
    let imports = metadata.folder("protobuf-build", "include")?;
    let source = protos.join("eraftpb.proto");
    check_wrapper(root, &source)?;

    let mut compiler = protox::Compiler::new([protos, imports])?;
    compiler.include_source_info(false).include_imports(false).open_file(source)?;
    // `protox::compile` would drop the option that makes fields `Bytes`.
    Ok(compiler.encode_file_descriptor_set())
}

/// The wrapper uses the descriptor only for a file with the checksum that it knows.
fn check_wrapper(root: &Path, source: &Path) -> Result<(), Box<dyn Error>> {
    let printed = sh::capture(Command::new("cksum").stdin(File::open(source)?))?;
    let checksum = printed.trim();
    if !fs::read_to_string(root.join(WRAPPER))?.contains(checksum) {
        return Err(format!(
            "raft-proto has changed: write the checksum {checksum} into {WRAPPER}"
        )
        .into());
    }
    Ok(())
}
