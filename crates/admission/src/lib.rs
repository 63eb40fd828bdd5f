#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

// Modules log through `use crate::log;`, so that each line names the host and the group for which its thread works.
use oarlock_logstore::log_scope::macros as log;

mod ask;
pub use ask::{ask_all, ask_members_with, in_parallel};

mod decision;
pub use decision::{Admission, Answer, Decision};

mod membership_check;
pub use membership_check::{MemberIdentity, check_max_learners, check_membership};

mod objections;
pub use objections::{DerivedUrl, RunningMember, has_run, is_bootstrapped_by};

mod fitness;
pub use fitness::Fitness;

mod bootstrap;
#[doc(hidden)]
pub use bootstrap::warn_of_other_backup;
mod rounds;

mod replay;
pub use replay::{ReplayError, Replayed, replay};

mod rescue_snapshot;
pub use rescue_snapshot::rescue_into_snapshot;

pub mod markers;

pub mod network;

pub mod tcp;

mod survey;
pub use survey::{Survey, SurveyError};

#[cfg(feature = "wal")]
pub mod setup;
