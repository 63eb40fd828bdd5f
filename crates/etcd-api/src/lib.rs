//! etcd's v3 API on a running Raft node: gRPC, JSON, health and metrics.
//!
//! [`KvMachine`] is the node's state machine. [`EtcdApi::start`] takes the node that runs it, and
//! [`EtcdApi::serve`] answers clients on open ports.
//!
//! This crate does not know flags, exit codes or signals. It promises no stable API.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod validation;

mod api;
pub use api::{ApiConfig, ClientPorts, EtcdApi, Tasks};

mod batch;
mod error;
mod gateway;

mod http;
pub use http::{AllowList, BrowserAccess};

mod leases;

mod limits;
pub use limits::RequestLimits;

mod metrics;
pub use metrics::Metrics;

mod monitors;
pub use monitors::MonitorPorts;

mod node;
pub use node::NodeParts;

mod offline;
pub use offline::write_backup;

mod replica;
pub use replica::{
    ApplyThread, CommandResult, KvMachine, MAX_LEVEL, Preload, PublishedState,
    expected_state_bytes, quota::used_bytes, snapshot_content,
};

mod services;

mod tasks;
pub use tasks::compaction::{Retention, is_compaction};

mod users;
pub use users::{Jwt, JwtError, TokenKind, Tokens, UsersConfig, changes_users};

mod version;
#[cfg(test)]
mod wait;
pub use version::API_VERSION;
