//! Small files beside a member's log.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::SetupError;
use super::peers::json;

/// Names `path` in the error of an operation on it.
pub(super) fn at<T>(path: &Path, result: io::Result<T>) -> Result<T, SetupError> {
    result.map_err(|source| SetupError::Marker { path: path.to_owned(), source })
}

/// Makes the creation, the renaming or the removal of `path` durable.
pub(super) fn sync_name(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// The JSON in a file; `None` if there is no file, or it holds something else.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, SetupError> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(serde_json::from_slice(&at(path, read)?).ok()),
    }
}

/// Replaces a file by `value` as JSON, atomically and durably. A file that has this content is not written.
pub(super) fn write(path: &Path, value: &impl Serialize) -> Result<(), SetupError> {
    let (content, new) = (json(value), path.with_extension("new"));
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    let replace = || {
        let mut file = File::create(&new)?;
        file.write_all(&content)?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        sync_name(path)
    };
    at(path, replace())
}

/// Removes a file durably, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), SetupError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => at(path, removed.and_then(|()| sync_name(path))),
    }
}
