//! Replies to clients. Sorts the node's errors by what the client should do next.

use std::{fmt::Display, str::FromStr};

use oarlock_raftnode::sessions::{Refusal, SessionError};
use oarlock_raftnode::{ChangeMembersError, ProposeError, ReadError, TransferError, WaitError};

pub type Reply = Result<serde_json::Value, Failure>;

#[derive(Debug, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Failure {
    /// The request is wrong, or does not fit the state.
    Refused(String),
    /// Send the same line again, to another member or later.
    Retry(String),
    /// The request may have taken effect, or may still do so. Read before repeating it.
    Unknown(String),
}

pub fn refused(reason: impl Display) -> Failure {
    Failure::Refused(reason.to_string())
}

pub fn number<N: FromStr<Err: Display>>(word: &str) -> Result<N, Failure> {
    word.parse().map_err(|error| refused(format!("bad number `{word}`: {error}")))
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::TooLarge { .. } => refused(error),
            _ if error.is_definite() => Self::Retry(error.to_string()),
            _ => Self::Unknown(error.to_string()),
        }
    }
}

impl From<SessionError> for Failure {
    fn from(error: SessionError) -> Self {
        match error {
            // An earlier attempt may have taken effect before the session was forgotten.
            SessionError::Refused(Refusal::UnknownClient(_)) => Self::Unknown(error.to_string()),
            _ if error.may_retry() => Self::Retry(error.to_string()),
            _ => refused(error),
        }
    }
}

impl From<ChangeMembersError> for Failure {
    fn from(error: ChangeMembersError) -> Self {
        match error {
            ChangeMembersError::Propose(error) => error.into(),
            ChangeMembersError::Level(_) => Self::Retry(error.to_string()),
            _ if error.is_definite() => refused(error),
            _ => Self::Unknown(error.to_string()),
        }
    }
}

impl From<WaitError> for Failure {
    fn from(error: WaitError) -> Self {
        match error {
            WaitError::Removed { .. } | WaitError::NotCommitted { .. } => refused(error),
            _ => Self::Retry(error.to_string()),
        }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        Self::Retry(error.to_string())
    }
}

impl From<TransferError> for Failure {
    fn from(error: TransferError) -> Self {
        Self::Retry(error.to_string())
    }
}
