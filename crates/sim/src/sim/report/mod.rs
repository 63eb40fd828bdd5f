//! What a run leaves behind: its trace, its counts, or a failure.

pub(crate) mod coverage;
pub(crate) mod holds;
pub(crate) mod panics;
pub(crate) mod states;
pub(crate) mod trace;

mod failure;
pub use failure::Failure;

mod outcome;
pub use outcome::Outcome;
