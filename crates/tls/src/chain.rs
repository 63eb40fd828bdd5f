//! The `Debug` of the errors of this crate and of the transport, which do not depend on `oarlock-logstore`.

use std::error::Error;
use std::fmt;

/// Writes an error and its causes, without those that the text contains already.
pub fn write(error: &dyn Error, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    f.write_str(&text)
}

/// Implements `Debug` as the message and its causes, because `main` and `unwrap` print `Debug`.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_as_message {
    ($error:ty) => {
        /// Shows the message and its causes.
        impl std::fmt::Debug for $error {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $crate::chain::write(self, f)
            }
        }
    };
}
