//! Makes sure that a proposal takes effect at most once, by an id in front of its data, and a window of applied ids.

pub(crate) mod header;
pub use header::{AttributeUpdate, ComparisonStep, Payload, is_command, split_command};
pub(crate) use header::{is_attributes, is_levels};

pub(crate) mod levels;

mod summary;
pub use summary::{LogSummary, last_covered};

mod window;
pub use window::{Verdict, Window, WindowError};
