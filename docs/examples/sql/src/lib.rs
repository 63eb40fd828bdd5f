//! SQLite, replicated by `oarlock-raftnode`. Begin with [`machine`] and [`member`]; the README has the commands.
#![deny(unsafe_code)]

pub mod client;
pub mod copy;
pub mod local;
pub mod machine;
pub mod member;
pub mod protocol;
pub mod server;
pub mod sql;

/// An error that is reported to an operator, and not handled. The same type as the library's `ApplyError`.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
