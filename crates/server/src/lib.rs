//! The server `oarlock`: a durable replicated key-value store that etcd v3 clients can use.
//!
//! This crate is the binary. The library exists for its tests, and for the generated messages and clients in [`pb`]. To
//! build a replicated service of your own, use `oarlock-raftnode`.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod cluster;
mod etcd_data;
mod exit;
mod fault;
mod serve;
mod tools;

mod program;
pub use program::main;

/// The messages, clients and service traits of etcd's v3 API, from `oarlock-etcd-proto`, and the `tonic` that they use.
pub mod pb {
    pub use oarlock_etcd_proto::{etcdserverpb, mvccpb, oarlockpb, tonic, v3electionpb, v3lockpb};
}
