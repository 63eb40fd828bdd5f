//! Snapshots over TCP. A *transfer* carries one snapshot, in chunks, and ends with the receiver's answer.
//!
//! A transfer outlives a broken connection if both sides name the ability in their greetings (C5). The owner's code
//! runs on threads that touch no socket, so a connection can be replaced while either side waits for its disk.
//!
//! ```text
//! content ─▶ source ─▶ window ─▶ send ══ connection ══▶ receive ─▶ transfer ─▶ Handler::receive_snapshot
//! ```
//!
//! This folder has the state of transfers, and touches no socket: `snapshot_send` and `snapshot_receive` do.
//! `incoming` finds the transfer that a new connection continues.

use std::time::Duration;

mod incoming;
pub(super) use incoming::IncomingSnapshots;

mod source;
pub(super) use source::{Piece, Source};

mod transfer;
pub(super) use transfer::{Abort, ReceiverFrame, Transfer};

mod window;
pub(super) use window::Window;

/// The limit for a snapshot's head, in bytes.
pub(super) const MAX_HEAD: usize = 1 << 20;
/// How often a thread that waits for one event checks for the others, such as a stop or a newer connection.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
