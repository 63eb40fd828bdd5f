#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

// Modules log through `use crate::log;`, so that each line names the host and the group for which its thread works.
use oarlock_grouplog::logstore::log_scope::macros as log;

/// The log of all groups, for its options and statistics.
pub use oarlock_grouplog as grouplog;
#[doc(inline)]
pub use oarlock_host_core::{GroupRescue, Obstacle, RescuePlan, host_of};
/// The sizes of caches and backlogs, for [`HostBuilder::memory`].
pub use oarlock_raftnode::hosted::Memory;
/// A group's node, its state machine and its settings.
pub use oarlock_raftnode::{self as raftnode, Config, NodeHandle, StateMachine};

mod builder;
pub use builder::{HostBuilder, group_config};

mod engine;

mod error;
pub use error::Error;

mod group;
pub use group::Group;

mod groups;

mod guard;

mod handshakes;

mod host;
pub use host::Host;

mod ascending_map;
mod journal;

mod machines;
pub use machines::Machines;

mod maintenance;

mod manual;
pub use manual::ManualHost;

mod meters;

#[cfg(feature = "metrics")]
mod metrics;
#[cfg(feature = "metrics")]
pub use metrics::Metrics;

mod peers;
mod permits;
mod queue;
mod record;

mod removed;
pub use removed::{Awaited, RemovedMember};

mod rescue;
mod restore_and_rescue;

mod run;

mod status;
pub use status::{GroupStatus, HostStatus};

mod stayed;
pub use stayed::Stayed;
mod threads;
