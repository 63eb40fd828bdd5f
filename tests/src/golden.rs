//! Directories that earlier releases wrote are kept with each file gzipped.

use crate::Outcome;
use flate2::read::GzDecoder;
use std::path::Path;
use std::{fs, io};

/// Unpacks every `NAME.gz` below `from` to `NAME` below `to`. A `.gitkeep` marks an empty directory.
///
/// # Errors
/// If a file cannot be read, decoded or written.
pub fn unpack(from: &Path, to: &Path) -> Outcome {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        if path.is_dir() {
            unpack(&path, &to.join(path.file_name().expect("a name")))?;
        } else if !path.ends_with(".gitkeep") {
            let to = to.join(path.file_stem().expect("a name"));
            io::copy(&mut GzDecoder::new(fs::File::open(&path)?), &mut fs::File::create(to)?)?;
        }
    }
    Ok(())
}
