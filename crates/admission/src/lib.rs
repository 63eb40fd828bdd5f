#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

// So that each `log::warn!` of this crate has the scope of its thread, as those of the node have.
extern crate self as log;
use oarlock_logstore::log_scope::macros::*;

mod ask;
pub use ask::{ask_all, ask_members, ask_members_with};

mod fitness;
pub use fitness::Fitness;

mod founding;
#[doc(hidden)]
pub use founding::warn_of_other_backup;
mod rounds;

pub mod markers;

pub mod network;

pub mod tcp;

mod survey;
pub use survey::{Survey, SurveyError};

#[cfg(feature = "wal")]
pub mod setup;
