//! The client connections of the server `oarlock`: TLS, HTTP/2 and HTTP/1, and their limits.
//!
//! [`Listeners::serve`] accepts clients. Small unary calls go to a [`CallSink`] in batches, and all other requests to
//! an axum router. Each request carries its [`Peer`], whose [`ConnectionBudget`] bounds the memory of its responses.
//!
//! This crate does not know what a request means. It promises no stable API.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

mod accept;
pub use accept::{ConnectionSlots, ListenSocket, RefusalCounters, TooFewFiles};

mod bind;
pub use bind::{BindError, Holder};

mod budget;
pub use budget::{BudgetLimits, ConnectionBudget, Reservation, ResponseMemory};

mod connection;
pub use connection::{Call, CallSink, Responder, Service, route};

pub mod deadline;

mod dial;
pub use dial::TlsDialler;

mod framing;
pub use framing::{MESSAGE_HEADER, is_grpc, trailers};

mod listeners;
pub use listeners::{Listeners, Port};

mod peer;
pub use peer::Peer;

mod threads;
pub use threads::ConnectionThreads;
