//! The `Debug` of errors.

/// Implements `Debug` as the message, because `main` and `unwrap` print `Debug`. The messages of this crate's errors
/// include their causes.
macro_rules! debug_as_message {
    ($error:ty) => {
        /// Shows the message and its causes.
        impl std::fmt::Debug for $error {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{self}")
            }
        }
    };
}
pub(crate) use debug_as_message;
