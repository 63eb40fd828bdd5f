//! Tells the faults of a statement from those of a member.

use rusqlite::{Error, ErrorCode};

use super::MAX_STEPS;

pub(super) enum Fault {
    /// Every member meets the same fault, so the text is an answer.
    Statement(String),
    /// A full disk, an I/O error, damage, no memory. Other members may succeed, so a writer must not continue.
    Member(Error),
}

impl Fault {
    pub(super) fn refused(what: &str) -> Self {
        Self::Statement(format!("refused: {what}"))
    }

    pub(super) fn too_many_steps() -> Self {
        Self::refused(&format!("more than {MAX_STEPS} steps"))
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let (code, text) = match &error {
            Error::SqliteFailure(failure, _) => (failure.code, error.to_string()),
            Error::SqlInputError { error, msg, .. } => (error.code, msg.clone()),
            _ => (ErrorCode::Unknown, error.to_string()), // rusqlite's own checks, such as the number of parameters
        };

        match code {
            ErrorCode::OperationInterrupted => Self::too_many_steps(),
            ErrorCode::Unknown // SQLITE_ERROR: syntax, unknown names, overflow
            | ErrorCode::AuthorizationForStatementDenied
            | ErrorCode::ConstraintViolation
            | ErrorCode::ParameterOutOfRange
            | ErrorCode::TooBig
            | ErrorCode::TypeMismatch => Self::Statement(text.chars().take(1000).collect()),
            _ => Self::Member(error),
        }
    }
}
