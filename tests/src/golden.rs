//! Directories that earlier releases wrote are kept as archives.

use crate::{Failure, Outcome};
use flate2::read::GzDecoder;
use std::fs::File;
use std::path::Path;

/// Unpacks the archive `{stem}.tar.gz` into the directory `to`, where it replaces files of the same names.
///
/// # Errors
/// If the archive cannot be read or decoded, or a file cannot be written.
pub fn unpack(stem: &Path, to: &Path) -> Outcome {
    let mut path = stem.as_os_str().to_owned();
    path.push(".tar.gz");
    let file =
        File::open(&path).map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
    let mut archive = tar::Archive::new(GzDecoder::new(file));
    archive.set_preserve_mtime(false);
    Ok(archive.unpack(to)?)
}
