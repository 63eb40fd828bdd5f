//! Snapshots over TCP. A *transfer* carries one snapshot, in chunks, and ends with the receiver's answer.
//!
//! A transfer outlives a broken connection if both sides name the ability in their greetings (C5). The owner's code
//! runs on threads that touch no socket, so a connection can be replaced while either side waits for its disk.
//!
//! ```text
//! content ─▶ source ─▶ window ─▶ send ══ connection ══▶ receive ─▶ transfer ─▶ Handler::receive_snapshot
//! ```
//!
//! `connect` makes the sender's connections. `incoming` finds the transfer that a new connection continues.

use std::time::Duration;

mod connect;
mod source;
mod transfer;
mod window;

mod incoming;
pub(super) use incoming::IncomingSnapshots;

mod receive;
pub(super) use receive::receive;

mod send;
pub(super) use send::send;

/// The limit for a snapshot's head, in bytes.
pub(super) const MAX_HEAD: usize = 1 << 20;
/// How often a thread that waits for one event checks for the others, such as a stop or a newer connection.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
