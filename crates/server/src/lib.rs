#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod advice;
mod cluster;
mod exclusion;
mod fault;
mod serve;
mod tools;

mod embed;
pub use embed::{Error, Member, MemberConfig};

mod exit;
pub use exit::Kind as ErrorKind;

mod program;
pub use program::main;

/// The messages, clients and service traits of etcd's v3 API, from `oarlock-etcd-proto`, and the `tonic` that they use.
pub mod pb {
    pub use oarlock_etcd_proto::{etcdserverpb, mvccpb, tonic, v3electionpb, v3lockpb};
}
