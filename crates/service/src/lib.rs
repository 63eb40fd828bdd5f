#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

pub use oarlock_raftnode as raftnode;
pub use oarlock_raftnode::Config;
#[doc(no_inline)]
pub use oarlock_raftnode::status::NodeEvent;

mod service;
pub use service::{Entry, Service};

mod setup;
pub use setup::Setup;

mod node;
pub use node::{Handle, Node};

mod backup;
pub use backup::BackupReport;

mod call;
pub use call::Call;

mod read;
pub use read::Read;

mod leadership;
pub use leadership::Leadership;

mod ending;
pub use ending::Ending;

mod error;
pub use error::{Error, Unknown};

#[cfg(feature = "testing")]
mod simulation;
#[cfg(feature = "testing")]
#[doc(no_inline)]
pub use fastrand::Rng;
#[cfg(feature = "testing")]
pub use simulation::{SimulationError, simulate, simulate_upgrade};

mod codec;
mod findings;
mod lock;
mod machine;
mod members;
mod migration;
mod proposer;
mod queue;
mod renames;
mod saving;
mod spool;
#[cfg(test)]
mod upgrades;
mod view;
mod waits;
