//! Errors of a node, with their cause and what to do.

mod node;
pub use node::{NodeEnd, NodeError, StartError};

mod remedy;
pub use remedy::Remedy;

mod request;
pub use request::{
    AskError, Busy, ChangeMembersError, HeldBack, LevelError, ProposeError, ReadError,
    TransferError, Unknown, WaitError,
};

mod unwelcome;
pub use unwelcome::Unwelcome;

mod verdict;
pub use verdict::DirectoryVerdict;
