//! TLS for the ports of the server.
//!
//! Nothing here knows HTTP or gRPC.

mod certificates;
pub(crate) use certificates::Certificates;

mod listener;
pub(crate) use listener::{Acceptor, SecureClients};

mod refusals;
pub(crate) use refusals::Refusals;

mod stream;
pub(crate) use stream::Stream;

mod half_open;
mod self_signed;
