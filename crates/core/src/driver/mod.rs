//! The rules that every loop around a [`Core`](crate::Core) shares: the threads of `oarlock-raftnode`, and the
//! simulator.
//!
//! Time and I/O are arguments here. This module promises no stable API.

pub mod apply;
pub mod handshake;
pub mod heartbeats;
pub mod levels;
pub mod peer_discovery;
pub mod publish;
pub mod ready_loop;
pub mod snapshot;
pub mod stall;
pub mod ticker;

pub use crate::config::Settings;
pub use crate::core::{Acknowledged, Hold};
pub use crate::effects::entry_bytes;
pub use crate::log_view::{HistoryState, SecretState};
pub use crate::report::comparison::{Fingerprints, Hashes};
pub use crate::report::observer::Counters;
pub use crate::report::subscription::{Subscribers, after};
pub use crate::util::retry_timeout::RetryTimeout;
