//! The errors of the shared log, with their causes and remedies.

use std::io;

use oarlock_logstore::LogError;

use crate::FORMAT_VERSION;

/// Why the shared log could not be opened or changed. The methods of a [`GroupStore`](crate::GroupStore) return
/// [`LogError`].
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The files could not be opened, read or written, or the disk is full. The error says what to do.
    #[error(transparent)]
    Wal(#[from] oarlock_wal::Error),
    /// The directory holds another kind of log. Nothing was changed.
    #[error("this is not the log of many groups: check the directory")]
    Foreign,
    /// A newer version wrote the log. Nothing was changed.
    #[error("the log has format {found}, and this version reads {FORMAT_VERSION}: use a newer one")]
    UnknownVersion {
        /// The version of the log's format.
        found: u8,
    },
    /// A record has the right checksum, but its content is invalid. Nothing was changed. Replace the members of all
    /// groups.
    #[error("record {record} of the log is damaged: {what}")]
    Corrupt {
        /// The record's index in the underlying log.
        record: u64,
        /// What is wrong with it.
        what: &'static str,
    },
    /// The group exists already.
    #[error("group {group} exists, with member {member:x}: open or remove it")]
    Exists {
        /// The group.
        group: u64,
        /// Its member.
        member: u64,
    },
    /// The group was never created here.
    #[error("there is no group {group}: create it")]
    NotFound {
        /// The group.
        group: u64,
    },
    /// The group was removed. A member that has forgotten its votes must not return, so it needs a higher id.
    #[error(
        "member {member:x} of group {group} was removed: create the group with a higher member id"
    )]
    Removed {
        /// The group.
        group: u64,
        /// The member that was removed last.
        member: u64,
    },
    /// The group already has an open store, and a group's log can have only one writer.
    #[error("group {group} is open: close or drop its store first")]
    InUse {
        /// The group.
        group: u64,
    },
    /// The operating system could not start a thread.
    #[error("cannot start the thread that sweeps the log")]
    Thread(#[source] io::Error),
}

oarlock_logstore::debug_as_message!(Error);

impl From<Error> for LogError {
    fn from(error: Error) -> Self {
        match error {
            Error::Wal(error) => error.into(),
            Error::Corrupt { .. } => Self::Corrupt { detail: error.to_string(), place: None },
            other => Self::Other(Box::new(other)),
        }
    }
}
