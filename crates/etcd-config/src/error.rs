//! Why flags cannot be used.

use std::{fmt, path::PathBuf};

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
        Self { kind, message: message.to_string(), help: None, file: None }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
    }

    pub(crate) fn at(self, file: impl Into<PathBuf>) -> Self {
        Self { file: Some(file.into()), ..self }
    }
}

/// An error of the kind [`ErrorKind::Invalid`].
pub(crate) fn invalid(message: impl fmt::Display) -> ConfigError {
    ConfigError::new(ErrorKind::Invalid, message)
}
