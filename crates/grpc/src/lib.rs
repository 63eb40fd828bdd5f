//! The client connections of the server `oarlock`: TLS, HTTP/2 and HTTP/1, and their limits.
//!
//! [`Listeners::serve`] accepts clients. Small unary calls go to a [`CallSink`] in batches, and all other requests to
//! an axum router. Each request carries its [`Peer`], whose [`ConnectionBudget`] bounds the memory of its responses.
//! One [`RequestBudget`] bounds the memory of all request bodies.
//!
//! This crate does not know what a request means. It promises no stable API.
#![deny(unsafe_code)]
#![warn(missing_debug_implementations)]

mod accept;
pub use accept::{ConnectionSlots, ListenSocket, RefusalCounters, TooFewFiles};

mod bind;
pub use bind::{BindError, Holder};

mod budget;
pub use budget::{BudgetLimits, ConnectionBudget, Reservation, ResponseMemory};

mod connection;
pub use connection::{Call, CallSink, ConnectionLoad, Responder, Service, route};

pub mod deadline;

mod dial;
pub use dial::TlsDialler;

mod framing;
pub use framing::{MESSAGE_HEADER, MessagePosition, is_grpc, trailers};

mod guest;
pub use guest::ListenerGuard;

mod job;
pub use job::{JobError, run_job};

mod listeners;
pub use listeners::{Listeners, Port};

mod messages;
pub use messages::{RequestMessage, RequestMessages};

mod peer;
pub use peer::Peer;

mod request_budget;
pub use request_budget::{
    OverBudget, RequestBudget, RequestMemory, UNCOUNTED_REQUEST_BYTES, Upload,
};

mod threads;
pub use threads::ConnectionThreads;

mod warning;
pub use warning::LimitWarning;

mod workers;
pub use workers::start_workers;
