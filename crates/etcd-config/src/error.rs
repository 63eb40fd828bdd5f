//! Why flags cannot be used.

use std::{error::Error, fmt, io, iter, path::PathBuf};

/// Flags that contradict each other, or name a file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    /// Whose fault it is.
    pub kind: ErrorKind,
    /// What is wrong, with the flag's name.
    pub message: String,
    /// What to do next.
    pub help: Option<String>,
    /// The file that cannot be used.
    pub file: Option<PathBuf>,
    /// Whether the operating system has denied access to a file.
    pub is_denied: bool,
}

/// The cause of a [`ConfigError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The operator has to change a flag or a file.
    Invalid,
    /// A self-signed certificate cannot be made or written, or DNS does not name the founders. A later try may work.
    Io,
}

impl ConfigError {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string(), help: None, file: None, is_denied: false }
    }

    /// Notes whether `error` comes from a denial of access. The message stays as it is.
    pub(crate) fn caused_by(self, error: &(dyn Error + 'static)) -> Self {
        let is_denied =
            io_cause(error).is_some_and(|cause| cause.kind() == io::ErrorKind::PermissionDenied);
        Self { is_denied, ..self }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
    }

    pub(crate) fn at(self, file: impl Into<PathBuf>) -> Self {
        Self { file: Some(file.into()), ..self }
    }
}

/// What to do if a disk fails.
pub const LOOK_AT_DISK: &str = "look at the disk and the kernel's log, then start again: nothing acknowledged is lost \
     as long as what was synced can be read";

/// The advice after a failed file operation: `usual`, unless the disk or the file system has failed.
#[must_use]
pub fn file_advice(error: &(dyn Error + 'static), usual: &'static str) -> &'static str {
    const EIO: i32 = 5; // on every Unix system
    match io_cause(error) {
        Some(cause) if cause.raw_os_error() == Some(EIO) => LOOK_AT_DISK,
        Some(cause) if cause.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            "use a volume that is mounted for writing (ReadWritePaths= in a systemd unit). If this one was, it has \
             turned read-only after an error: look at the disk and the kernel's log"
        }
        _ => usual,
    }
}

/// The innermost I/O error among `error` and its sources.
fn io_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a io::Error> {
    let causes = iter::successors(Some(error), |&cause| cause.source());
    causes.filter_map(|cause| cause.downcast_ref()).last()
}

/// An error of the kind [`ErrorKind::Invalid`].
pub(crate) fn invalid(message: impl fmt::Display) -> ConfigError {
    ConfigError::new(ErrorKind::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_disk_gets_no_advice_on_permissions() {
        for (code, advice) in [(5, "look at the disk"), (30, "read-only"), (13, "permissions")] {
            let source = io::Error::from_raw_os_error(code);
            assert!(file_advice(&source, "permissions").contains(advice));
            let of_log = oarlock_wal::Error::Io { op: "list", path: "wal".into(), source };
            assert!(file_advice(&of_log, "permissions").contains(advice));
        }
    }
}
