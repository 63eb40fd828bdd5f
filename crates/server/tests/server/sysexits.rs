//! The server's exit codes, with their names in BSD's `sysexits.h`.

/// The flags are wrong, or contradict the data.
pub(crate) const EX_USAGE: i32 = 64;
/// The data on disk is damaged.
pub(crate) const EX_DATAERR: i32 = 65;
/// The disk or the network failed.
pub(crate) const EX_IOERR: i32 = 74;
/// A file or a port is in use, or no member answers.
pub(crate) const EX_TEMPFAIL: i32 = 75;
/// The cluster does not accept the member.
pub(crate) const EX_CONFIG: i32 = 78;
