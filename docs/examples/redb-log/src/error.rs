//! Converts redb's errors to those of a log.

use oarlock_raftnode::storage::LogError;

/// Converts an error of the operation `op`.
///
/// A full disk is not `LogError::NoSpace`: that error allows another attempt, but after any I/O error redb has to be
/// opened again.
pub(crate) fn failed<E: Into<redb::Error>>(op: &'static str) -> impl Fn(E) -> LogError {
    move |error| match error.into() {
        redb::Error::Io(source) => LogError::Io { op, source },
        redb::Error::Corrupted(detail) => LogError::Corrupt { detail, place: None },
        other => LogError::Other(Box::new(other)),
    }
}

/// The error for an entry that is within the bounds of the log, but not in the table.
pub(crate) fn missing(index: u64) -> LogError {
    LogError::Corrupt { detail: format!("entry {index} is missing"), place: None }
}
