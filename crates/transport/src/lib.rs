#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

mod envelope;
pub use envelope::{Envelope, Lane, Shed, SnapshotEnvelope};

mod identity;
pub use identity::{Identity, PeerInfo};

mod transport;
pub use transport::{SnapshotDone, Transport};

mod handler;
pub use handler::{Handler, QUERY_MEMBERS};

mod refusal;
pub use refusal::Refusal;

mod error;
pub use error::{FrameFault, PeerError, QueryError, SnapshotSendError};

mod queue_usage;
pub use queue_usage::QueueUsage;

mod stats;
pub use stats::{PeerStats, Stats};

mod codec;
pub use codec::{ForeignProtocol, FrameError, PREFACE_PREFIX};

mod tcp;
pub use tcp::{Accepts, TcpError, TcpOptions, TcpTransport, check_peer_urls, query, query_members};

#[cfg(feature = "tls")]
pub mod tls;

#[cfg(feature = "testing")]
mod mem;
#[cfg(feature = "testing")]
pub use mem::{Faults, MemNetwork, MemTransport};

#[cfg(feature = "testing")]
pub mod testing;

mod bandwidth;
mod completion;
mod content;
mod counters;
mod log;
mod reporter;
mod threads;

/// A longer time, such as `Duration::MAX`, counts as this year, since it may not fit into an `Instant`.
const LONGEST: std::time::Duration = std::time::Duration::from_hours(365 * 24);
