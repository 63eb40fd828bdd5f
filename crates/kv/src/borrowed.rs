//! A value that is still in a caller's memory, and the check that it has not changed there (K8).

use std::io;

use bytes::Bytes;

use crate::digest;

/// The shortest value that is borrowed, in bytes. A shorter one would save little memory beside its [`Borrowed`].
pub(crate) const MIN_BORROWED: usize = 256;

/// A borrowed value differs from what the store was given: its file was changed, or the disk returned other bytes.
/// Stop using the store, and build another one from verified data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a value has changed in the file or buffer from which the store borrowed it")]
#[non_exhaustive]
pub struct ValueChanged;

impl From<ValueChanged> for io::Error {
    fn from(error: ValueChanged) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// A value in a caller's memory, with the [hash](digest::value) of the bytes that the caller gave.
#[derive(Clone, Debug, Default)]
pub(crate) struct Borrowed {
    pub(crate) bytes: Bytes,
    pub(crate) hash: u64,
}

/// Checks bytes of a borrowed value against its `hash`.
pub(crate) fn verify(bytes: &[u8], hash: u64) -> Result<(), ValueChanged> {
    if digest::value(bytes) == hash { Ok(()) } else { Err(ValueChanged) }
}
