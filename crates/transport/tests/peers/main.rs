//! Transports and their handlers, over real sockets and over the in-memory network.

mod bandwidth;
mod careless;
mod changes;
mod common;
mod conformance;
mod faults;
mod hostile;
mod limits;
mod mem;
mod queries;
mod releases;
mod resume;
mod reverse;
mod snapshot;
mod snapshot_wire;
mod tcp;
#[cfg(feature = "certificates")]
mod tls;
