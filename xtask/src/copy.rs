//! Copies of the workspace with some files changed, which are kept between runs.

use crate::sh;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The path of each file within a copy, and its original.
pub(crate) type Originals = BTreeMap<PathBuf, PathBuf>;

/// The files of the working tree at `root`.
pub(crate) fn working_tree(root: &Path) -> Result<Originals, String> {
    Ok(sh::working_files(root)?.into_iter().map(|file| (file.clone(), root.join(file))).collect())
}

/// All files below `dir`. A link counts as a file.
pub(crate) fn directory(dir: &Path) -> Result<Originals, String> {
    let mut files = Originals::new();
    let mut unread = vec![PathBuf::new()];
    while let Some(parent) = unread.pop() {
        for entry in fs::read_dir(dir.join(&parent)).map_err(sh::io_error(dir))? {
            let entry = entry.map_err(sh::io_error(dir))?;
            let file = parent.join(entry.file_name());
            if entry.file_type().map_err(sh::io_error(dir))?.is_dir() {
                unread.push(file);
            } else {
                files.insert(file, entry.path());
            }
        }
    }
    Ok(files)
}

/// Makes `copy` hold exactly these `files`, with the texts of `edited` in place of the originals. Unchanged files are
/// not rewritten, so that cargo rebuilds as little as possible.
pub(crate) fn write(
    files: &Originals,
    copy: &Path,
    edited: &BTreeMap<PathBuf, String>,
) -> Result<(), String> {
    for (file, original) in files {
        let text = match edited.get(file) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(original).map_err(sh::io_error(original))?,
        };
        let to = copy.join(file);
        if !fs::read(&to).is_ok_and(|old| old == text) {
            let parent = to.parent().unwrap_or(copy);
            fs::create_dir_all(parent).map_err(sh::io_error(parent))?;
            fs::write(&to, text).map_err(sh::io_error(&to))?;
        }

        // The build runs `.cargo/protoc-wrapper`.
        let metadata = fs::metadata(original).map_err(sh::io_error(original))?;
        fs::set_permissions(&to, metadata.permissions()).map_err(sh::io_error(&to))?;
    }

    for (file, path) in directory(copy)? {
        if !files.contains_key(&file) {
            fs::remove_file(&path).map_err(sh::io_error(&path))?;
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
        let files = || working_tree(&root).expect("git lists them");
        write(&files(), &copy, &BTreeMap::new()).expect("a first copy");
        let mode = fs::metadata(copy.join("src/a.rs")).expect("copied").permissions().mode();
        assert_eq!(mode & 0o777, 0o755);

        fs::remove_file(root.join("src/b.rs")).expect("there");
        let edited = BTreeMap::from([(PathBuf::from("src/a.rs"), "new".to_owned())]);
        write(&files(), &copy, &edited).expect("a second copy");
        let text = fs::read_to_string(copy.join("src/a.rs"));
        let gone = !copy.join("src/b.rs").exists();
        fs::remove_dir_all(&base).expect("there");
        assert_eq!((text.expect("copied").as_str(), gone), ("new", true));
    }

    /// A failed test leaves its data in the copy, and a data directory may have a link to its log.
    #[test]
    fn a_link_in_the_copy_is_removed_and_not_followed() {
        let base = sh::target_dir(&sh::root()).join(format!("copy-link-{}", std::process::id()));
        let (outside, copy) = (base.join("outside"), base.join("copy"));
        for dir in [&outside, &copy] {
            fs::create_dir_all(dir).expect("target/ is writable");
        }
        fs::write(outside.join("file"), "").expect("target/ is writable");
        std::os::unix::fs::symlink(&outside, copy.join("link")).expect("target/ is writable");

        write(&Originals::new(), &copy, &BTreeMap::new()).expect("an empty copy");
        let left = [outside.join("file"), copy.join("link")].map(|path| path.exists());
        fs::remove_dir_all(&base).expect("there");
        assert_eq!(left, [true, false]);
    }
}
