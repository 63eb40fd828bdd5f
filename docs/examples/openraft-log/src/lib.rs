//! `oarlock-wal` as the durable log of openraft 0.9.
//!
//! [`LogStore`] is the part to copy: it works with any `RaftTypeConfig`. [`StateMachine`] and [`Node`] are the smallest
//! service around it, a map of strings on one member.

mod error;
pub use error::Error;

mod log;

mod log_store;
pub use log_store::LogStore;

mod node;
pub use node::Node;

mod state_machine;
pub use state_machine::{Put, StateMachine, Types};
