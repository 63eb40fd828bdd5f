//! The copy of the workspace that the bugs are planted in.

use crate::sh;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Mirrors the workspace at `root` into `copy`, with the texts of `edited` in place of the originals. Unchanged files
/// are not rewritten, so that cargo rebuilds as little as possible.
pub(super) fn write(
    root: &Path,
    copy: &Path,
    edited: &BTreeMap<PathBuf, String>,
) -> Result<(), String> {
    let files = sh::working_files(root)?;
    let fault = |file: &Path, error: io::Error| format!("{}: {error}", file.display());
    for file in &files {
        let text = match edited.get(file) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(root.join(file)).map_err(|error| fault(file, error))?,
        };
        let to = copy.join(file);
        if !fs::read(&to).is_ok_and(|old| old == text) {
            let directory = to.parent().unwrap_or(copy);
            fs::create_dir_all(directory).map_err(|error| fault(directory, error))?;
            fs::write(&to, text).map_err(|error| fault(&to, error))?;
        }

        // The build runs `.cargo/protoc-wrapper`.
        let original = fs::metadata(root.join(file)).map_err(|error| fault(file, error))?;
        fs::set_permissions(&to, original.permissions()).map_err(|error| fault(&to, error))?;
    }
    remove_stale_files(copy, copy, &files).map_err(|error| fault(copy, error))
}

/// Deletes the files below `directory` that are not among `files`, whose paths are relative to `copy`.
fn remove_stale_files(copy: &Path, directory: &Path, files: &BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_stale_files(copy, &path, files)?;
        } else if path.strip_prefix(copy).is_ok_and(|file| !files.contains(file)) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    #[test]
    fn the_copy_has_the_edits_and_nothing_that_is_gone() {
        let base = sh::target_dir(&sh::root()).join(format!("copy-{}", std::process::id()));
        let (root, copy) = (base.join("root"), base.join("copy"));
        fs::create_dir_all(root.join("src")).expect("target/ is writable");
        sh::capture(Command::new("git").current_dir(&root).args(["init", "--quiet"])).expect("git");
        for file in ["src/a.rs", "src/b.rs"] {
            fs::write(root.join(file), "old").expect("target/ is writable");
        }
        fs::set_permissions(root.join("src/a.rs"), fs::Permissions::from_mode(0o755))
            .expect("ours");
        write(&root, &copy, &BTreeMap::new()).expect("a first copy");
        let mode = fs::metadata(copy.join("src/a.rs")).expect("copied").permissions().mode();
        assert_eq!(mode & 0o777, 0o755);

        fs::remove_file(root.join("src/b.rs")).expect("there");
        let edited = BTreeMap::from([(PathBuf::from("src/a.rs"), "new".to_owned())]);
        write(&root, &copy, &edited).expect("a second copy");
        let text = fs::read_to_string(copy.join("src/a.rs"));
        let gone = !copy.join("src/b.rs").exists();
        fs::remove_dir_all(&base).expect("there");
        assert_eq!((text.expect("copied").as_str(), gone), ("new", true));
    }
}
