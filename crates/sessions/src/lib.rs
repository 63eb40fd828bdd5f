#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod answers;

mod command;
pub use command::{ClientId, Limits, ParseClientIdError, Request, SessionCommand};

mod machine;
pub use machine::{Outcome, SessionMachine, Sessions, SessionsError};

mod session;
pub use session::Session;

mod table;
pub use table::{Record, Refusal, SessionStore};

#[cfg(test)]
mod tests;
