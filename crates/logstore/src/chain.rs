//! Errors with all their causes, in log lines and as `Debug`. Shared with the crates above; no stable API.

use std::error::Error;
use std::{fmt, io, iter};

/// Formats an error and its causes, without those that the text contains already.
#[derive(Debug)]
pub struct Chain<'a>(pub &'a dyn Error);

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        for cause in iter::successors(self.0.source(), |&cause| cause.source()) {
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        f.write_str(&text)
    }
}

/// The error and all its causes, outermost first. They include an error that an [`io::Error`] wraps, which `source`
/// skips.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&cause| match cause.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as _),
        None => cause.source(),
    })
}

/// Implements `Debug` as the message and its causes, because `main` and `unwrap` print `Debug`.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_as_message {
    ($error:ty) => {
        /// Shows the message and its causes.
        impl ::std::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                ::std::fmt::Display::fmt(&$crate::chain::Chain(self), f)
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogError;

    #[test]
    fn the_causes_include_an_error_that_an_io_error_wraps() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let error = LogError::Io { op: "write", source: io::Error::other(full) };
        let kinds: Vec<_> =
            causes(&error).map(|cause| cause.downcast_ref().map(io::Error::kind)).collect();
        assert_eq!(kinds, [None, Some(io::ErrorKind::Other), Some(io::ErrorKind::StorageFull)]);
    }
}
