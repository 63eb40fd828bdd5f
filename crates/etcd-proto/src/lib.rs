//! The messages, clients and service traits of etcd's v3 API, one module for each protobuf package.
//!
//! The code is generated from this crate's `proto` folder and checked in, so a build needs neither `protoc` nor the
//! generator. The messages of the key-value data are those of `oarlock-kv`.
//!
//! Each client has a `connect`. For timeouts or other options, give its `new` a channel of the re-exported [`tonic`].
#![forbid(unsafe_code)]

pub use tonic;

/// The README's example, compiled.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[allow(
    clippy::all,
    clippy::use_self,
    clippy::semicolon_if_nothing_returned,
    missing_docs,
    unreachable_pub,
    elided_lifetimes_in_paths
)]
#[rustfmt::skip]
#[path = "generated/etcdserverpb.rs"]
mod generated;

/// The API's package `etcdserverpb`.
pub mod etcdserverpb {
    pub use oarlock_kv::pb::{
        AlarmMember, AlarmType, Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
        TxnRequest, TxnResponse, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
        WatchRequest, WatchResponse, compare, range_request, request_op, response_op,
        watch_create_request, watch_request,
    };

    pub use super::generated::*;
}

/// The API's package `mvccpb`.
pub mod mvccpb {
    pub use oarlock_kv::pb::{Event, KeyValue, event};
}

/// The API's package `authpb`.
#[allow(
    clippy::all,
    clippy::use_self,
    clippy::semicolon_if_nothing_returned,
    missing_docs,
    unreachable_pub,
    elided_lifetimes_in_paths
)]
#[rustfmt::skip]
#[path = "generated/authpb.rs"]
pub mod authpb;

mod redacted;

pub mod schema;

/// The API's package `v3lockpb`.
#[allow(
    clippy::all,
    clippy::use_self,
    clippy::semicolon_if_nothing_returned,
    missing_docs,
    unreachable_pub,
    elided_lifetimes_in_paths
)]
#[rustfmt::skip]
#[path = "generated/v3lockpb.rs"]
pub mod v3lockpb;

/// The API's package `v3electionpb`.
#[allow(
    clippy::all,
    clippy::use_self,
    clippy::semicolon_if_nothing_returned,
    missing_docs,
    unreachable_pub,
    elided_lifetimes_in_paths
)]
#[rustfmt::skip]
#[path = "generated/v3electionpb.rs"]
pub mod v3electionpb;
