//! Accepts connections, with or without TLS, and limits their number. Nothing here knows HTTP or gRPC.

mod half_open;

mod liveness;
pub(crate) use liveness::{Outflow, SILENCE_LIMIT, vanished};

mod plain;
pub(crate) use plain::PlainListener;

mod refusals;
pub use refusals::RefusalCounters;

mod revocations;
pub(crate) use revocations::revoked;

mod slots;
pub use slots::{ConnectionSlots, TooFewFiles};

mod socket;
pub(crate) use socket::Socket;

mod source;
pub use source::ListenSocket;
pub(crate) use source::{Source, as_tcp};

mod stream;

mod tls;
pub(crate) use tls::{Acceptor, TlsListener};
